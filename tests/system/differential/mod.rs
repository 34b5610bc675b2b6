//! Sends random commands, valid and invalid, to memcached and to a node. The replies must be equal,
//! except for a list of known differences.
//!
//! `DIFFERENTIAL_SEEDS=from..to` selects other sequences.

mod binary;
mod compare;
mod connection;
mod counts;
mod differences;
mod meta;
mod normalize;
mod random;
mod step;
mod text;

use crate::memcached::Memcached;
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::proxy::Proxy;
use compare::{Comparison, Keys};
use differences::DIFFERENCES;
use std::net::SocketAddr;
use std::ops::Range;

fn seeds() -> Range<u64> {
    let Ok(text) = std::env::var("DIFFERENTIAL_SEEDS") else { return 0..400 };
    let (from, to) = text.split_once("..").expect("from..to");
    from.parse().unwrap()..to.parse().unwrap()
}

fn some_seeds() -> Range<u64> {
    let seeds = seeds();
    seeds.start..seeds.start + (seeds.end - seeds.start).div_ceil(4)
}

#[test]
fn replies_match_memcached() {
    let node = Node::builder().standalone().threads(1).start();
    assert_matches_memcached(Keys::Here, node.address(), &[], seeds());
    node.stop();
}

/// Here other nodes own nearly all keys. Some of the sequences are enough: the replies come from
/// code that the test above covers.
#[test]
fn forwarded_replies_match_memcached() {
    let cluster = Cluster::builder().nodes(2).memory_mb(8).start_with_non_owner();
    assert_matches_memcached(Keys::Remote, cluster[2].address(), &[], some_seeds());
}

/// A proxy parses the requests and writes the replies itself, so it gets all sequences.
#[test]
fn replies_through_a_proxy_match_memcached() {
    let cluster = Cluster::builder().nodes(3).start();
    let proxy = Proxy::of(&cluster);
    assert_matches_memcached(Keys::Remote, proxy.address(), &[], seeds());
}

const ALL_ON_FLASH: &str = "-o ext_item_size=1,ext_item_age=0,ext_recache_rate=0";

#[test]
fn replies_from_flash_match_memcached() {
    let cluster = Cluster::builder().nodes(1).flash_mb(1024).flags(ALL_ON_FLASH).start();
    assert_matches_memcached(Keys::Here, cluster[0].address(), &cluster, some_seeds());
}

#[test]
fn replies_from_flash_through_a_proxy_match_memcached() {
    let cluster = Cluster::builder().nodes(3).flash_mb(512).flags(ALL_ON_FLASH).start();
    let proxy = Proxy::of(&cluster);
    assert_matches_memcached(Keys::Remote, proxy.address(), &cluster, some_seeds());
}

fn assert_matches_memcached(
    keys: Keys,
    server: SocketAddr,
    flash_nodes: &[Node],
    seeds: Range<u64>,
) {
    let memcached = Memcached::start();
    let mut comparison = Comparison::new(memcached.address, server, keys);
    comparison.crawl_on(flash_nodes);
    let failures: Vec<String> = seeds.filter_map(|seed| comparison.seed(seed).err()).collect();
    println!("keys {keys:?}: {} requests beside {}", comparison.steps, memcached.version);
    if !flash_nodes.is_empty() {
        let reads: usize = flash_nodes.iter().map(|node| node.count("stats", "get_extstore")).sum();
        println!("{reads} reads from flash");
        assert!(reads > comparison.steps / 20);
    }
    for (difference, occurrences) in DIFFERENCES.iter().zip(&comparison.occurrences) {
        println!("{occurrences:6} {}", difference.why);
    }
    assert!(
        failures.is_empty(),
        "{} differ\n{}",
        failures.len(),
        failures[..failures.len().min(500)].join("\n")
    );
}
