//! One region goes through an operation or a fault, while both keep deleting keys. No delete may get
//! lost, and the other shared keys may only be dropped if one could have been.

use crate::harness::client::{BatchResult, Client};
use crate::harness::regions::Region;
use crate::harness::run::{Plan, ask};
use crate::harness::world::World;
use crate::seeds;
use std::fmt::Write;

const NODES: usize = 5;
const UNTOUCHED_KEYS: usize = 100;
const DELETED_KEYS: usize = 3000;
const DELETE_PERIOD_MS: u64 = 25;

/// Long enough for a flush that waits for a partition to heal.
const AFTERMATH_MS: u64 = 20_000;

struct Regions {
    here: Side,
    there: Side,
}

/// A region with a client that deletes one key after the other.
struct Side {
    region: Region,
    name: &'static str,
    client: Client,
    sent: usize,
    deleted: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Link {
    Up,
    /// Down until the operation is over, so that all invalidations are still queued.
    Down,
}

fn keys(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}-{number}")).collect()
}

impl Side {
    fn start(name: &'static str, other: &str, seed: u64, plan: &Plan) -> Self {
        let mut region = Region::start(name, other, seed, plan);
        let mut client = Client::new(0);
        let mut sets = String::new();
        for key in [keys("untouched", UNTOUCHED_KEYS), keys(other, DELETED_KEYS)].concat() {
            let _ = write!(sets, "ms {key} 3 q\r\nold\r\n");
        }
        assert_eq!(ask(&mut region.world, &mut client, &sets), "");
        Self { region, name, client, sent: 0, deleted: Vec::new() }
    }

    fn step(&mut self, other: &mut Self) {
        self.region.step(&mut other.region.world);
        let world = &mut self.region.world;
        let is_due = world.now_ms().is_multiple_of(DELETE_PERIOD_MS) && self.sent < DELETED_KEYS;
        let result = if self.client.is_busy() {
            self.client.poll(world)
        } else if is_due && (0..world.nodes.len()).any(|node| world.accepts_clients(node)) {
            self.sent += 1;
            self.client.begin(world, &format!("md {}-{} k\r\n", self.name, self.sent - 1))
        } else {
            None
        };
        if let Some(BatchResult::Answer(answer)) = result {
            self.deleted.extend(answer.trim_end().strip_prefix("NF k").map(str::to_owned));
        }
    }

    fn hits(&mut self, keys: &[String]) -> usize {
        let request = format!("get {}\r\n", keys.join(" "));
        ask(&mut self.region.world, &mut Client::new(0), &request).matches("VALUE").count()
    }
}

impl Regions {
    fn world(&mut self) -> &mut World {
        &mut self.here.region.world
    }

    fn advance(&mut self, ms: u64) {
        for _ in 0..ms {
            self.here.step(&mut self.there);
            self.there.step(&mut self.here);
        }
    }

    fn wait_until(&mut self, condition: impl Fn(&World) -> bool) {
        let deadline = self.world().now_ms() + 60_000;
        loop {
            self.advance(10);
            if condition(self.world()) {
                return;
            }
            assert!(self.world().now_ms() < deadline, "stuck: {}", self.world().describe());
        }
    }

    fn stop(&mut self, nodes: &[usize]) {
        for &node in nodes {
            self.world().stop(node);
        }
        self.wait_until(|world| nodes.iter().all(|&node| world.nodes[node].up.is_none()));
    }

    fn start(&mut self, node: usize) {
        self.world().start(node, true);
        self.wait_until(World::is_settled);
    }

    fn crash(&mut self, node: usize) {
        self.world().kill(node);
        self.advance(2000);
        self.start(node);
    }

    fn roll(&mut self) {
        for node in 0..NODES {
            self.stop(&[node]);
            self.start(node);
        }
    }
}

/// Asserts that all deletes arrive, and returns how many untouched keys are left here and there.
fn run(seed: u64, copies: u8, link: Link, operation: &dyn Fn(&mut Regions)) -> [usize; 2] {
    let mut regions = Regions {
        here: Side::start("here", "there", seed, &Plan { nodes: NODES, copies, ..Plan::DEFAULT }),
        there: Side::start("there", "here", seed, &Plan::DEFAULT),
    };
    regions.advance(3000);
    regions.here.region.is_link_down = link == Link::Down;
    regions.advance(1000);
    operation(&mut regions);
    regions.wait_until(World::is_settled);
    regions.here.region.is_link_down = false;
    regions.here.sent = DELETED_KEYS;
    regions.there.sent = DELETED_KEYS;
    regions.advance(AFTERMATH_MS);
    let Regions { mut here, mut there } = regions;
    assert!(here.deleted.len() > 100 && there.deleted.len() > 100);
    let old_values = [here.hits(&there.deleted), there.hits(&here.deleted)];
    assert_eq!(old_values, [0, 0], "old values with seed {seed}, link {link:?}");
    [here, there].map(|mut side| side.hits(&keys("untouched", UNTOUCHED_KEYS)))
}

