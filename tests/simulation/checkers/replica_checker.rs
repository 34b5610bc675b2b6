//! Compares the copies of all owners.

use crate::harness::conditions::Conditions;
use crate::harness::faults::Kind;
use crate::harness::world::{Up, World, id};
use ringcached_ring::NodeId;
use ringcached_store::FullWalk;
use std::collections::{BTreeMap, BTreeSet};

/// What one node has for each key.
type Items = BTreeMap<Vec<u8>, Replica>;

#[derive(PartialEq, Eq)]
struct Replica {
    version: u64,
    /// `None` for a tombstone.
    value: Option<Vec<u8>>,
}

impl World {
    /// Describes each key and each slot digest that differs between owners. An owner may lack a
    /// key that may expire or be evicted.
    pub(crate) fn replica_differences(&self) -> Vec<String> {
        let up: BTreeMap<NodeId, (usize, &Up)> = (0..self.regular_nodes)
            .filter_map(|number| Some((id(number), (number, self.nodes[number].up.as_ref()?))))
            .collect();
        let items: BTreeMap<NodeId, Items> =
            up.iter().map(|(&node, &(number, up))| (node, self.items(number, up))).collect();
        let Some((_, any)) = up.values().next() else { return Vec::new() };
        let mut reader = any.parts.view.reader();
        let view = reader.view();
        let keys: BTreeSet<&Vec<u8>> = items.values().flat_map(BTreeMap::keys).collect();
        let mut differences = Vec::new();
        for key in keys {
            let hash = view.hash(key);
            let owners = view.read_owners(hash).iter().map(|owner| view.node(owner));
            let replicas: Vec<_> =
                owners.filter_map(|node| Some((up.get(&node)?.0, items[&node].get(key)))).collect();
            let key = String::from_utf8_lossy(key);
            let copies: Vec<_> = replicas.iter().map(|&(_, replica)| replica).collect();
            let holders = copies.iter().flatten().filter(|copy| copy.value.is_some()).count();
            let is_lost = (1..copies.len()).contains(&holders);
            // An owner declines a write of the other side once it has forgotten a later one.
            let is_split = matches!(self.fault, Kind::Partition | Kind::LongPartition);
            let may_decline = is_split && self.conditions != Conditions::Ample;
            let may_lack = may_decline || self.conditions.may_forget(&key);
            if has_old_copy(&copies) || is_lost && !may_lack {
                differences.push(format!("copies of {key} differ: {replicas:?}"));
            }
        }
        if self.conditions != Conditions::Ample {
            return differences;
        }
        // Flushed items count in the digests until each node has removed them.
        for (number, up) in up.values() {
            while !up.parts.store.crawl(self.now_at(*number), 1000).finished {}
        }
        for (slot, owners) in view.read_table().slots().enumerate() {
            let owners = owners.iter().map(|owner| view.node(owner));
            let digests: Vec<_> = owners
                .filter_map(|node| {
                    Some((up.get(&node)?.0, up[&node].1.parts.store.replica().digest(slot)))
                })
                .collect();
            if digests.windows(2).any(|pair| pair[0].1 != pair[1].1) {
                differences.push(format!("digests of slot {slot} differ: {digests:?}"));
            }
        }
        differences
    }

    fn items(&self, number: usize, up: &Up) -> Items {
        let now = self.now_at(number);
        let mut items = Items::new();
        let mut walk = FullWalk::default();
        while up.parts.store.walk_all(&mut walk, now, |key, found| {
            let value = up.value_of(found);
            if value.is_some() || found.is_tombstone() {
                items.insert(
                    key.bytes().to_vec(),
                    Replica { version: found.meta().version.0, value },
                );
            }
            true
        }) {}
        items
    }
}

/// Whether one owner has an item, and another has a different one or a tombstone that replaces it.
fn has_old_copy(copies: &[Option<&Replica>]) -> bool {
    let copies = || copies.iter().flatten();
    let mut items = copies().filter(|copy| copy.value.is_some());
    items.any(|item| copies().any(|other| other != item && other.version >= item.version))
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match &self.value {
            Some(value) => write!(f, "{}: {:.40}", self.version, String::from_utf8_lossy(value)),
            None => write!(f, "{}: tombstone", self.version),
        }
    }
}

#[test]
fn a_copy_is_old_only_beside_a_newer_item_or_tombstone() {
    let item = |version| Replica { version, value: Some(Vec::new()) };
    let tombstone = |version| Replica { version, value: None };
    assert!(has_old_copy(&[Some(&item(1)), None, Some(&item(2))]));
    assert!(has_old_copy(&[Some(&item(1)), Some(&tombstone(2))]));
    assert!(!has_old_copy(&[Some(&item(2)), None, Some(&item(2))]));
    assert!(!has_old_copy(&[Some(&item(2)), Some(&tombstone(1))]));
}
