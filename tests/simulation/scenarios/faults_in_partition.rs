//! Random stalls and restarts on both sides of a partition. Whatever the majority overwrites, deletes or
//! flushes in between must not come back when the network heals.

use crate::harness::client::Client;
use crate::harness::conditions::Conditions;
use crate::harness::filler::Filler;
use crate::harness::run::{Plan, advance, ask, wait_until_settled};
use crate::harness::world::World;
use crate::scenarios::replica_reads::owners;
use crate::seeds;

/// The clusters that the seeds take turns with.
const CLUSTERS: [Plan; 3] = [
    Plan { nodes: 5, copies: 2, ..Plan::DEFAULT },
    Plan { nodes: 3, copies: 2, ..Plan::DEFAULT },
    Plan { nodes: 5, copies: 3, ..Plan::DEFAULT },
];

/// Each round changes keys of its own, and is followed by a fault.
const ROUNDS: usize = 4;
const KEYS: usize = 12;

/// Their minimums keep the old values alive in a full node, until they could do harm.
const NAMESPACES: &str = "one,prefix=one:,copies=1,min=2% hot,prefix=hot:,copies=hot,min=2% \
                          all,prefix=all:,min=2%";
const PREFIXES: [&str; 4] = ["one:", "hot:", "all:", "default:"];

/// Long enough for either side to notice a fault and carry on.
const RECOVERY_MS: u64 = 12_000;
const STALL_MS: u64 = 5000;

#[derive(Clone, Copy, Debug)]
enum Invalidation {
    Overwrite,
    Expire,
    Delete,
    Flush,
}

#[derive(Clone, Copy, Debug)]
enum Outage {
    Stall,
    WarmRestart,
    ColdRestart,
}

/// What happens to a node that the majority can't spare, just before the network heals.
#[derive(Clone, Copy, Debug)]
enum Ending {
    Nothing,
    /// It stays down until the sides have merged.
    Crash,
    /// It has yet to catch up.
    Stall,
}

impl Invalidation {
    const ALL: [Self; 4] = [Self::Overwrite, Self::Expire, Self::Delete, Self::Flush];

    fn prefixes(self, round: usize) -> impl Iterator<Item = String> {
        PREFIXES.into_iter().map(move |prefix| format!("{prefix}{round}:{self:?}:"))
    }

    fn keys(self, round: usize) -> impl Iterator<Item = String> {
        self.prefixes(round).flat_map(|prefix| (0..KEYS).map(move |key| format!("{prefix}{key}")))
    }

    fn requests(self, round: usize) -> Vec<String> {
        let keys = self.keys(round);
        match self {
            Self::Overwrite => keys.map(|key| format!("ms {key} 3\r\nnew\r\n")).collect(),
            Self::Expire => keys.map(|key| format!("ms {key} 3 T1\r\nnew\r\n")).collect(),
            Self::Delete => keys.map(|key| format!("md {key}\r\n")).collect(),
            Self::Flush => {
                self.prefixes(round).map(|prefix| format!("flush_prefix {prefix}\r\n")).collect()
            }
        }
    }
}

impl Outage {
    const ALL: [Self; 3] = [Self::Stall, Self::WarmRestart, Self::ColdRestart];

    fn inflict(self, world: &mut World, node: usize) {
        match self {
            Self::Stall => {
                world.stall(node, STALL_MS);
                advance(world, STALL_MS);
            }
            Self::WarmRestart => {
                let snapshot = world.snapshot_of(node);
                world.kill(node);
                world.start_with(node, true, &snapshot);
            }
            Self::ColdRestart => {
                world.kill(node);
                world.start(node, true);
            }
        }
    }
}

fn all_keys() -> impl Iterator<Item = String> {
    (0..ROUNDS).flat_map(|round| {
        Invalidation::ALL.into_iter().flat_map(move |invalidation| invalidation.keys(round))
    })
}

fn send(world: &mut World, node: usize, requests: &[String]) -> String {
    let replies = ask(world, &mut Client::new(node), &requests.concat());
    assert_eq!(replies.lines().find(|line| line.contains("ERROR")), None, "{}", world.describe());
    replies
}

/// Makes the majority evict, if its memory is small.
fn fill(world: &mut World, filler: &mut Filler) {
    if world.conditions.is_full() {
        for _ in 0..50 {
            ask(world, &mut Client::new(0), &filler.write_and_read(10));
        }
    }
}

fn heal(world: &mut World, majority: usize) {
    world.heal();
    if world.random.below(2) == 0 {
        // At first, the minority reaches only one node.
        for one in 1..majority {
            for other in majority..world.nodes.len() {
                world.cut(one, other);
                world.cut(other, one);
            }
        }
        advance(world, RECOVERY_MS);
        world.heal();
    }
    advance(world, 3000);
}

fn keys_with_old_values(world: &mut World, node: usize) -> Vec<String> {
    let requests: Vec<String> = all_keys().map(|key| format!("mg {key} k f\r\n")).collect();
    let replies = send(world, node, &requests);
    let keys = replies.lines().filter_map(|line| line.strip_prefix("HD k")?.strip_suffix(" f1"));
    keys.map(str::to_owned).collect()
}

