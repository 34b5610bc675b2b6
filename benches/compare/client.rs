//! Reads per second of CPU, of client and servers together: with the client that knows the ring, and
//! with plain connections to any node. Three nodes run on this machine.
//!
//! It also compares reads in the memory of a node in this process with reads through a connection.
//!
//! `cargo bench --bench client` prints the median and the range of the rounds.

#[path = "../../tests/support"]
#[allow(dead_code, reason = "the tests use the rest of the launcher")]
mod support {
    pub(crate) mod cluster;
    pub(crate) mod connection;
    pub(crate) mod folder;
    pub(crate) mod node;
    pub(crate) mod program;
    pub(crate) mod reservation;
    pub(crate) mod wait;
}

use rand::{RngExt, SeedableRng};
use rand_xoshiro::SplitMix64;
use ringcached::LocalNode;
use ringcached_client::{Client, ClientError};
use rustix::time::{ClockId, clock_gettime};
use std::error::Error;
use std::net::SocketAddr;
use std::ops::Range;
use std::process;
use std::time::{Duration, Instant};
use std::{env, fs};
use support::cluster::Cluster;
use support::node::Node;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

type Failed = Box<dyn Error + Send + Sync>;

const KEYS: usize = 100_000;
const VALUE: [u8; 100] = [b'v'; 100];
const TASKS: usize = 64;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_millis(1500);

/// A reply with the value above: `VA 100`, the value and two line ends.
const REPLY_BYTES: usize = 6 + 2 + VALUE.len() + 2;

fn start_cluster() -> Cluster {
    Cluster::builder().nodes(3).threads(1).memory_mb(256).flags("--admin-listen off").start()
}

/// The CPU time of all nodes and of this process.
fn cpu_time(cluster: &Cluster) -> Duration {
    let node_cpu = |node: &Node| {
        let stat = fs::read_to_string(format!("/proc/{}/stat", node.pid())).unwrap_or_default();
        let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
        let ticks: u64 =
            fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        Duration::from_millis(10 * ticks)
    };
    let own = clock_gettime(ClockId::ProcessCPUTime);
    let own = Duration::new(own.tv_sec as u64, own.tv_nsec as u32);
    cluster.iter().map(node_cpu).sum::<Duration>() + own
}

fn key(random: &mut SplitMix64) -> String {
    format!("key-{:08}", random.random_range(0..KEYS))
}

/// Reads `batch` keys at a time with the client.
async fn read_ring_aware(
    cache: Client,
    batch: usize,
    seed: u64,
    until: Instant,
) -> Result<u64, Failed> {
    let mut random = SplitMix64::seed_from_u64(seed);
    let mut reads = 0;
    while Instant::now() < until {
        match batch {
            1 => drop(cache.get(key(&mut random)).await?.ok_or("a miss")?),
            _ => {
                let keys: Vec<String> = (0..batch).map(|_| key(&mut random)).collect();
                cache.get_many(keys).await?;
            }
        }
        reads += batch as u64;
    }
    Ok(reads)
}

/// Reads `batch` keys at a time from one node, whichever node owns them.
async fn read_from_any(
    node: SocketAddr,
    batch: usize,
    seed: u64,
    until: Instant,
) -> Result<u64, Failed> {
    let mut stream = TcpStream::connect(node).await?;
    stream.set_nodelay(true)?;
    let mut random = SplitMix64::seed_from_u64(seed);
    let mut reads = 0;
    let mut replies = vec![0; batch * REPLY_BYTES];
    while Instant::now() < until {
        let keys = (0..batch).map(|_| key(&mut random));
        let request = keys.fold(String::new(), |all, key| all + "mg " + &key + " v\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.read_exact(&mut replies).await?;
        reads += batch as u64;
    }
    Ok(reads)
}

/// Reads per second of CPU.
async fn measure(cluster: &Cluster, cache: Option<&Client>, batch: usize) -> Result<f64, Failed> {
    let until = Instant::now() + ROUND;
    let before = cpu_time(cluster);
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let seed = task as u64;
        match cache {
            Some(cache) => tasks.spawn(read_ring_aware(cache.clone(), batch, seed, until)),
            None => {
                let node = cluster[task % cluster.len()].address();
                tasks.spawn(read_from_any(node, batch, seed, until))
            }
        };
    }
    let mut reads = 0;
    while let Some(done) = tasks.join_next().await {
        reads += done??;
    }
    Ok(reads as f64 / cpu_time(cluster).saturating_sub(before).as_secs_f64())
}

/// Writes the keys with these numbers.
async fn fill(cache: &Client, numbers: Range<usize>) -> Result<(), Failed> {
    for first in numbers.clone().step_by(1000) {
        let mut writes = JoinSet::new();
        for number in first..numbers.end.min(first + 1000) {
            let cache = cache.clone();
            writes.spawn(async move { cache.set(format!("key-{number:08}"), VALUE, None).await });
        }
        writes.join_all().await.into_iter().collect::<Result<Vec<_>, ClientError>>()?;
    }
    Ok(())
}

async fn compare() -> Result<(), Failed> {
    let cluster = start_cluster();
    let cache = Client::connect([cluster[0].address().to_string()]).await?;
    fill(&cache, 0..KEYS).await?;
    for (name, batch) in [("one key at a time", 1), ("16 keys at a time", 16)] {
        let mut ratios = Vec::new();
        let mut ours = 0.0;
        let mut plain = 0.0;
        for _ in 0..ROUNDS {
            ours = measure(&cluster, Some(&cache), batch).await?;
            plain = measure(&cluster, None, batch).await?;
            ratios.push(ours / plain);
        }
        ratios.sort_by(f64::total_cmp);
        println!(
            "{name}: {:.2} ({:.2} to {:.2}) times the reads per CPU second; last {ours:.0} and {plain:.0}",
            ratios[ROUNDS / 2],
            ratios[0],
            ratios[ROUNDS - 1]
        );
    }
    Ok(())
}

/// The mean time of sequential reads, in nanoseconds.
async fn time_reads(cache: &Client, reads: u32) -> Result<f64, Failed> {
    let mut random = SplitMix64::seed_from_u64(1);
    let began = Instant::now();
    for _ in 0..reads {
        cache.get(key(&mut random)).await?.ok_or("a miss")?;
    }
    Ok(began.elapsed().as_nanos() as f64 / f64::from(reads))
}

async fn compare_local_node() -> Result<(), Failed> {
    let node = LocalNode::builder().start().await?;
    for number in 0..KEYS {
        node.set(format!("key-{number:08}"), VALUE, None).await?;
    }
    let client = Client::connect([node.address().to_string()]).await?;
    let mut in_process = Vec::new();
    let mut over_tcp = Vec::new();
    for _ in 0..ROUNDS {
        in_process.push(time_reads(&node, 1_000_000).await?);
        over_tcp.push(time_reads(&client, 20_000).await?);
    }
    for (name, mut times) in [("direct access", in_process), ("a connection", over_tcp)] {
        times.sort_by(f64::total_cmp);
        println!(
            "a node in this process, by {name}: {:.0} ns ({:.0} to {:.0}) for each read",
            times[ROUNDS / 2],
            times[0],
            times[ROUNDS - 1]
        );
    }
    Ok(node.stop().await?)
}

fn main() {
    // `cargo test` runs it too, only to see that it starts.
    if env::args().any(|argument| argument == "--test") {
        return;
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let done = runtime.map_err(Failed::from).and_then(|runtime| {
        runtime.block_on(async {
            compare_local_node().await?;
            compare().await
        })
    });
    if let Err(why) = done {
        eprintln!("error: {why}");
        process::exit(1);
    }
}
