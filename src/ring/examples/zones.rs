//! Keeps three copies of each key in three different zones, on nodes of different sizes.
//!
//! `cargo run --example zones`

use ringcached_ring::{Layout, Node, NodeId, Ring, RingError, ZoneId};
use std::collections::BTreeMap;

fn main() -> Result<(), RingError> {
    let mut names = BTreeMap::new();
    let mut nodes = Vec::new();
    for zone in ["east", "west", "north"] {
        for (size, weight) in [("small", 1), ("large", 4)] {
            let name = format!("{zone}-{size}");
            let id = NodeId::from_name(&name);
            nodes.push(Node { id, zone: ZoneId::from_name(zone), weight });
            names.insert(id, name);
        }
    }
    let ring = Ring::new(&Layout { copies: 3, ..Layout::default() }, &nodes)?;

    for key in ["user:1", "user:2", "user:3"] {
        let owners = ring.owners_of(key.as_bytes());
        let owners: Vec<&str> = owners.iter().map(|owner| &*names[&ring.node(owner).id]).collect();
        println!("{key} is on {}", owners.join(", "));
    }
    Ok(())
}
