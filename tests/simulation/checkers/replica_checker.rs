//! Compares the copies of all owners.

use crate::harness::world::{Up, World, id};
use ringcached_ring::NodeId;
use ringcached_store::WalkPosition;
use std::collections::{BTreeMap, BTreeSet};

/// Version and value of each key on one node.
type Items = BTreeMap<Vec<u8>, (u64, Vec<u8>)>;

impl World {
    /// Describes each key and each slot digest that differs between owners.
    pub(crate) fn replica_differences(&self) -> Vec<String> {
        let up: BTreeMap<NodeId, (usize, &Up)> = (0..self.regular_nodes)
            .filter_map(|number| Some((id(number), (number, self.nodes[number].up.as_ref()?))))
            .collect();
        let items: BTreeMap<NodeId, Items> =
            up.iter().map(|(&node, &(number, up))| (node, self.items(number, up))).collect();
        let Some((_, any)) = up.values().next() else { return Vec::new() };
        let mut reader = any.shared.view.reader();
        let view = reader.view();
        let keys: BTreeSet<&Vec<u8>> = items.values().flat_map(BTreeMap::keys).collect();
        let mut differences = Vec::new();
        for key in keys {
            let hash = view.hash(key);
            let owners = view.read_owners(hash).iter().map(|owner| view.node(owner));
            let replicas: Vec<_> =
                owners.filter_map(|node| Some((up.get(&node)?.0, items[&node].get(key)))).collect();
            if replicas.windows(2).any(|pair| pair[0].1 != pair[1].1) {
                let key = String::from_utf8_lossy(key);
                differences.push(format!("copies of {key} differ: {replicas:?}"));
            }
        }
        // Flushed items count in the digests until each node has removed them.
        for (number, up) in up.values() {
            while !up.shared.store.crawl(self.now_at(*number), 1000).finished {}
        }
        for (slot, owners) in view.read_table().slots().enumerate() {
            let owners = owners.iter().map(|owner| view.node(owner));
            let digests: Vec<_> = owners
                .filter_map(|node| Some((up.get(&node)?.0, up[&node].1.shared.store.digest(slot))))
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
        let mut from = Some(WalkPosition::default());
        while let Some(position) = from {
            from = up.shared.store.walk(position, now, |key, found| {
                let mut value = Vec::new();
                found.append_value(&mut value);
                items.insert(key.bytes().to_vec(), (found.meta().version.0, value));
            });
        }
        items
    }
}
