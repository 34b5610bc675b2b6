//! Nodes whose values are on flash, and whose disks misbehave.

use crate::harness::client::{BatchResult, Client};
use crate::harness::disk::{DiskQuality, NodeDisk, TICK_MS};
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::World;
use crate::scenarios::replica_reads::owners;
use ringcached_protocol::item::{HashedKey, Key};
use ringcached_store::{DiskPriority, FlashPolicy, FullWalk};
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;

const PLAN: Plan = Plan { nodes: 5, disks: Some(DiskQuality::Sound), ..Plan::DEFAULT };
const KEYS: usize = 100;

fn value(key: &str) -> String {
    format!("{key:.<5000}")
}

fn set(world: &mut World, key: &str) {
    assert_eq!(
        ask(world, &mut Client::new(0), &format!("ms {key} 5000\r\n{}\r\n", value(key))),
        "HD\r\n"
    );
}

fn get(world: &mut World, node: usize, key: &str) -> String {
    ask(world, &mut Client::new(node), &format!("mg {key} v\r\n"))
}

fn hit(key: &str) -> String {
    format!("VA 5000\r\n{}\r\n", value(key))
}

fn keys() -> impl Iterator<Item = String> {
    (0..KEYS).map(|number| format!("key-{number}"))
}

fn disk(world: &mut World, node: usize) -> &mut NodeDisk {
    world.nodes[node].up.as_mut().unwrap().disk.as_mut().unwrap()
}

/// All keys are on the disks of their owners, and no other value goes there or comes back by itself.
fn on_flash(plan: &Plan) -> World {
    let mut world = World::new(1, plan);
    world.has_delay_spikes = false;
    wait_until_settled(&mut world, 1, "at the start");
    for prefix in ["key", "later"] {
        (0..KEYS).for_each(|number| set(&mut world, &format!("{prefix}-{number}")));
        wait_until(&mut world, "all values are on flash", |world| {
            let mut stats =
                world.nodes.iter().flat_map(|node| &node.up).map(|up| up.parts.store.stats());
            stats.all(|stats| stats.items == stats.flash.items)
        });
    }
    advance(&mut world, 200);
    for up in world.nodes.iter().flat_map(|node| &node.up) {
        up.parts
            .store
            .flash()
            .unwrap()
            .set_policy(FlashPolicy { recache_rate: 0, ..FlashPolicy::default() });
    }
    world
}

#[test]
fn commands_work_on_values_on_flash_through_any_node() {
    let mut world = on_flash(&PLAN);
    let mut keys = keys();
    for node in 0..5 {
        for (requests, replies) in [
            ("get KEY KEY\r\n", "VALUE KEY 0 5000\r\nOLD\r\nVALUE KEY 0 5000\r\nOLD\r\nEND\r\n"),
            ("mg KEY h v\r\nmg KEY h\r\n", "VA 5000 h0\r\nOLD\r\nHD h1\r\n"),
            (
                "ms KEY 1 MA\r\n+\r\nms KEY 1 MP\r\n-\r\nmg KEY v\r\n",
                "HD\r\nHD\r\nVA 5002\r\n-OLD+\r\n",
            ),
            ("mg KEY v\r\nms KEY 1\r\nx\r\nmg KEY v\r\n", "VA 5000\r\nOLD\r\nHD\r\nVA 1\r\nx\r\n"),
            ("touch KEY 100\r\nmg KEY v\r\n", "TOUCHED\r\nVA 5000\r\nOLD\r\n"),
            ("gat 100 KEY\r\n", "VALUE KEY 0 5000\r\nOLD\r\nEND\r\n"),
            ("md KEY I\r\nmg KEY v\r\n", "HD\r\nVA 5000 X W\r\nOLD\r\n"),
            (
                "ms KEY 1 ME\r\nx\r\nms KEY 1 C1\r\nx\r\nmd KEY\r\nmg KEY v\r\n",
                "NS\r\nEX\r\nHD\r\nEN\r\n",
            ),
            ("incr KEY 1\r\n", "CLIENT_ERROR cannot increment or decrement non-numeric value\r\n"),
        ] {
            let key = keys.next().unwrap();
            let answer = ask(&mut world, &mut Client::new(node), &requests.replace("KEY", &key));
            assert_eq!(
                answer.replace(&value(&key), "OLD"),
                replies.replace("KEY", &key),
                "{requests}"
            );
        }
    }
    assert_eq!(world.replica_differences(), Vec::<String>::new());
}

