//! Items that only their primary has. They survive whatever leaves it its memory, even beside a bulk
//! writer, and yet no value comes back that was overwritten without it.

use crate::THREE;
use crate::harness::client::Client;
use crate::harness::conditions::Conditions;
use crate::harness::filler::Filler;
use crate::harness::run::{Plan, advance, ask, wait_until, wait_until_settled};
use crate::harness::world::World;

const KEYS: usize = 150;

/// With this size, the minimum has room for half of the items under a prefix, but not for all replicas.
const VALUE_BYTES: usize = 4000;

const NAMESPACES: &str = "default,copies=hot one,prefix=one:,min=400k,copies=1 \
    hot,prefix=hot:,min=400k,copies=hot changed,prefix=changed:,min=1%,copies=1";

/// A full cluster whose replicas have only just forgotten the items.
struct BusyCluster {
    world: World,
    filler: Filler,
}

impl BusyCluster {
    fn new(copies: u8) -> Self {
        let mut world = World::new(1, &Plan { conditions: Conditions::Full, copies, ..THREE });
        wait_until_settled(&mut world, 1, "at the start");
        world.set_namespaces(NAMESPACES);
        advance(&mut world, 200);
        let mut cluster = Self { world, filler: Filler::new() };
        cluster.flood(0);
        let write = format!("{VALUE_BYTES}\r\n{}\r\n", "v".repeat(VALUE_BYTES));
        for prefix in ["one", "hot"] {
            assert_eq!(cluster.successes(0, &format!("ms {prefix}:KEY {write}")), KEYS);
        }
        assert_eq!(cluster.successes(0, "ms changed:KEY 3\r\nold\r\n"), KEYS);
        cluster.flood(0);
        cluster
    }

    /// Replaces all unprotected items and all tombstones.
    fn flood(&mut self, node: usize) {
        for round in 0..60 {
            ask(&mut self.world, &mut Client::new(node), &self.filler.write_and_read(8));
            if round % 4 == 0 {
                self.successes(node, &format!("md {:x<240}KEY\r\n", ""));
            }
        }
    }

    fn successes(&mut self, node: usize, request: &str) -> usize {
        let requests: String =
            (0..KEYS).map(|number| request.replace("KEY", &number.to_string())).collect();
        ask(&mut self.world, &mut Client::new(node), &requests).matches("HD").count()
    }

    /// Once a node that is away has been declared down, deletes some items and forgets that.
    fn carry_on(&mut self, node: usize) {
        advance(&mut self.world, 5000);
        self.successes(node, "md changed:KEY\r\n");
        self.flood(node);
    }

    fn restart_warm(&mut self, node: usize) {
        let snapshot = self.world.snapshot_of(node);
        self.world.kill(node);
        self.carry_on((node + 1) % 3);
        self.world.start_with(node, true, &snapshot);
        wait_until_settled(&mut self.world, 1, "after the restart");
    }

    /// The hits under `one:`, `hot:` and `changed:`, once all nodes serve.
    fn final_hits(&mut self) -> [usize; 3] {
        advance(&mut self.world, 3000);
        wait_until_settled(&mut self.world, 1, "at the end");
        ["one", "hot", "changed"].map(|prefix| self.hits_at_primaries(prefix))
    }

    /// If the network delays a primary's answer, a replica answers instead, and may lack a cold item.
    fn hits_at_primaries(&mut self, prefix: &str) -> usize {
        let hedged = |world: &World| {
            world.nodes[0].up.as_ref().unwrap().parts.telemetry.stats.sums().reads_hedged
        };
        for _ in 0..10 {
            let before = hedged(&self.world);
            let hits = self.successes(0, &format!("mg {prefix}:KEY\r\n"));
            if hedged(&self.world) == before {
                return hits;
            }
        }
        panic!("the reads of {prefix} keep being hedged");
    }
}

#[test]
#[ignore = "full suite"]
fn a_stalled_primary_loses_only_what_was_overwritten() {
    for copies in [2, 3] {
        let mut cluster = BusyCluster::new(copies);
        cluster.world.stall(2, 8000);
        cluster.carry_on(0);
        assert_eq!(cluster.final_hits(), [KEYS, KEYS, 0], "{copies} copies");
    }
}

#[test]
#[ignore = "full suite"]
fn both_sides_of_a_partition_keep_their_items() {
    let mut cluster = BusyCluster::new(2);
    cluster.world.partition(|node| node == 2);
    cluster.carry_on(0);
    cluster.flood(2);
    cluster.world.heal();
    assert_eq!(cluster.final_hits(), [KEYS, KEYS, 0]);
}

#[test]
#[ignore = "full suite"]
fn a_flush_during_a_stall_takes_no_other_item() {
    let mut cluster = BusyCluster::new(2);
    cluster.world.stall(2, 8000);
    advance(&mut cluster.world, 5000);
    assert_eq!(ask(&mut cluster.world, &mut Client::new(0), "flush_prefix changed:\r\n"), "OK\r\n");
    assert_eq!(cluster.final_hits(), [KEYS, KEYS, 0]);
}

#[test]
#[ignore = "full suite"]
fn a_rolling_warm_restart_loses_only_what_was_overwritten() {
    for copies in [2, 3] {
        let mut cluster = BusyCluster::new(copies);
        for node in 0..3 {
            cluster.restart_warm(node);
        }
        assert_eq!(cluster.final_hits(), [KEYS, KEYS, 0], "{copies} copies");
    }
}

#[test]
#[ignore = "full suite"]
fn a_third_owner_knows_what_a_stand_in_that_has_died_overwrote() {
    let mut cluster = BusyCluster::new(3);
    cluster.world.stall(2, 8000);
    cluster.carry_on(0);
    cluster.world.kill(1);
    assert_eq!(cluster.final_hits()[2], 0);
}

#[test]
#[ignore = "full suite"]
fn a_stand_in_remembers_what_it_overwrote_across_its_own_warm_restart() {
    let mut cluster = BusyCluster::new(2);
    let primary = cluster.world.snapshot_of(2);
    cluster.world.kill(2);
    cluster.carry_on(0);
    let stand_in = cluster.world.snapshot_of(1);
    cluster.world.kill(1);
    cluster.world.start_with(1, true, &stand_in);
    cluster.world.start_with(2, true, &primary);
    assert_eq!(cluster.final_hits()[2], 0);
}

#[test]
#[ignore = "full suite"]
fn a_drain_and_a_join_move_all_items_right_after_a_flood() {
    let mut cluster = BusyCluster::new(2);
    cluster.world.drain(1);
    wait_until(&mut cluster.world, "the drain", |world| world.nodes[1].up.is_none());
    cluster.flood(0);
    cluster.world.start(1, true);
    assert_eq!(cluster.final_hits(), [KEYS; 3]);
}
