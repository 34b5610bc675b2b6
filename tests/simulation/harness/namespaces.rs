//! Namespaces of every kind, and an operator who keeps changing them.

use crate::harness::conditions::Conditions;
use crate::harness::world::World;
use ringcached_namespace::NamespaceList;

/// The prefixes of the keys that are checked. They split some families of keys, and leave others in the
/// default namespace together with the filler.
const PREFIXES: [&str; 8] =
    ["key-1", "key-2", "key-3", "cold-1", "cold-2", "count-", "tail-", "rare-"];

/// The maximum of a namespace that refuses is never reached, because the checkers allow no errors without
/// a fault.
const POLICIES: [&str; 8] = [
    "copies=1",
    "copies=hot",
    "max=4k",
    "copies=1,min=5%",
    "copies=hot,max=6k",
    "max=8%,when-full=refuse",
    "min=5%",
    "max-ttl=2",
];

const CHANGE_EVERY_MS: usize = 700;

/// The options of all nodes.
pub(crate) fn options_for(conditions: Conditions) -> NamespaceList {
    if conditions != Conditions::Namespaces {
        return NamespaceList::default();
    }
    let definitions =
        PREFIXES.iter().zip(POLICIES).map(|(it, policy)| format!("{it},prefix={it},{policy}"));
    format!("default,copies=hot {}", definitions.collect::<Vec<_>>().join(" ")).parse().unwrap()
}

impl World {
    pub(crate) fn set_namespaces(&self, node: usize, definitions: &str) {
        self.trace(&format!("node-{node} is asked for {definitions}"));
        let shared = &self.nodes[node].up.as_ref().unwrap().shared;
        shared.change_namespaces(|list| list.set_all(definitions)).unwrap();
    }

    /// Sometimes asks any node, even one that is cut off, for another policy.
    pub(crate) fn step_namespaces(&mut self) {
        let node = self.random.below(self.regular_nodes);
        if self.random.below(CHANGE_EVERY_MS) != 0 || !self.is_up(node) {
            return;
        }
        let definition = match PREFIXES.get(self.random.below(PREFIXES.len() + 2)) {
            Some(it) => {
                let policy = POLICIES[self.random.below(POLICIES.len())];
                format!("{it},min=none,max=none,max-ttl=none,when-full=evict,copies=all,{policy}")
            }
            None => format!("default,copies={}", ["1", "hot", "all"][self.random.below(3)]),
        };
        self.set_namespaces(node, &definition);
    }

    /// The namespaces, if all nodes that are up follow the same ones.
    pub(crate) fn agreed_namespaces(&self) -> Option<String> {
        let up = self.nodes[..self.regular_nodes].iter().filter_map(|node| node.up.as_ref());
        let mut lists = up.map(|up| up.shared.namespace_list());
        let first = lists.next()?;
        lists.all(|list| list == first).then(|| first.to_string())
    }
}
