//! The keys, requests and settings that a single node and a cluster have in common.

use ringcached_node::Settings;
use ringcached_protocol::item::Timestamp;

pub(crate) const START: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);

/// Number of key prefixes. In the cases that end in `_ns`, each of them is a namespace.
pub(crate) const PREFIXES: usize = 50;

/// The default settings without the slow log, which would have more to do on a busy machine.
pub(crate) fn settings() -> Settings {
    Settings { slow_request_ms: u64::MAX, ..Settings::default() }
}

pub(crate) fn name(item: usize) -> String {
    format!("{}{item:04}", prefix(item % PREFIXES))
}

pub(crate) fn prefix(number: usize) -> String {
    format!("app-{number:02}:item:")
}

pub(crate) fn get(key: &[u8]) -> Vec<u8> {
    [b"get ", key, b"\r\n"].concat()
}

pub(crate) fn set(key: &[u8]) -> Vec<u8> {
    [b"set ", key, b" 0 0 100\r\n", &[b'x'; 100][..], b"\r\n"].concat()
}
