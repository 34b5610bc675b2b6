//! Decides which items a node may keep when it returns from a stall, a partition or a warm restart.
//!
//! # The problem
//!
//! Suppose that A and B both own the key `k`. While B is away, a client overwrites or deletes `k` on A. When B is back,
//! it must not serve the old value, or copy it to A.
//!
//! A database would compare versions and let the newer one win. A cache can't, because it forgets. A may have evicted
//! the new value or the tombstone by now, and then B's stale copy is the newest one left. B could drop all its items
//! instead, but a short stall would then empty it, and lose every item that has no other copy.
//!
//! # The approach
//!
//! A node that writes without another one records that fact before it acknowledges the write. The node that was away
//! later fetches these records, and drops the keys that they name. Dropping too much only costs misses, so that is the
//! fallback whenever a record is incomplete or lost.
//!
//! - An **epoch** is a period in which one process, its **writer**, has the same slots and replicates to the same
//!   processes. Those are **present**, much like Kafka's in-sync replicas, and all others are **absent**. Every node
//!   has its own sequence of epochs, and keeps a log of everybody's.
//! - An epoch's **journal** lists a fingerprint of each key that was written, but no values. It only covers the slots
//!   in which absent nodes are expected to have items, so a healthy cluster journals nothing. In the writer's other
//!   slots, any key counts as overwritten.
//! - The **witness** is another node that keeps a second copy of the journal, in case the writer dies.
//!
//! # A node's return, step by step
//!
//! 1. B stops responding. A marks it absent, and opens an epoch that journals B's slots, with C as the witness
//!    (`presence`). A acknowledges the write of `k` only when both A and C have journaled the key, and all live nodes
//!    know of the epoch (`journaling`).
//! 2. B wakes up, or restarts from its warm file. It can't tell yet what it has missed, so it goes into **quarantine**:
//!    it hides all its items, but keeps them in memory. Not every stall gets this far. If B can renew its watcher
//!    lease, it carries on, and after a stall of more than a second it steps down and catches up. It goes into
//!    quarantine if it has stalled for three quarters of the detection time. After a shorter stall in which its
//!    watcher lease has expired, it may have been fenced, so it answers nothing until it has a new lease. If it learns
//!    instead that it was declared down, it goes into quarantine and rejoins with a new generation. It also goes into
//!    quarantine before it marks another node as down, because that node may have written without it.
//! 3. A sends B its writes again. Once B follows the same ring, and the writes that began without B have ended, A
//!    closes the epoch and opens one in which B is present. In this order, every write either reaches B or is covered
//!    by an epoch that B has missed.
//! 4. B fetches the records that it lacks. For each closed epoch that it has missed, it drops the journaled keys, such
//!    as `k`, and all items in the writer's unjournaled slots (`purging`). Until B reports that it has done so, the
//!    others store none of its values (`trust`).
//! 5. The other owners send B what it lacks, including the new value of `k` if they still have it. B tells them which
//!    keys it has dropped, so that they don't have to compare everything (`gaps`). It also sends them the items that
//!    only it has.
//! 6. B opens an epoch of its own. When all live nodes know of it, B announces itself, and serves once they have
//!    handed its slots back. If B has been removed from the ring meanwhile, it first waits for a ring change. That
//!    normally happens after the grace period, but a planned restart gets longer (see `Membership::forget_expired`).
//!    `control/decisions/readiness.rs` has the full list of conditions.
//!
//! The quarantine ends when B has the records of all live nodes that it can reach, provided that one of them, such as
//! A, has been running throughout and so knows of every epoch. That is independent of steps 3 to 6, and may even come
//! first. What keeps B from serving `k` is that steps 5 and 6 wait until B is present in every open epoch, and has
//! dropped the keys of the closed ones.
//!
//! # When more goes wrong
//!
//! - **The writer dies.** Its witness closes the epoch. Until that journal arrives, B hides its items in the writer's
//!   slots. It drops them if both copies of the journal are lost.
//! - **The nodes that know what B has missed are down.** B stays in quarantine, and its keys miss (`epochs::history`).
//!   Hidden items are dropped after ten minutes, but are served again if an operator dismisses the missing node first.
//! - **The records have been trimmed everywhere,** because the log is bounded. B drops all its items.
//! - **B was partitioned, and has kept serving.** It is not quarantined, and each side records epochs without the
//!   other. After the heal, each drops the keys that the other has written, so a key that both have written misses, and
//!   no clock has to decide which write came last. `outage` and `client_hold` cover the time until then.
//!
//! # Structure
//!
//! [`epochs`] implements the rules of `docs/recovery.md` as a state machine without I/O. [`Recovery`] drives it on the
//! control thread: it reads the node's [`RecoveryContext`], hides and drops items, and returns
//! [commands](RecoveryCommand) for everything else. Workers submit the writes that some node misses to the
//! [`JournalQueue`], ask [`Trust`] whose values to accept, send values out through an [`Exporter`], and delay clients
//! with the [`ClientHold`].
//!
//! This crate must not know how a write is replicated, or why the members and the ring change. It sends no messages and
//! starts no threads.

mod client_hold;
mod command;
mod context;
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
mod trust;

pub use client_hold::ClientHold;
pub use command::RecoveryCommand;
pub use context::{LifecycleStage, RecoveryContext, WritesEndedCheck};
pub use export::{ExportedItem, Exporter};
pub use gaps::KeyGaps;
pub use journal_queue::{JournalQueue, MissedWrites};
pub use purge_walk::{PurgeWalk, Purges};
pub use recorder::{Recovery, RecoveryHandles};
pub use trust::Trust;
