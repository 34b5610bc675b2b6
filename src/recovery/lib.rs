//! Recovery decides what a node may keep when it has been away. `docs/recovery.md` has the rules.
//!
//! [`epochs`] states them as a machine without I/O. [`Recovery`] drives that on the control thread: it
//! reads the node's [`Situation`], hides and drops items, and returns [commands](RecoveryCommand) for the
//! rest. Workers hand it the writes that some node misses through the [`JournalQueue`], ask [`Trust`]
//! whose values to take, pass values on through an [`Exporter`], and let clients wait in the
//! [`ClientHold`].
//!
//! It must not know how a write is copied, or why the members and the ring change. It sends no message
//! and starts no thread.

mod client_hold;
mod command;
pub mod epochs;
mod export;
mod gaps;
mod journal_queue;
mod journaling;
mod outage;
mod owned_slots;
mod presence;
mod purge_walk;
mod purging;
mod recorder;
mod situation;
mod trust;

pub use client_hold::ClientHold;
pub use command::RecoveryCommand;
pub use export::{ExportedItem, Exporter};
pub use gaps::KeyGaps;
pub use journal_queue::{JournalQueue, MissedWrites};
pub use purge_walk::{PurgeWalk, Purges};
pub use recorder::{Recovery, RecoveryHandles};
pub use situation::{LifeStage, Situation, WritesEnded};
pub use trust::Trust;
