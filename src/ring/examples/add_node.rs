//! Adds a node to a ring of ten, and counts how many keys get another primary.
//!
//! `cargo run --example add_node`

use ringcached_ring::{Layout, Node, NodeId, Ring, RingError};

const KEYS: u32 = 100_000;

fn main() -> Result<(), RingError> {
    let nodes: Vec<Node> =
        (0..11).map(|number| Node::new(NodeId::from_name(&format!("cache-{number}")))).collect();
    let before = Ring::new(&Layout::default(), &nodes[..10])?;
    let after = Ring::new(&Layout::default(), &nodes)?;

    let primary = |ring: &Ring, key: &str| ring.node(ring.owners_of(key.as_bytes()).primary()).id;
    let keys = (0..KEYS).map(|number| format!("user:{number}"));
    let moved = keys.filter(|key| primary(&before, key) != primary(&after, key)).count();

    let percent = 100.0 * moved as f64 / f64::from(KEYS);
    println!(
        "{percent:.1} % of the keys moved; the new node's fair share is {:.1} %",
        100.0 / 11.0
    );
    Ok(())
}
