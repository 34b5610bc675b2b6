//! `config get cluster`: lists all nodes, for clients that discover them through one.

use crate::peers::overview::ClientRoster;
use crate::session::client::ClientContext;
use ringcached_connections::Output;
use ringcached_protocol::memcache::text::{Refusal, reply};
use std::io::Write;

/// Writes the list of nodes.
///
/// A node without a cluster uses its start time as the version of the list. Clients thus accept
/// the list of a restarted node as newer, perhaps with another port.
pub(super) fn config(client: ClientContext<'_>, out: &mut Output) {
    let now = client.now();
    let shared = client.shared();
    let out = out.bytes();
    if !client.may_discover_nodes() {
        return out.extend_from_slice(Refusal::Unknown.reply());
    }
    if let Some(cluster) = shared.joinable_cluster()
        && !cluster.overview().is_alone()
    {
        let ClientRoster { version, addresses } = cluster.roster();
        let entries: Vec<String> = addresses.iter().map(|address| entry(address)).collect();
        return write_config(version, &entries.join(" "), out);
    }
    let Some(address) = &shared.address else {
        return out.extend_from_slice(Refusal::Unknown.reply());
    };
    let started_s = now.unix_s().saturating_sub(shared.uptime_s(now));
    let version = ClientRoster::version_of(started_s).max(1);
    write_config(version, address, out);
}

fn write_config(version: u32, addresses: &str, out: &mut Vec<u8>) {
    let nodes = format!("{version}\n{addresses}\n");
    // Writing to memory does not fail.
    let _ = write!(out, "CONFIG cluster 0 {}\r\n{nodes}\r\n", nodes.len());
    out.extend_from_slice(reply::END);
}

/// Formats `host:port` as clients of `config get cluster` expect it.
fn entry(address: &str) -> String {
    let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
    let host = host.trim_start_matches('[').trim_end_matches(']');
    format!("{host}|{host}|{port}")
}
