//! Sends random commands, valid and invalid, to memcached and to a node. The replies must be equal,
//! except for a list of known differences.
//!
//! `DIFFERENTIAL_SEEDS=from..to` selects other sequences.

mod binary;
mod counts;
mod differences;
mod hunt;
mod link;
mod meta;
mod normal;
mod random;
mod step;
mod text;

use crate::support::servers::{Memcached, Node};
use differences::DIFFERENCES;
use hunt::{Hunt, Keys};
use std::net::SocketAddr;
use std::ops::Range;

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("DIFFERENTIAL_SEEDS") else { return 0..400 };
    let (from, to) = text.split_once("..").expect("from..to");
    from.parse().unwrap()..to.parse().unwrap()
}

#[test]
fn answers_are_memcacheds() {
    let node = Node::start();
    are_memcacheds(Keys::Here, node.address(), seeds());
}

/// Here other nodes own nearly all keys. Some of the sequences are enough: the replies come from
/// code that the test above covers.
#[test]
fn answers_through_another_node_are_memcacheds() {
    let nodes = crate::support::cluster::start_with_non_owner("differential", "-m 8");
    let seeds = seeds();
    let some = seeds.start..seeds.start + (seeds.end - seeds.start).div_ceil(4);
    are_memcacheds(Keys::Remote, nodes[2].address(), some);
}

fn are_memcacheds(keys: Keys, server: SocketAddr, seeds: Range<u64>) {
    let Some(memcached) = Memcached::start() else {
        return println!("skipped: memcached is not installed");
    };
    let mut hunt = Hunt::new(memcached.address, server, keys);
    let failures: Vec<String> = seeds.filter_map(|seed| hunt.seed(seed).err()).collect();
    println!("keys {keys:?}: {} requests beside {}", hunt.steps, memcached.version);
    for (difference, met) in DIFFERENCES.iter().zip(&hunt.met) {
        println!("{met:6} {}", difference.why);
    }
    assert!(
        failures.is_empty(),
        "{} differ\n{}",
        failures.len(),
        failures[..failures.len().min(500)].join("\n")
    );
}
