//! A restarted node that others have heard of before it has heard of them.

use crate::harness::client::Client;
use crate::harness::run::{Plan, ask, wait_until_settled};
use crate::harness::world::{World, id};
use crate::scenarios::hedged_reads::key_owned_by;
use ringcached_cluster::MemberEvent;

/// Whether `node` counts `other` among the nodes that take copies.
fn replicates_to(world: &World, node: usize, other: usize) -> bool {
    let mut reader = world.nodes[node].up.as_ref().unwrap().parts.view.reader();
    let view = reader.view();
    view.roster().is_available(id(other))
}

#[test]
fn a_restarted_node_keeps_writes_from_a_peer_it_does_not_know_yet() {
    for seed in 0..5 {
        let mut world = World::new(seed, &Plan::DEFAULT);
        wait_until_settled(&mut world, seed, "at the start");
        let key = key_owned_by(&world, 0, 1);
        world.stop(1);
        while world.nodes[1].up.is_some() || replicates_to(&world, 0, 1) {
            world.step();
        }
        // By then its links are closed.
        (0..10).for_each(|_| world.step());
        world.start(1, true);
        world.gossip_delayed.insert(1);
        let info = world.nodes[1].up.as_ref().unwrap().controller.info().clone();
        let now = world.now_at(0);
        let controller = &mut world.nodes[0].up.as_mut().unwrap().controller;
        controller.handle_event(&MemberEvent::NodeInfo(info), now).unwrap();
        while !replicates_to(&world, 0, 1) {
            world.step();
        }
        let mut client = Client::new(0);
        let batch = format!("set {key} 0 0 1\r\nx\r\ngat 100 {key} none\r\n");
        let hit = format!("VALUE {key} 0 1\r\nx\r\nEND\r\n");
        assert_eq!(ask(&mut world, &mut client, &batch), format!("STORED\r\n{hit}"), "{seed}");
        let restarted = world.nodes[1].up.as_ref().unwrap();
        assert!(
            restarted.controller.members().find(id(0)).is_none(),
            "seed {seed}: it has heard of it"
        );

        world.gossip_delayed.clear();
        wait_until_settled(&mut world, seed, "once it has heard of the others");
        world.kill(0);
        let get = format!("get {key}\r\n");
        assert_eq!(ask(&mut world, &mut Client::new(1), &get), hit, "{seed}");
    }
}
