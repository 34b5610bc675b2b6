//! What a node may keep when it has been away. `docs/epochs.md` states the rules, and the comments here
//! refer to them by number.
//!
//! [`Epochs`] is one node's part. The caller tells it which nodes are live, carries its
//! [reports](EpochReport) to them, and applies its [doubts](Doubt) to the store.

mod contact;
mod epoch;
mod journal;
mod log;
mod machine;
mod origins;
mod report;
mod standing;
#[cfg(test)]
mod tests;

pub use contact::PeerFacts;
pub use epoch::{Epoch, EpochId, EpochState, EpochTerms, RunId, SlotList};
pub use journal::{JOURNAL_KEYS_MAX, JOURNAL_PREFIXES_MAX, Journal};
pub use log::{RUNS_MAX, RunProgress};
pub use machine::{Doubt, DoubtCause, Epochs, OwnFacts, RETENTION};
pub use origins::Origins;
pub use report::{EpochReport, OWN_RUNS_MAX, PeerTerms};
pub use standing::{Founding, NodeStanding, PeerStanding};