const FAULTS: [fn(&mut NodeDisk); 3] = [
    |disk| disk.busy_until_ms = u64::MAX,
    |disk| disk.bytes.fail(Some(ErrorKind::Other)),
    |disk| disk.bytes.flip_bits(|| Some(9000)),
];

fn assert_all_hit(world: &mut World, node: usize) {
    keys().for_each(|key| assert!(get(world, node, &key) == hit(&key), "{key}"));
}

#[test]
#[ignore = "full suite"]
fn a_bad_disk_costs_no_read_a_miss_or_a_long_wait() {
    for fault in FAULTS {
        let mut world = on_flash(&PLAN);
        fault(disk(&mut world, 0));
        for key in keys() {
            let began_ms = world.now_ms();
            assert!(get(&mut world, 0, &key) == hit(&key), "{key}");
            assert!(world.now_ms() - began_ms < 300, "a proxy's deadline would have passed");
        }
        (0..5).for_each(|node| assert_all_hit(&mut world, node));
    }
}

#[test]
fn writes_that_need_a_value_get_it_from_another_owner() {
    let mut world = on_flash(&PLAN);
    disk(&mut world, 0).bytes.fail(Some(ErrorKind::Other));
    let requests = [
        ("touch KEY 100\r\n", "TOUCHED\r\n"),
        ("mg KEY T100 v\r\n", "VA 5000\r\nOLD\r\n"),
        ("ms KEY 0 MA\r\n\r\n", "HD\r\n"),
        ("ms KEY 1 ME\r\nx\r\n", "NS\r\n"),
    ];
    for (key, (request, reply)) in keys().zip(requests.iter().cycle()) {
        let answer = ask(&mut world, &mut Client::new(1), &request.replace("KEY", &key));
        assert_eq!(answer.replace(&value(&key), "OLD"), *reply, "{request}");
    }
    assert_all_hit(&mut world, 2);
    assert_eq!(world.replica_differences(), Vec::<String>::new());
}

#[test]
#[ignore = "full suite"]
fn a_write_that_needs_a_value_spares_the_copy_of_an_owner_that_is_away() {
    for request in ["touch KEY 100\r\n", "mg KEY T100 v\r\n", "ms KEY 0 MA\r\n\r\n"] {
        let mut world = on_flash(&PLAN);
        disk(&mut world, 0).bytes.fail(Some(ErrorKind::Other));
        world.stall(1, 3000);
        advance(&mut world, 500);
        for key in keys() {
            ask(&mut world, &mut Client::new(2), &request.replace("KEY", &key));
        }
        advance(&mut world, 8000);
        assert_all_hit(&mut world, 2);
    }
}

#[test]
#[ignore = "full suite"]
fn a_write_that_needs_a_value_spares_the_copy_on_a_busy_disk() {
    let mut world = on_flash(&PLAN);
    let key = keys().find(|key| owners(&world, key) == [0, 1]).unwrap();
    let parts = &world.nodes[1].up.as_ref().unwrap().parts;
    let hashed =
        HashedKey::new(parts.view.load().read_table().seed(), Key::new(key.as_bytes()).unwrap());
    let extent = parts.store.peek(hashed, parts.clock.now(), |item| item.extent().unwrap());
    disk(&mut world, 0).bytes.fail(Some(ErrorKind::Other));
    // Reads time out by ticks. One that came a tick later than the backlog would be served when that has timed out.
    wait_until(&mut world, "a tick has begun", |world| world.now_ms() % TICK_MS == 1);
    let _backlog = disk(&mut world, 1).congest(extent.unwrap());

    let answer = ask(&mut world, &mut Client::new(0), &format!("ms {key} 0 MA\r\n\r\n"));
    assert_ne!(answer, "NS\r\n", "the item was reported as missing");
    advance(&mut world, 8000);
    assert!(get(&mut world, 2, &key) == hit(&key));
}

#[test]
fn a_write_that_needs_a_value_finds_no_item_if_the_disks_of_all_owners_fail() {
    let mut world = on_flash(&PLAN);
    (0..5).for_each(|node| disk(&mut world, node).bytes.fail(Some(ErrorKind::Other)));
    let requests = [
        ("mg KEY T100 v\r\n", "EN\r\n"),
        ("ms KEY 1 MA\r\n+\r\n", "NS\r\n"),
        ("incr KEY 1\r\n", "NOT_FOUND\r\n"),
    ];
    let keys: Vec<String> = keys().collect();
    let (written, read) = keys.split_at(15);
    for (number, (key, (request, reply))) in written.iter().zip(requests.iter().cycle()).enumerate()
    {
        let answer = ask(&mut world, &mut Client::new(number % 5), &request.replace("KEY", key));
        assert_eq!(answer, *reply, "{request}");
    }
    for key in read {
        assert_eq!(get(&mut world, 0, key), "EN\r\n");
    }

    // An item that a write has reported as missing must not come back, not even from the other owner.
    (0..5).for_each(|node| disk(&mut world, node).bytes.fail(None));
    for key in read {
        assert!(get(&mut world, 1, key) == hit(key), "{key}");
    }
    world.kill(0);
    advance(&mut world, 1000);
    for key in written {
        assert_eq!(get(&mut world, 1, key), "EN\r\n", "{key}");
    }
}

