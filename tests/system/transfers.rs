//! Slot transfers behind a firewall.

use crate::network::{Net, PEER_PORT};
use crate::support::cluster::listed;
use crate::support::node::wait_until;
use crate::support::transfers::{KEYS, count, peer_stat, read_all, write_all};

/// A firewall may block only the port of the transfer link.
#[test]
#[ignore = "needs root, ip and iptables"]
fn transfers_fall_back_if_their_port_is_blocked() {
    let mut net = Net::start("bulk", 2, "--profile local -m 128");
    write_all(&net.nodes[0]);
    // The ports before it belong to gossip, to the first link and to two workers.
    net.close_port(1, PEER_PORT + 4);
    net.nodes[1].child.kill().unwrap();
    net.nodes[1].child.wait().unwrap();
    net.nodes[1] = net.start_node("bulk", 1, "--profile local -m 128");
    let first = &net.nodes[0];
    let restarted = &net.nodes[1];
    assert_eq!(count(restarted, "stats", "curr_items"), KEYS);
    assert_eq!(peer_stat(first, "net-bulk-1", "bulk").unwrap(), "no");
    wait_until("both serve", || listed(first) == 2);
    read_all(restarted);
}
