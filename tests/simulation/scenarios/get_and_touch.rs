//! Reads that change an item are replicated like writes.

use crate::harness::client::{BatchResult, Client};
use crate::harness::run::{Plan, ask, wait_until_settled};
use crate::harness::world::World;
use crate::scenarios::hedged_reads::key_owned_by;

/// Three nodes, and two keys whose primary is node 1. The replica of the first key is on node 2,
/// that of the second on node 0.
fn three_nodes() -> (World, String, String) {
    let mut world = World::new(5, &Plan::DEFAULT);
    wait_until_settled(&mut world, 5, "at the start");
    let far = key_owned_by(&world, 1, 2);
    let near = key_owned_by(&world, 1, 0);
    for key in [&far, &near] {
        ask(&mut world, &mut Client::new(0), &format!("set {key} 0 0 1\r\nx\r\n"));
    }
    (world, far, near)
}

fn cut_off_replica(world: &mut World) {
    world.cut(1, 2);
    world.cut(2, 1);
}

const NOT_ACKNOWLEDGED: &str = "SERVER_ERROR write not acknowledged\r\n";

#[test]
#[ignore = "full suite"]
fn an_unacknowledged_gat_returns_only_an_error() {
    for node in [1, 0] {
        let (mut world, far, _) = three_nodes();
        let mut client = Client::new(node);
        cut_off_replica(&mut world);
        let batch = format!("gat 100 {far}\r\nmn\r\n");
        assert_eq!(
            ask(&mut world, &mut client, &batch),
            format!("{NOT_ACKNOWLEDGED}MN\r\n"),
            "{node}"
        );
        assert_eq!(ask(&mut world, &mut client, "mn\r\n"), "MN\r\n");
    }
}

#[test]
fn a_multi_key_gat_returns_only_acknowledged_keys() {
    for node in [1, 0] {
        let (mut world, far, near) = three_nodes();
        let mut client = Client::new(node);
        cut_off_replica(&mut world);
        let batch = format!("gat 100 {far} {near}\r\nmn\r\n");
        let expected = format!("VALUE {near} 0 1\r\nx\r\nEND\r\nMN\r\n");
        assert_eq!(ask(&mut world, &mut client, &batch), expected, "{node}");
        assert_eq!(ask(&mut world, &mut client, "mn\r\n"), "MN\r\n");
    }
}

#[test]
fn gat_waits_for_replication() {
    for node in 0..3 {
        let (mut world, far, near) = three_nodes();
        world.cut(1, 2);
        let mut client = Client::new(node);
        assert_eq!(client.begin(&mut world, &format!("gat 100 {far}\r\n")), None);
        for _ in 0..500 {
            world.step();
            assert_eq!(client.poll(&world), None, "{node}");
        }
        world.heal();
        let answer = loop {
            world.step();
            if let Some(answer) = client.poll(&world) {
                break answer;
            }
        };
        assert_eq!(answer, BatchResult::Answer(format!("VALUE {far} 0 1\r\nx\r\nEND\r\n")));
        let answer = ask(&mut world, &mut client, &format!("get {near}\r\n"));
        assert_eq!(answer, format!("VALUE {near} 0 1\r\nx\r\nEND\r\n"));
    }
}