#[test]
#[ignore = "full suite"]
fn a_sync_that_a_bad_disk_has_left_incomplete_is_repeated_when_the_disk_works() {
    let mut world = on_flash(&PLAN);
    disk(&mut world, 0).bytes.fail(Some(ErrorKind::Other));
    world.kill(1);
    world.start(1, true);
    advance(&mut world, 15_000);
    disk(&mut world, 0).bytes.fail(None);
    advance(&mut world, 10_000);
    assert_all_hit(&mut world, 2);
}

#[test]
#[ignore = "full suite"]
fn a_node_that_returns_with_lost_values_is_refilled() {
    let mut world = on_flash(&PLAN);
    disk(&mut world, 0).bytes.flip_bits(|| Some(9000));
    let first = keys().find(|key| owners(&world, key)[0] == 0).unwrap();
    // It finds all its losses while it can't be refilled, so no later one starts another round.
    (1..5).for_each(|node| disk(&mut world, node).bytes.fail(Some(ErrorKind::Other)));
    get(&mut world, 0, &first);
    advance(&mut world, 3000);
    // After the stall, it hides its items for as long as it can't reach the others.
    world.stall(0, 4000);
    world.set_cuts(&(1..5).flat_map(|node| [(0, node), (node, 0)]).collect());
    (1..5).for_each(|node| disk(&mut world, node).bytes.fail(None));
    advance(&mut world, 18_000);
    world.set_cuts(&BTreeSet::new());
    advance(&mut world, 20_000);
    assert!(
        !world.nodes[0].up.as_ref().unwrap().parts.store.flash().unwrap().log().awaits_refill()
    );
    world.kill(1);
    advance(&mut world, 1000);
    assert_all_hit(&mut world, 2);
}

#[test]
#[ignore = "full suite"]
fn a_node_keeps_the_items_of_lost_values_while_all_other_owners_are_away() {
    let mut world = on_flash(&Plan { nodes: 2, ..PLAN });
    world.stall(1, 8000);
    advance(&mut world, 5000);
    disk(&mut world, 0).bytes.flip_bits(|| Some(9000));
    // One read finds the damage, and the node then checks the neighbouring values by itself.
    assert_eq!(get(&mut world, 0, "key-0"), "EN\r\n");
    advance(&mut world, 15_000);
    assert_eq!(world.nodes[0].up.as_ref().unwrap().parts.store.stats().evicted, 0);
    (0..2).for_each(|node| assert_all_hit(&mut world, node));
}

#[test]
fn a_node_that_starts_with_lost_values_keeps_their_items_until_it_knows_the_owners() {
    let mut world = on_flash(&PLAN);
    world.stop_warm(0);
    wait_until(&mut world, "the stop", |world| !world.is_up(0));
    world.nodes[0].warm_file.lose_values();
    world.set_cuts(&(1..5).flat_map(|node| [(0, node), (node, 0)]).collect());
    world.start_warm(0);
    // The peers can confirm a node's items a moment before it has their ring. The refill begins in that moment.
    let parts = &world.nodes[0].up.as_ref().unwrap().parts;
    let store = Arc::clone(&parts.store);
    let repairs = Arc::clone(&parts.repairs);
    repairs.transfers.pause();
    advance(&mut world, 100);
    store.retirement().set_hidden(Vec::new());
    repairs.transfers.resume();
    advance(&mut world, 1500);
    world.set_cuts(&BTreeSet::new());
    wait_until(&mut world, "the refill", |_| !store.flash().unwrap().log().awaits_refill());
    assert_eq!(store.stats().evicted, 0);
    assert!(store.stats().flash.refilled > 0);
}