fn check(seed: u64, conditions: Conditions, ending: Ending) {
    let grace_ms = if seed % 4 == 3 { Plan::DEFAULT.grace_ms } else { 900_000 };
    let plan = Plan { grace_ms, conditions, ..CLUSTERS[seed as usize % CLUSTERS.len()] };
    let nodes = plan.nodes;
    let majority = nodes / 2 + 1;
    let mut world = World::new(seed, &plan);
    wait_until_settled(&mut world, seed, "at the start");
    if conditions == Conditions::Namespaces {
        world.set_namespaces(NAMESPACES);
    }
    let mut filler = Filler::new();
    fill(&mut world, &mut filler);
    // Only old values have client flags.
    let writes: Vec<String> = all_keys().map(|key| format!("ms {key} 3 F1\r\nold\r\n")).collect();
    send(&mut world, 0, &writes);
    assert!(keys_with_old_values(&mut world, 0).len() > writes.len() / 2);
    advance(&mut world, RECOVERY_MS);

    world.partition(|node| node >= majority);
    advance(&mut world, RECOVERY_MS);
    let mut outages = Vec::new();
    for round in 0..ROUNDS {
        for invalidation in Invalidation::ALL {
            send(&mut world, 0, &invalidation.requests(round));
        }
        fill(&mut world, &mut filler);
        let outage = Outage::ALL[world.random.below(Outage::ALL.len())];
        let node = world.random.below(nodes);
        outage.inflict(&mut world, node);
        advance(&mut world, RECOVERY_MS);
        outages.push((outage, node));
    }
    match ending {
        Ending::Nothing => heal(&mut world, majority),
        Ending::Crash => {
            world.kill(majority - 1);
            advance(&mut world, STALL_MS);
            heal(&mut world, majority);
            advance(&mut world, RECOVERY_MS);
            world.start(majority - 1, true);
        }
        Ending::Stall => {
            // The node may also be the first to reach the minority.
            let overlap_ms = world.random.below(if seed % 7 < 2 { 100 } else { 2000 }) as u64;
            world.stall(majority - 1, STALL_MS + overlap_ms);
            advance(&mut world, STALL_MS);
            heal(&mut world, majority);
        }
    }
    wait_until_settled(&mut world, seed, &format!("after {outages:?}"));
    for node in 0..nodes {
        let old = keys_with_old_values(&mut world, node);
        assert!(old.is_empty(), "seed {seed}, {outages:?}: node-{node} returns old {old:?}");
    }
}

#[test]
#[ignore = "full suite"]
fn no_old_value_returns() {
    seeds().for_each(|seed| check(seed, Conditions::Expiring, Ending::Nothing));
}

#[test]
#[ignore = "full suite"]
fn no_old_value_returns_with_full_memory_and_namespaces() {
    seeds().for_each(|seed| check(seed, Conditions::Namespaces, Ending::Nothing));
}

#[test]
#[ignore = "full suite"]
fn no_old_value_returns_if_a_crash_ends_the_majority() {
    seeds().for_each(|seed| check(seed, Conditions::Namespaces, Ending::Crash));
}

#[test]
#[ignore = "full suite"]
fn no_old_value_returns_if_a_stall_ends_the_majority() {
    seeds().for_each(|seed| check(seed, Conditions::Namespaces, Ending::Stall));
}

/// While the sides merge, some keys have no primary, and another owner answers their reads.
#[test]
#[ignore = "full suite"]
fn an_owner_in_the_minority_reads_its_own_writes_throughout_the_heal() {
    const WRITER: usize = 4;
    for seed in seeds() {
        let plan = Plan { grace_ms: 900_000, conditions: Conditions::Expiring, ..CLUSTERS[0] };
        let mut world = World::new(seed, &plan);
        wait_until_settled(&mut world, seed, "at the start");
        let mut keys: Vec<String> = Invalidation::Overwrite.keys(0).collect();
        keys.retain(|key| owners(&world, key).contains(&WRITER));
        let writes = |value: &str| -> Vec<String> {
            keys.iter().map(|key| format!("ms {key} 3\r\n{value}\r\n")).collect()
        };
        send(&mut world, 0, &writes("old"));
        world.partition(|node| node >= 3);
        advance(&mut world, RECOVERY_MS);
        send(&mut world, WRITER, &writes("new"));
        advance(&mut world, RECOVERY_MS);

        world.heal();
        let reads: String = keys.iter().flat_map(|key| ["mg ", key, " v\r\n"]).collect();
        let until_ms = world.now_ms() + RECOVERY_MS;
        while world.now_ms() < until_ms {
            let replies = ask(&mut world, &mut Client::new(WRITER), &reads);
            assert!(
                replies.contains("new") && !replies.contains("old"),
                "seed {seed}: {replies:?}"
            );
            advance(&mut world, 5);
        }
        assert!(world.is_settled(), "seed {seed}: {}", world.describe());
    }
}

#[test]
#[ignore = "full suite"]
fn no_old_value_returns_with_seeds_that_have_found_bugs() {
    check(303, Conditions::Expiring, Ending::Nothing);
    check(307, Conditions::Expiring, Ending::Crash);
    check(387, Conditions::Namespaces, Ending::Nothing);
    check(2, Conditions::Namespaces, Ending::Crash);
    for seed in [4, 101, 150, 197, 234, 1463] {
        check(seed, Conditions::Namespaces, Ending::Stall);
    }
}