/// Asserts how many untouched keys are left in the regions, wherever `expected` has a number.
fn check(
    copies: u8,
    links: &[Link],
    expected: [Option<usize>; 2],
    operation: impl Fn(&mut Regions),
) {
    for seed in seeds() {
        for &link in links {
            let left = run(seed, copies, link, &operation);
            let expected = [0, 1].map(|side| expected[side].unwrap_or(left[side]));
            assert_eq!(left, expected, "untouched keys with seed {seed}, link {link:?}");
        }
    }
}

const ANY_LINK: &[Link] = &[Link::Up, Link::Down];
const ALL_KEPT: [Option<usize>; 2] = [Some(UNTOUCHED_KEYS); 2];
const KEPT_THERE: [Option<usize>; 2] = [None, Some(UNTOUCHED_KEYS)];
const DROPPED_THERE: [Option<usize>; 2] = [None, Some(0)];

#[test]
#[ignore = "full suite"]
fn a_rolling_restart_drops_nothing_while_the_link_is_down() {
    check(2, &[Link::Down], ALL_KEPT, Regions::roll);
}

#[test]
#[ignore = "full suite"]
fn a_rolling_restart_drops_nothing_with_any_number_of_copies() {
    for copies in 1..=3 {
        check(copies, ANY_LINK, ALL_KEPT, Regions::roll);
    }
}

#[test]
#[ignore = "full suite"]
fn replacing_every_node_drops_nothing() {
    check(2, ANY_LINK, ALL_KEPT, |regions| {
        for node in 0..NODES {
            regions.world().add_node();
            regions.wait_until(World::is_settled);
            regions.world().drain(node);
            regions.wait_until(|world| world.nodes[node].up.is_none());
        }
    });
}

#[test]
#[ignore = "full suite"]
fn a_warm_restart_of_all_nodes_at_once_drops_nothing() {
    check(2, ANY_LINK, ALL_KEPT, |regions| {
        regions.stop(&[0, 1, 2, 3, 4]);
        regions.advance(5000);
        (0..NODES).for_each(|node| regions.world().start_warm(node));
    });
}

#[test]
#[ignore = "full suite"]
fn a_region_waits_for_the_node_that_stopped_last() {
    check(2, ANY_LINK, KEPT_THERE, |regions| {
        regions.stop(&[0]);
        regions.stop(&[1, 2, 3, 4]);
        for node in 0..NODES {
            regions.advance(8000);
            regions.world().start_warm(node);
        }
    });
}

#[test]
#[ignore = "full suite"]
fn a_fault_of_one_node_drops_nothing() {
    check(2, ANY_LINK, ALL_KEPT, |regions| regions.crash(1));
    check(2, ANY_LINK, ALL_KEPT, |regions| {
        regions.world().stall(1, 40_000);
        regions.advance(41_000);
    });
    check(2, ANY_LINK, ALL_KEPT, |regions| {
        regions.world().minority.insert(1);
        regions.world().partition(|node| node == 1);
        regions.advance(60_000);
        regions.world().minority.clear();
        regions.world().heal();
    });
}

#[test]
#[ignore = "full suite"]
fn the_keys_are_dropped_if_an_heir_crashes() {
    check(3, &[Link::Down], DROPPED_THERE, |regions| {
        regions.world().drain(0);
        regions.wait_until(|world| world.nodes[0].up.is_none());
        regions.advance(10_000);
        regions.crash(1);
    });
}

#[test]
#[ignore = "full suite"]
fn the_keys_are_dropped_if_all_nodes_crash() {
    check(2, ANY_LINK, DROPPED_THERE, |regions| {
        (0..NODES).for_each(|node| regions.world().kill(node));
        regions.advance(100);
        (0..NODES).for_each(|node| regions.world().start(node, true));
    });
}

#[test]
#[ignore = "full suite"]
fn a_lost_warm_file_leaves_no_old_value() {
    for lost in 0..NODES {
        check(2, &[Link::Down], [None, None], |regions| {
            // The exception in `docs/consistency.md` would apply to the deletes from there.
            regions.there.region.is_link_down = true;
            regions.stop(&[0, 1, 2, 3, 4]);
            regions.world().start(lost, true);
            (0..NODES)
                .filter(|&node| node != lost)
                .for_each(|node| regions.world().start_warm(node));
            regions.there.region.is_link_down = false;
            regions.advance(60_000);
        });
    }
}