#[test]
#[ignore = "full suite"]
fn a_node_that_finds_corruption_as_it_starts_keeps_the_items() {
    let mut world = on_flash(&PLAN);
    world.stop_warm(0);
    wait_until(&mut world, "the stop", |world| !world.is_up(0));
    world.set_cuts(&(1..5).flat_map(|node| [(0, node), (node, 0)]).collect());
    world.start_warm(0);
    let parts = world.nodes[0].up.as_ref().unwrap().parts.clone();
    advance(&mut world, 100);
    parts.store.retirement().set_hidden(Vec::new());
    wait_until(&mut world, "values are on flash", |_| parts.store.stats().flash.items > 0);
    advance(&mut world, 1000);

    disk(&mut world, 0).bytes.flip_bits(|| Some(9000));
    let mut extent = None;
    let mut walk = FullWalk::default();
    while parts.store.replica().list(&mut walk, parts.clock.now(), |_, _, item| {
        extent = extent.or(item.extent());
    }) {}
    // This read stands for a check that the previous process has left unfinished.
    let log = parts.store.flash().unwrap().log();
    let extent = extent.unwrap();
    let _read = log.read(extent, DiskPriority::Background, || vec![0; extent.len]);
    advance(&mut world, 1000);
    assert!(log.lost_count() > 0);
    assert_eq!(parts.store.stats().evicted, 0);

    world.set_cuts(&BTreeSet::new());
    wait_until(&mut world, "the refill", |_| !log.awaits_refill());
    assert_all_hit(&mut world, 2);
}

#[test]
#[ignore = "full suite"]
fn a_node_that_stops_beside_a_bad_disk_hands_its_items_over() {
    for fault in FAULTS {
        let mut world = on_flash(&PLAN);
        let is_safe_to_stop = |world: &World| {
            world.nodes[1].up.as_ref().unwrap().node.control.risks.stop_risk().is_safe()
        };
        assert!(is_safe_to_stop(&world));
        fault(disk(&mut world, 0));
        assert_all_hit(&mut world, 0);
        advance(&mut world, 2000);
        assert!(!is_safe_to_stop(&world));
        world.stop(1);
        advance(&mut world, 20_000);
        assert!(!world.is_up(1));
        assert_all_hit(&mut world, 2);
    }
}

#[test]
#[ignore = "full suite"]
fn a_bad_disk_is_not_trusted_until_it_has_passed_its_checks_for_a_minute() {
    // Each call flips another bit, because flipping the same one twice would repair the value.
    let faults: [fn(&mut NodeDisk, usize); 2] = [
        |disk, _| disk.bytes.fail(Some(ErrorKind::Other)),
        |disk, second| disk.bytes.flip_bits(|| Some(9000 + second)),
    ];
    for fault in faults {
        let mut world = on_flash(&PLAN);
        let store = Arc::clone(&world.nodes[0].up.as_ref().unwrap().parts.store);
        let is_unreliable = || store.flash().unwrap().log().is_unreliable();
        fault(disk(&mut world, 0), 0);
        // One read finds the fault. No client reads the disk after that, and what a refill writes is damaged again.
        let first = keys().find(|key| owners(&world, key)[0] == 0).unwrap();
        get(&mut world, 0, &first);
        for second in 1..=90 {
            fault(disk(&mut world, 0), second);
            advance(&mut world, 1000);
            assert!(is_unreliable(), "after {second} s");
        }
        disk(&mut world, 0).bytes.fail(None);
        advance(&mut world, 90_000);
        assert!(!is_unreliable());
    }
}

#[test]
fn a_returning_node_drops_an_old_value_although_the_new_one_is_lost() {
    let mut world = on_flash(&PLAN);
    for up in world.nodes.iter().flat_map(|node| &node.up) {
        let flash = up.parts.store.flash().unwrap();
        flash.set_policy(FlashPolicy { item_age_s: Some(0), ..flash.policy() });
    }
    world.stall(1, 6000);
    advance(&mut world, 1000);
    for key in keys() {
        let overwrite = format!("ms {key} 5000\r\n{}\r\n", value("new"));
        assert_eq!(ask(&mut world, &mut Client::new(0), &overwrite), "HD\r\n");
    }
    advance(&mut world, 3000);
    for node in [0, 2, 3, 4] {
        disk(&mut world, node).bytes.flip_bits(|| Some(9000));
    }
    advance(&mut world, 12_000);
    keys().for_each(|key| assert!(get(&mut world, 1, &key) != hit(&key), "{key}"));
}

#[test]
fn a_touch_reads_no_disk() {
    let mut world = on_flash(&PLAN);
    for ttl_s in [100, 50, 200] {
        for key in keys() {
            assert_eq!(
                ask(&mut world, &mut Client::new(0), &format!("mg {key} T{ttl_s}\r\n")),
                "HD\r\n"
            );
        }
        assert_eq!(world.replica_differences(), Vec::<String>::new());
    }
    assert!((0..5).all(|node| disk(&mut world, node).bytes.reads() == 0));
    assert_all_hit(&mut world, 0);
}

