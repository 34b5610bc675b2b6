//! Writes that reach a node other than their key's primary.

use crate::harness::client::{BatchResult, Client};
use crate::harness::run::{Plan, advance, ask, wait_until_settled};
use crate::harness::world::World;
use crate::scenarios::replica_reads::owners;

const WRITE: &str = "set k 0 0 1\r\nv\r\n";
const STORED: &str = "STORED\r\n";

/// A cluster with the primary of the key `k`, its replica, and a node that does not own it.
fn cluster() -> (World, [usize; 3]) {
    let mut world = World::new(1, &Plan { nodes: 5, copies: 2, ..Plan::DEFAULT });
    world.has_delay_spikes = false;
    wait_until_settled(&mut world, 1, "at the start");
    advance(&mut world, 5000);
    let owners = owners(&world, "k");
    let other = (0..5).find(|node| !owners.contains(node)).unwrap();
    (world, [owners[0], owners[1], other])
}

fn write_ms(world: &mut World, node: usize) -> u64 {
    let began_ms = world.now_ms();
    assert_eq!(ask(world, &mut Client::new(node), WRITE), STORED);
    world.now_ms() - began_ms
}

#[test]
fn a_write_takes_two_hops_through_its_primary_and_four_through_any_other_node() {
    let (mut world, nodes) = cluster();
    world.set_latency(20);
    assert_eq!(nodes.map(|node| write_ms(&mut world, node) / 20), [2, 4, 4]);
}

#[test]
fn a_write_needs_no_link_between_its_replica_and_its_caller() {
    let (mut world, [_, replica, other]) = cluster();
    world.stall_link(replica, other);
    assert!(write_ms(&mut world, other) < 200);
}

#[test]
fn a_write_is_not_answered_before_the_replica_has_it() {
    let (mut world, [primary, replica, other]) = cluster();
    world.stall_link(primary, replica);
    let mut client = Client::new(other);
    client.begin(&mut world, WRITE);
    advance(&mut world, 500);
    assert_eq!(client.poll(&world), None);
    world.resume_link(primary, replica);
    advance(&mut world, 10);
    assert_eq!(client.poll(&world), Some(BatchResult::Answer(STORED.into())));
}
