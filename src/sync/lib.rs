//! How threads share values: behind a lock that survives a panic ([`Locked`]), or as an immutable
//! value that is replaced as a whole and read without a lock ([`Published`]).

mod locked;
mod published;

pub use locked::Locked;
pub use published::{Published, Subscriber};
