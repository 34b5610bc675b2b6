//! Turns the bytes of a memcached connection into requests, for nodes and proxies alike.
//!
//! The [`RequestReader`] knows the text, meta and binary protocols. It finds where requests begin and end, passes each
//! through the connection's gate, and answers those that are invalid. The others go to a [`RequestSink`], which is a
//! batch of a node or of a proxy. So a client cannot tell the two apart by what they accept.
//!
//! It must not know stores, rings or other nodes, and does no I/O.

mod items;
mod late;
mod lookahead;
mod reader;
mod sink;

pub use late::LateWrites;
pub use reader::{InputPosition, RequestReader};
pub use sink::RequestSink;
