//! A node that accepts requests and never answers.

use crate::harness::client::{BatchResult, Client};
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::{World, id};

use ringcached_cluster::ReadFrom;

/// How long a read waits for the primary before it asks a second replica.
const HEDGE_MS: u64 = 25;

/// A key with this primary and this other owner.
pub(crate) fn key_owned_by(world: &World, primary: usize, other: usize) -> String {
    let mut reader = world.nodes[0].up.as_ref().unwrap().parts.view.reader();
    let view = reader.view();
    let has_these_owners = |key: &String| {
        let owners =
            view.read_owners(view.hash(key.as_bytes())).iter().map(|owner| view.node(owner));
        owners.eq([id(primary), id(other)])
    };
    (0..10_000).map(|number| format!("key-{number}")).find(has_these_owners).unwrap()
}

/// Reads an existing key and returns how many milliseconds that took.
fn read(world: &mut World, client: &mut Client, key: &str) -> u64 {
    let from = world.now_ms();
    let answer = ask(world, client, &format!("get {key}\r\n"));
    assert_eq!(answer, format!("VALUE {key} 0 1\r\nx\r\nEND\r\n"));
    world.now_ms() - from
}

fn reads_hedged(world: &World) -> u64 {
    world.nodes[0].up.as_ref().unwrap().parts.telemetry.stats.sums().reads_hedged
}

fn three_nodes(seed: u64) -> World {
    // A replica with a read lease would not ask the primary.
    let mut world = World::new(seed, &Plan { read_from: ReadFrom::Primary, ..Plan::DEFAULT });
    wait_until_settled(&mut world, seed, "at the start");
    world
}

#[test]
fn an_unresponsive_node_slows_only_the_first_read() {
    for (seed, other) in [(1, 0), (2, 2)] {
        let mut world = three_nodes(seed);
        let mut client = Client::new(0);
        let key = key_owned_by(&world, 1, other);
        ask(&mut world, &mut client, &format!("set {key} 0 0 1\r\nx\r\n"));
        world.has_delay_spikes = false;
        advance(&mut world, 100);
        world.cut(0, 1);
        assert!(read(&mut world, &mut client, &key) >= HEDGE_MS);
        for _ in 0..100 {
            assert!(read(&mut world, &mut client, &key) < HEDGE_MS);
            advance(&mut world, 10);
        }

        world.heal();
        advance(&mut world, HEDGE_MS);
        let before = reads_hedged(&world);
        read(&mut world, &mut client, &key);
        assert_eq!(reads_hedged(&world), before, "the primary is asked again");
    }
}

#[test]
fn writes_go_to_a_primary_that_reads_skip() {
    let mut world = three_nodes(3);
    let mut client = Client::new(0);
    let key = key_owned_by(&world, 1, 2);
    ask(&mut world, &mut client, &format!("set {key} 0 0 1\r\nx\r\n"));
    world.cut(0, 1);
    read(&mut world, &mut client, &key);
    // A write waits for its primary, and a read behind it waits for the write.
    let request = format!("set {key} 0 0 1\r\ny\r\nget {key}\r\n");
    let mut writer = Client::new(0);
    assert_eq!(writer.begin(&mut world, &request), None);
    for _ in 0..100 {
        world.step();
        assert_eq!(writer.poll(&world), None);
    }
    // A delay spike would make the read slow, whichever owner it asks.
    world.has_delay_spikes = false;
    assert!(read(&mut world, &mut client, &key) < HEDGE_MS);
    world.heal();
    let answer = loop {
        world.step();
        if let Some(answer) = writer.poll(&world) {
            break answer;
        }
    };
    let expected = format!("STORED\r\nVALUE {key} 0 1\r\ny\r\nEND\r\n");
    assert_eq!(answer, BatchResult::Answer(expected));
}

#[test]
fn a_replica_that_has_just_dropped_a_key_leaves_its_reads_to_the_primary() {
    let mut world = three_nodes(1);
    let key = key_owned_by(&world, 1, 0);
    let set = format!("set {key} 0 0 1\r\nx\r\n");
    assert_eq!(ask(&mut world, &mut Client::new(1), &set), "STORED\r\n");
    world.cut_links(0, 1);
    wait_until(&mut world, "writes to be journaled", |world| {
        !world.nodes[1].up.as_ref().unwrap().parts.journal.slots().is_empty()
    });
    ask(&mut world, &mut Client::new(1), &set);
    world.nodes[1].up.as_ref().unwrap().parts.repairs.transfers.pause();
    world.heal();
    wait_until(&mut world, "the drop", |world| {
        world.nodes[0].up.as_ref().unwrap().parts.store.stats().items == 0
    });

    world.stall_link(1, 0);
    let mut client = Client::new(0);
    assert_eq!(client.begin(&mut world, &format!("get {key}\r\n")), None);
    for _ in 0..200 {
        world.step();
        assert_eq!(client.poll(&world), None);
    }
    world.resume_link(1, 0);
    let answer = (0..100).find_map(|_| {
        world.step();
        client.poll(&world)
    });
    let hit = format!("VALUE {key} 0 1\r\nx\r\nEND\r\n");
    assert_eq!(answer, Some(BatchResult::Answer(hit)));
}
