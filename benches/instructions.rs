//! Runs a given number of lookups or requests and nothing else, for `instructions.sh` to count.
//!
//! The environment variables `CASE` and `LOOKUPS` choose the work. The preparation does not depend
//! on `LOOKUPS`, so two runs differ only by their lookups. Without the variables, as under `cargo
//! bench`, the program does nothing.

use ringcached_bench::{Distribution, Keys};
use ringcached_cluster::ClusterView;
use ringcached_net::{ConnectionHandler, Next, Output};
use ringcached_node::Settings;
use ringcached_node::testing::{Session, Shared, SharedView};
use ringcached_protocol::item::Timestamp;
use ringcached_random::Random;
use ringcached_ring::{Batch, Layout, Node, NodeId, Ring};
use ringcached_store::{Store, StoreConfig};
use std::hint::black_box;
use std::sync::Arc;
use std::{env, process};

/// Maximum value of `LOOKUPS`.
const LOOKUPS_MAX: usize = 100_000;

/// Number of keys of one multiget.
const BATCH: usize = 100;

/// Number of namespaces in the cases that end in `_ns`. Every key is in one of them.
const NAMESPACES: usize = 50;

type WriteRequest = fn(&[u8]) -> Vec<u8>;

fn main() {
    let (Ok(case), Ok(lookups)) = (env::var("CASE"), env::var("LOOKUPS")) else { return };
    let lookups: usize =
        lookups.parse().unwrap_or_else(|_| exit_with_error("not a number", &lookups));
    if lookups > LOOKUPS_MAX {
        exit_with_error("too many lookups", &lookups.to_string());
    }
    let drawn = Keys::draw(Distribution::Uniform, LOOKUPS_MAX, 1);
    let keys: Vec<&[u8]> = drawn.iter().collect();
    look_up(&case, &ring(), &keys[..lookups]);
}

fn exit_with_error(why: &str, what: &str) -> ! {
    eprintln!("{why}: {what}");
    process::exit(2)
}

fn ring() -> Ring {
    let nodes: Vec<Node> = (0..100).map(|id| Node::new(NodeId(id))).collect();
    let layout = Layout { seed: 7, copies: 3, ..Layout::default() };
    Ring::new(&layout, &nodes).expect("within the limits")
}

fn look_up(case: &str, ring: &Ring, keys: &[&[u8]]) {
    match case {
        "hash_only" => each(keys, |key| ring.hash(key)),
        "primary" => each(keys, |key| ring.owners_of(key).primary()),
        "owners3" => each(keys, |key| ring.owners_of(key).iter().map(u32::from).sum::<u32>()),
        "view" => {
            let mut reader = SharedView::new(ClusterView::settled(ring)).reader();
            each(keys, |key| {
                let view = reader.view();
                view.read_owners(view.hash(key)).primary()
            });
        }
        "batch100" => batches(keys, ring),
        _ => match case.strip_suffix("_ns") {
            Some(case) => serve(case, keys.len(), NAMESPACES),
            None => serve(case, keys.len(), 0),
        },
    }
}

fn serve(case: &str, count: usize, namespaces: usize) {
    let (depth, write): (usize, WriteRequest) = match case {
        "get1" => (1, |key| [b"get ", key, b"\r\n"].concat()),
        "get16" => (16, |key| [b"get ", key, b"\r\n"].concat()),
        "mg16" => (16, |key| [b"mg ", key, b" v\r\n"].concat()),
        "set16" => (16, set),
        "get100" => (BATCH, |keys| [b"get", keys, b"\r\n"].concat()),
        "evict16" => return requests_when_full(single_node(namespaces), count, write_new_key),
        "churn16" => return requests_when_full(single_node(namespaces), count, use_skewed_key),
        _ => exit_with_error("no such case", case),
    };
    requests(single_node(namespaces), count, depth, write);
}