#[test]
#[ignore = "full suite"]
fn a_node_is_refilled_with_values_that_nobody_reads() {
    let mut world = on_flash(&PLAN);
    disk(&mut world, 0).bytes.flip_bits(|| Some(9000));
    let first = keys().find(|key| owners(&world, key)[0] == 0).unwrap();
    assert!(get(&mut world, 0, &first) == hit(&first));
    advance(&mut world, 10_000);
    (1..5).for_each(|node| disk(&mut world, node).bytes.fail(Some(ErrorKind::Other)));
    let owned: Vec<String> = keys().filter(|key| owners(&world, key).contains(&0)).collect();
    for key in owned {
        assert!(get(&mut world, 1, &key) == hit(&key), "{key}");
    }
}

#[test]
fn a_corrupt_value_is_read_from_another_owner_or_misses() {
    let mut world = on_flash(&PLAN);
    let keys: Vec<String> = keys().collect();
    disk(&mut world, 0).bytes.flip_bits(|| Some(9000));
    for (number, key) in keys[..50].iter().enumerate() {
        assert!(get(&mut world, number % 5, key) == hit(key), "{key}");
    }
    // That node has been refilled by now.
    let mut world = on_flash(&PLAN);
    (0..5).for_each(|node| disk(&mut world, node).bytes.flip_bits(|| Some(9000)));
    for (number, key) in keys[50..].iter().enumerate() {
        let add = format!("mg {key} v\r\nms {key} 1 ME\r\nx\r\n");
        assert_eq!(ask(&mut world, &mut Client::new(number % 5), &add), "EN\r\nHD\r\n");
    }
}

#[test]
fn only_the_requests_that_need_a_hung_disk_wait_for_it() {
    let mut world = on_flash(&PLAN);
    let has_primary_zero = |world: &World, key: &str| owners(world, key)[0] == 0;
    let cold = keys().find(|key| has_primary_zero(&world, key)).unwrap();
    let hot = (0..KEYS)
        .map(|number| format!("hot-{number}"))
        .find(|key| has_primary_zero(&world, key))
        .unwrap();
    (0..5).for_each(|node| disk(&mut world, node).busy_until_ms = u64::MAX);
    let mut waiting: Vec<Client> = (0..5).map(Client::new).collect();
    for client in &mut waiting {
        assert_eq!(client.begin(&mut world, &format!("mg {cold} v\r\n")), None);
    }
    let began_ms = world.now_ms();
    for node in 0..5 {
        set(&mut world, &hot);
        assert!(get(&mut world, node, &hot) == hit(&hot));
    }
    assert!(world.now_ms() - began_ms < 100);
    assert!(waiting.iter_mut().all(|client| client.poll(&world).is_none()));
    while !waiting.is_empty() {
        world.step();
        waiting.retain_mut(|client| {
            let result = client.poll(&world);
            result
                .inspect(|result| assert_eq!(*result, BatchResult::Answer("EN\r\n".into())))
                .is_none()
        });
    }
    assert!(world.now_ms() - began_ms < 3000);
}

#[test]
#[ignore = "full suite"]
fn a_ring_change_beside_a_bad_disk_loses_nothing() {
    let changes: [fn(&mut World); 3] =
        [World::add_node, |world| world.drain(1), |world| world.drain(2)];
    for (fault, change) in
        FAULTS.into_iter().flat_map(|fault| changes.map(|change| (fault, change)))
    {
        let mut world = on_flash(&PLAN);
        fault(disk(&mut world, 1));
        change(&mut world);
        advance(&mut world, 5000);
        wait_until_settled(&mut world, 1, "after the change");
        if world.is_up(1) {
            world.kill(1);
        }
        advance(&mut world, 1000);
        assert_all_hit(&mut world, 0);
    }
}

#[test]
fn a_join_a_drain_and_a_crash_lose_nothing_that_is_on_flash() {
    let mut world = on_flash(&PLAN);
    let changes: [fn(&mut World); 3] =
        [World::add_node, |world| world.drain(1), |world| world.kill(2)];
    for change in changes {
        change(&mut world);
        advance(&mut world, 5000);
        wait_until_settled(&mut world, 1, "after a change");
        keys().for_each(|key| assert!(get(&mut world, 0, &key) == hit(&key), "{key}"));
    }
}
