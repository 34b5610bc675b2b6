//! Slot transfers behind a firewall.

use crate::network::{Net, PEER_PORT};
use crate::support::cluster::listed;
use crate::support::transfers::{KEYS, peer_stat, read_all, write_all};
use crate::support::wait::wait_until;

/// A firewall may block only the port of the transfer link.
#[test]
fn transfers_fall_back_if_their_port_is_blocked() {
    let mut net = Net::start(2, "--profile local -m 128");
    write_all(&net.nodes[0]);
    // The ports before it belong to gossip, to the first link and to two workers.
    net.close_port(1, PEER_PORT + 4);
    drop(net.nodes.pop());
    net.start_node(1);
    let first = &net.nodes[0];
    let restarted = &net.nodes[1];
    assert_eq!(restarted.count("stats", "curr_items"), KEYS);
    assert_eq!(peer_stat(first, "node-1", "bulk").unwrap(), "no");
    wait_until("both serve", || listed(first) == 2);
    read_all(restarted);
}