/// Looks up the keys one by one. A separate function keeps the loop of one case independent of the
/// registers of another.
#[inline(never)]
fn each<R>(keys: &[&[u8]], mut look_up: impl FnMut(&[u8]) -> R) {
    // After `black_box` the compiler must assume that the captured state can change, so every
    // lookup reads it from memory, as a server does for every request.
    let look_up = black_box(&mut look_up);
    for key in keys {
        black_box(look_up(black_box(*key)));
    }
}

fn set(key: &[u8]) -> Vec<u8> {
    [b"set ", key, b" 0 0 100\r\n", &[b'x'; 100][..], b"\r\n"].concat()
}

/// Number of items. They fit into a near cache, because this benchmark counts instructions, not
/// cache misses.
const ITEMS: usize = 1000;

/// Answers requests in batches of `depth` and discards the answers. A depth of [`BATCH`] means multigets.
/// All requests are written beforehand.
fn requests(node: Shared, count: usize, depth: usize, write: WriteRequest) {
    let names: Vec<Vec<u8>> = (0..ITEMS).map(|item| name(item).into_bytes()).collect();
    let mut session = Session::new(&Arc::new(node), 0);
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
    for text in texts.iter().cycle().take(count / depth) {
        answer(&mut session, black_box(text), &mut out);
    }
}

/// Answers requests in batches of 16, after enough others to fill the memory more than once.
fn requests_when_full(node: Shared, count: usize, write: fn(&mut Random) -> Vec<u8>) {
    const DEPTH: usize = 16;
    const WARM_UP: usize = 150_000;
    let mut random = Random::new(1);
    let batch = |_| [(); DEPTH].map(|()| write(&mut random)).concat();
    let texts: Vec<Vec<u8>> = (0..(WARM_UP + LOOKUPS_MAX) / DEPTH).map(batch).collect();
    let mut session = Session::new(&Arc::new(node), 0);
    let mut out = Output::default();
    for text in &texts[..(WARM_UP + count) / DEPTH] {
        answer(&mut session, black_box(text), &mut out);
    }
}

fn write_new_key(random: &mut Random) -> Vec<u8> {
    set_any_size(&name(random.word() as u32 as usize), random)
}

/// Reads or overwrites a key. That leaves records to be promoted and compacted, as well as evicted.
fn use_skewed_key(random: &mut Random) -> Vec<u8> {
    let keys = 1 << (10 + random.word() % 11);
    let key = name((random.word() % keys) as usize);
    if random.word().is_multiple_of(3) {
        format!("get {key}\r\n").into_bytes()
    } else {
        set_any_size(&key, random)
    }
}

fn set_any_size(key: &str, random: &mut Random) -> Vec<u8> {
    static VALUE: [u8; 2000] = [b'x'; 2000];
    let len = 100 + random.word() as usize % 1900;
    [format!("set {key} 0 600 {len}\r\n").as_bytes(), &VALUE[..len], b"\r\n"].concat()
}

#[inline(never)]
fn answer(session: &mut Session, text: &[u8], out: &mut Output) {
    let progress = session.answer(text, out);
    assert!(progress.used == text.len() && progress.next == Next::Read);
    black_box(&*out);
    out.clear();
}

fn name(item: usize) -> String {
    format!("{}{item:04}", prefix(item % NAMESPACES))
}

fn prefix(namespace: usize) -> String {
    format!("app-{namespace:02}:item:")
}

/// A single node with a fixed clock, whose namespaces have every limit.
fn single_node(namespaces: usize) -> Shared {
    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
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
    };
    let view = SharedView::new(ClusterView::settled(&ring));
    let mut settings = Settings::default();
    for number in 0..namespaces {
        let definition = format!("n{number},prefix={},min=1%,max=5%,max-ttl=1h", prefix(number));
        settings.namespaces.set(&definition).expect("within the limits");
    }
    let store = Store::new(&config, NOW);
    store.set_namespaces(&settings.namespaces.clone().into());
    Shared::new(store, view, settings, Box::new(|| NOW))
}

#[inline(never)]
fn batches(keys: &[&[u8]], ring: &Ring) {
    let mut batch = Batch::default();
    for keys in keys.chunks(BATCH) {
        black_box(batch.look_up(black_box(ring.table()), black_box(keys)));
    }
}
