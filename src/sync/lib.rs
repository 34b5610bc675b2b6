//! How threads share values: behind a lock that survives a panic ([`Locked`]), or as an immutable
//! value that is replaced as a whole and read without a lock ([`Published`]). [`ChangeCounts`] tell
//! them whether their copies of values are still good.

mod change_counts;
mod locked;
mod published;

pub use change_counts::{ChangeCounts, ChangeStamp};
pub use locked::Locked;
pub use published::{Published, Subscriber};
