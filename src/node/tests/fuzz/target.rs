//! The fuzz targets: the parsers, and a session on a node without sockets.

use crate::tests::client::Client;
use ringcached_protocol::memcache::{Line, binary, text};

/// Runs all parsers at every place where a request may begin.
pub(crate) fn parse(input: &[u8]) {
    for start in 0..input.len().min(64) {
        if let Line::Complete { text: line, used } = Line::find(&input[start..], 0) {
            assert!(used <= input.len() - start && line.len() < used);
            let _ = text::parse(line);
            let _ = text::claimed_body(line);
            let _ = text::suppresses_reply(line);
        }
        if let binary::Head::Complete(request) = binary::Head::find(&input[start..]) {
            assert!(request.header.head_len() <= input.len() - start);
        }
    }
}

/// The only connection to a new node, which is small, because many exist at once.
pub(crate) fn client() -> Client {
    Client::with(|settings| settings.memory_bytes = 4 << 20)
}
