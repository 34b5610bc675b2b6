//! `config get cluster`: lists all nodes, for clients that discover them through one.

use crate::session::client::ClientContext;
use ringcached_connections::Output;
use ringcached_protocol::memcache::text::{Refusal, reply};
use std::io::Write;

/// Writes the list of nodes.
///
/// A node without a cluster uses its start time as the version of the list. Clients thus accept
/// the list of a restarted node as newer, perhaps with another port.
pub(super) fn config(client: ClientContext<'_>, out: &mut Output) {
    let out = out.bytes();
    if client.may_discover_nodes()
        && let Some((version, entries)) = client.front().node.discovery()
    {
        write_config(version, &entries, out);
    } else {
        out.extend_from_slice(Refusal::Unknown.reply());
    }
}

fn write_config(version: u32, addresses: &str, out: &mut Vec<u8>) {
    let nodes = format!("{version}\n{addresses}\n");
    // Writing to memory does not fail.
    let _ = write!(out, "CONFIG cluster 0 {}\r\n{nodes}\r\n", nodes.len());
    out.extend_from_slice(reply::END);
}
