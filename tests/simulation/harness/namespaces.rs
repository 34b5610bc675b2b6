//! Namespaces of every kind, and an operator who keeps changing them.

use crate::harness::conditions::Conditions;
use crate::harness::run::{Plan, wait_until};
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
pub(crate) fn options_for(plan: &Plan) -> NamespaceList {
    if plan.conditions != Conditions::Namespaces {
        return plan.namespaces.parse().unwrap();
    }
    let definitions = PREFIXES
        .iter()
        .zip(POLICIES)
        .map(|(prefix, policy)| format!("{prefix},prefix={prefix},{policy}"));
    format!("default,copies=hot {}", definitions.collect::<Vec<_>>().join(" ")).parse().unwrap()
}

impl World {
    /// An operator changes some namespaces in all config files.
    pub(crate) fn configure_namespaces(&mut self, definitions: &str) {
        self.trace(&format!("the configuration gets {definitions}"));
        self.options.namespaces.set_all(definitions).unwrap();
        self.reload_all();
    }

    /// Changes some namespaces, and waits until they are in force.
    pub(crate) fn set_namespaces(&mut self, definitions: &str) {
        self.configure_namespaces(definitions);
        wait_until(self, "the namespaces", Self::has_wanted_namespaces);
    }

    /// Sometimes configures another policy, even in the middle of a fault.
    pub(crate) fn step_namespaces(&mut self) {
        if self.random.below(CHANGE_EVERY_MS) != 0 {
            return;
        }
        let definition = match PREFIXES.get(self.random.below(PREFIXES.len() + 2)) {
            Some(name) => {
                let policy = POLICIES[self.random.below(POLICIES.len())];
                format!("{name},min=none,max=none,max-ttl=none,when-full=evict,copies=all,{policy}")
            }
            None => format!("default,copies={}", ["1", "hot", "all"][self.random.below(3)]),
        };
        self.configure_namespaces(&definition);
    }

    /// Whether all nodes that are up follow the namespaces in the config files.
    pub(crate) fn has_wanted_namespaces(&self) -> bool {
        let mut up = self.nodes[..self.regular_nodes].iter().filter_map(|node| node.up.as_ref());
        up.all(|up| {
            up.node.control.configuration.options_in_force().namespaces == self.options.namespaces
        })
    }
}
