//! Sees requests through to their answers. Proxies, the Rust client and nodes all use it, so a client gets the same
//! guarantees whichever of them it talks to.
//!
//! A [`Delivery`] takes a [`RequestSet`], and returns it with an answer for each request. In between, it retries what
//! is lost, hedges what is slow, and gives up at the [`Deadline`]. If a write fails, it leaves a cleanup on the
//! [`PendingList`], which a [`Cleaner`] carries out later.
//!
//! Its owner provides the two things in which they differ:
//!
//! | | a proxy or the Rust client | a node |
//! |---|---|---|
//! | a [`RequestRouter`], and the transport behind it | guesses the primary, and sends frames over TCP | knows the leases, and executes the request or forwards it over QUIC |
//! | a [`CleanupList`] | keeps it in a state file | shares it among its workers, and hands it over when it stops |
//!
//! It does no I/O, reads no clock, and must not know rings, stores or the protocol of a client.

mod cleanups;
mod deadline;
mod delivery;
mod orphans;
mod pending;
mod requests;
mod rewrites;
mod router;

pub use cleanups::{Cleaner, CleanupList};
pub use deadline::{Deadline, DeadlineCheck};
pub use delivery::{Attempt, AttemptOutcome, BatchPace, BatchPurpose, Delivery};
pub use orphans::Orphans;
pub use pending::{CleanupKind, KeyCleanup, PendingFlush, PendingList};
pub use requests::{
    BatchValue, COPIED_VALUE_BYTES_MAX, ReplyRoom, RequestAnswer, RequestSet, Value,
};
pub use router::{NextAttempt, PeerId, RequestRouter, Route};
