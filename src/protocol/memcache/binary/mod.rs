//! The binary protocol: headers of 24 bytes, and numbers in big-endian order.

mod header;
mod parse;
pub mod reply;
mod status;

pub use header::{HEADER_BYTES, Header, REQUEST_MAGIC};
pub use parse::{BinaryRequest, Head, InvalidRequest, Verb};
pub use status::Status;
