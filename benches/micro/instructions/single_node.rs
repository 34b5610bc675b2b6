//! Requests to a node that is in no cluster. The number in a case's name is the size of its batches.

use crate::callgrind::{self, counted};
use crate::workload::{PREFIXES, START, get, name, prefix, set, settings};
use rand::{Rng, SeedableRng};
use rand_xoshiro::SplitMix64;
use ringcached_cluster::ClusterView;
use ringcached_connections::{ConnectionHandler, Next, Output};
use ringcached_frontend::Session;
use ringcached_node::testing::{NodeHost, NodeParts};
use ringcached_replication::SharedView;
use ringcached_ring::{Layout, Node, NodeId, Ring};
use ringcached_store::{Store, StoreConfig};
use ringcached_telemetry::Clock;
use std::hint::black_box;

/// Number of keys of one multiget.
const BATCH: usize = 100;

pub(crate) fn run() {
    for (suffix, namespaces) in [("", 0), ("_ns", PREFIXES)] {
        let case = |name| format!("{name}{suffix}");
        let node = || single_node(namespaces);
        requests(&case("get1"), &node(), 1, get);
        requests(&case("get16"), &node(), 16, get);
        requests(&case("mg16"), &node(), 16, |key| [b"mg ", key, b" v\r\n"].concat());
        requests(&case("set16"), &node(), 16, set);
        requests(&case("get100"), &node(), BATCH, |keys| [b"get", keys, b"\r\n"].concat());
        requests_when_full(&case("evict16"), &node(), write_new_key);
        requests_when_full(&case("churn16"), &node(), use_skewed_key);
    }
}

/// Number of items. They fit into the processor's cache, because this benchmark counts instructions, not
/// cache misses.
const ITEMS: usize = 1000;

/// Answers requests in batches of `depth` and discards the answers. A depth of [`BATCH`] means multigets.
/// All requests are written beforehand.
fn requests(case: &str, node: &NodeParts, depth: usize, write: fn(&[u8]) -> Vec<u8>) {
    // The search for hot keys samples the first requests of a second more often than the rest.
    const WARM_UP: usize = 16_000;
    const REQUESTS: usize = 8000;
    let names: Vec<Vec<u8>> = (0..ITEMS).map(|item| name(item).into_bytes()).collect();
    let mut session = node.session(0);
    let mut out = Output::default();
    for name in &names {
        answer(&mut session, &set(name), &mut out);
    }
    let many: Vec<u8> = names[..BATCH].iter().flat_map(|name| [b" ", &name[..]].concat()).collect();
    let texts: Vec<Vec<u8>> = names
        .chunks_exact(depth.max(ITEMS / 50))
        .map(|names| match depth {
            BATCH => write(&many),
            _ => names[..depth].iter().flat_map(|name| write(name)).collect(),
        })
        .collect();
    let mut send = |count: usize| {
        for text in texts.iter().cycle().take(count / depth) {
            answer(&mut session, black_box(text), &mut out);
        }
    };
    send(WARM_UP);
    callgrind::case(case, REQUESTS, || counted(|| send(REQUESTS)));
}

/// Answers requests in batches of 16, after enough others to fill the memory more than once.
fn requests_when_full(case: &str, node: &NodeParts, write: fn(&mut SplitMix64) -> Vec<u8>) {
    const DEPTH: usize = 16;
    const WARM_UP: usize = 150_000;
    const REQUESTS: usize = 32_000;
    let mut random = SplitMix64::seed_from_u64(1);
    let mut batch = || [(); DEPTH].map(|()| write(&mut random)).concat();
    let mut session = node.session(0);
    let mut out = Output::default();
    for _ in 0..WARM_UP / DEPTH {
        answer(&mut session, &batch(), &mut out);
    }
    let texts: Vec<Vec<u8>> = (0..REQUESTS / DEPTH).map(|_| batch()).collect();
    let send = || {
        for text in &texts {
            answer(&mut session, black_box(text), &mut out);
        }
    };
    callgrind::case(case, REQUESTS, || counted(send));
}

fn write_new_key(random: &mut SplitMix64) -> Vec<u8> {
    set_any_size(&name(random.next_u64() as u32 as usize), random)
}

/// Reads or overwrites a key. That leaves records to be promoted and compacted, as well as evicted.
fn use_skewed_key(random: &mut SplitMix64) -> Vec<u8> {
    let keys = 1 << (10 + random.next_u64() % 11);
    let key = name((random.next_u64() % keys) as usize);
    if random.next_u64().is_multiple_of(3) {
        get(key.as_bytes())
    } else {
        set_any_size(&key, random)
    }
}

fn set_any_size(key: &str, random: &mut SplitMix64) -> Vec<u8> {
    static VALUE: [u8; 2000] = [b'x'; 2000];
    let len = 100 + random.next_u64() as usize % 1900;
    [format!("set {key} 0 600 {len}\r\n").as_bytes(), &VALUE[..len], b"\r\n"].concat()
}

#[inline(never)]
fn answer(session: &mut Session, text: &[u8], out: &mut Output) {
    let progress = session.answer(text, out);
    assert!(progress.used == text.len() && progress.next == Next::Read);
    black_box(&*out);
    out.clear();
}

/// A single node with a fixed clock, whose namespaces have every limit.
fn single_node(namespaces: usize) -> NodeParts {
    let layout = Layout::default();
    let ring = Ring::new(&layout, &[Node::new(NodeId(1))]).expect("within the limits");
    let config = StoreConfig {
        // That makes two stripes, each as large as those of a 1 GB node.
        memory: 32 << 20,
        item_bytes_max: 4 << 20,
        seed: layout.seed,
        slot_bits: layout.slot_bits,
        node: 1,
        evicts: true,
        threads: settings().threads,
        flash: None,
    };
    let view = SharedView::new(ClusterView::settled(&ring));
    let mut settings = settings();
    for number in 0..namespaces {
        let definition = format!("n{number},prefix={},min=1%,max=5%,max-ttl=1h", prefix(number));
        settings.namespaces.set(&definition).expect("within the limits");
    }
    let store = Store::new(&config, START);
    store.set_namespaces(&settings.namespaces.clone().into());
    NodeParts::new(NodeId(1), settings, store, view, Clock::new(|| START), &NodeHost::default())
}
