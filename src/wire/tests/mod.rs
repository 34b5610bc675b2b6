//! The bytes of every message, and what neighbouring releases may rely on.

mod gossip;
mod messages;
mod proxies;
mod versions;
