//! How threads share values: behind a lock that survives a panic ([`Locked`]), or as an immutable
//! value that is replaced as a whole and read without a lock ([`Published`]). [`ChangeCounts`] tell
//! them whether their copies of values are still good, and [`ActiveBatches`] when nobody uses an
//! old view any more. [`ActiveJobs`] tell them when work is finished, and [`InterestFlags`] and
//! [`WakeFlag`] when another thread has to hear of it.
//!
//! Nothing in here knows what the values mean.

mod active_batches;
mod active_jobs;
pub mod atomic;
mod change_counts;
mod interest_flags;
mod locked;
#[cfg(all(test, ringcached_loom))]
mod loom_models;
mod published;
mod slots;
mod wake_flag;

pub use active_batches::ActiveBatches;
pub use active_jobs::{ActiveJob, ActiveJobs};
pub use change_counts::{ChangeCounts, ChangeStamp};
pub use interest_flags::InterestFlags;
pub use locked::Locked;
pub use published::{Published, Subscriber};
pub use slots::{SharedSlotSet, SlotSet};
pub use wake_flag::WakeFlag;
