//! Simulated exchange of node infos: all nodes have to receive them, at a bounded cost.

use super::{GossipConfig, S, World, nodes_from_env};

#[test]
fn infos_converge_though_a_fifth_is_lost() {
    let nodes = 40;
    let mut world = World::grown(nodes, GossipConfig::lan(), 7);
    world.loss_percent = 20;
    for node in 0..nodes {
        world.renew_info(node, 2);
    }
    assert!(!world.infos_agree());
    let converged = world.run_until(30 * S, World::infos_agree);
    println!("{nodes} new infos at once, 20 % loss: the same everywhere after {converged:?}");
}

#[test]
fn a_new_info_spreads_quickly() {
    let nodes = nodes_from_env().unwrap_or(100);
    let mut world = World::grown(nodes, GossipConfig::lan(), 8);
    world.run(10 * S);
    let before = world.sent;
    world.renew_info(0, 2);
    let converged = world.run_until(5 * S, World::infos_agree);
    println!("a new info is at {nodes} nodes after {converged:?}");
    let sent = (world.sent.bytes - before.bytes) / nodes as u64;
    println!("it took {sent} bytes a node");
}

/// A node info takes seventy bytes, and each node has to receive it once.
const INFO_BYTES: u64 = 70;

#[test]
#[ignore = "full suite"]
fn nodes_that_start_together_do_not_flood_each_other() {
    let nodes = nodes_from_env().unwrap_or(200) as u64;
    let world = World::grown(nodes as usize, GossipConfig::lan(), 9);
    let sent = world.sent.bytes / nodes;
    assert!(sent < 8 * INFO_BYTES * nodes, "{sent} bytes a node");
}

#[test]
#[ignore = "full suite"]
fn a_new_node_is_not_flooded() {
    let nodes = nodes_from_env().unwrap_or(200);
    let mut world = World::grown(nodes, GossipConfig::lan(), 9);
    world.run(10 * S);
    let before = world.sent.bytes;
    world.add();
    let converged = world.run_until(5 * S, World::has_converged);
    world.run(S);
    let sent = world.sent.bytes - before;
    let received = world.hosts[nodes].received;
    println!("one joins {nodes}: all is known after {converged:?}");
    println!("it receives {} packets and {} bytes", received.packets, received.bytes);
    println!("{} bytes a node are sent", sent / nodes as u64);
    assert!(received.bytes < 5 * INFO_BYTES * nodes as u64);
}
