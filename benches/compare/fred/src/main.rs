//! Reads per second of CPU, of client and servers together: the client of `ringcached` with three nodes,
//! and `fred` with a Redis Cluster of three. Both share one connection to each server among 64 tasks.
//!
//! ```sh
//! cargo build --release
//! TESTED_RINGCACHED=target/release/ringcached cargo run --release --manifest-path benches/compare/fred/Cargo.toml
//! ```

#[path = "../../../../tests/support"]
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

use bytes::Bytes;
use fred::prelude::{Builder, ClientLike, Config, KeysInterface, ServerConfig};
use futures_util::future::try_join_all;
use rand::{RngExt, SeedableRng};
use rand_xoshiro::SplitMix64;
use ringcached_client::Client;
use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::Path;
use std::process::{self, Child, Command, Stdio};
use std::time::{Duration, Instant};
use support::cluster::Cluster;
use support::folder::Folder;
use support::node::Node;
use support::reservation::Ports;
use tokio::task::JoinSet;
use tokio::time::sleep;

type Failed = Box<dyn Error + Send + Sync>;

const KEYS: u64 = 100_000;
const VALUE: &[u8] = &[b'v'; 100];
const TASKS: u64 = 64;
const ROUNDS: usize = 5;
const ROUND: Duration = Duration::from_millis(1500);
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// Server processes, which are killed on drop.
#[derive(Default)]
struct Servers(Vec<Child>);

impl Drop for Servers {
    fn drop(&mut self) {
        for child in &mut self.0 {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// A client of one of the two kinds.
#[derive(Clone)]
enum Reader {
    Ringcached(Client),
    Fred(fred::clients::Client),
}

impl Reader {
    async fn write(&self, key: String) -> Result<(), Failed> {
        match self {
            Self::Ringcached(client) => client.set(key, VALUE, None).await?,
            Self::Fred(client) => client.set(key, VALUE, None, None, false).await?,
        }
        Ok(())
    }

    /// Reads some keys at once.
    async fn read(&self, mut keys: Vec<String>) -> Result<usize, Failed> {
        Ok(match (self, keys.len()) {
            (Self::Ringcached(client), 1) => client.get(keys.remove(0)).await?.iter().count(),
            (Self::Ringcached(client), _) => client.get_many(keys).await?.len(),
            // `MGET` only takes keys of one slot.
            (Self::Fred(client), _) => {
                let reads = keys.into_iter().map(|key| client.get::<Option<Bytes>, _>(key));
                try_join_all(reads).await?.iter().flatten().count()
            }
        })
    }
}

async fn start_redis(folder: &Path, ports: &Ports) -> Result<(Servers, Reader), Failed> {
    let mut servers = Servers::default();
    let ports: Vec<u16> = (0..6).map(|number| ports.nth(number)).collect();
    for (port, bus) in ports.iter().zip(&ports[3..]) {
        let options = format!(
            "--bind 127.0.0.1 --port {port} --cluster-port {bus} --cluster-enabled yes --appendonly no \
             --cluster-config-file nodes-{port}.conf --save"
        );
        let mut command = Command::new("redis-server");
        command.args(options.split_whitespace()).arg("").current_dir(folder);
        servers.0.push(command.stdout(Stdio::null()).spawn()?);
    }
    let addresses: Vec<_> = ports[..3].iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let until = Instant::now() + START_TIMEOUT;
    loop {
        let mut create = Command::new("redis-cli");
        create.args(["--cluster", "create"]).args(&addresses).arg("--cluster-yes");
        if create.stdout(Stdio::null()).stderr(Stdio::null()).status()?.success() {
            break;
        }
        if Instant::now() > until {
            return Err("Redis did not form a cluster".into());
        }
        sleep(Duration::from_millis(200)).await;
    }
    let server = ServerConfig::new_clustered(vec![("127.0.0.1", ports[0])]);
    loop {
        let config = Config { server: server.clone(), ..Config::default() };
        let client = Builder::from_config(config).build()?;
        match client.init().await {
            Ok(_) => return Ok((servers, Reader::Fred(client))),
            // The servers may not have heard of each other yet.
            Err(_) if Instant::now() < until => sleep(Duration::from_millis(200)).await,
            Err(why) => return Err(why.into()),
        }
    }
}

/// The CPU time of a process. Zero stands for this one.
fn cpu(pid: u32) -> Result<Duration, Failed> {
    let pid = if pid == 0 { process::id() } else { pid };
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    let fields = stat.rsplit(") ").next().unwrap_or_default().split(' ');
    let ticks = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok());
    Ok(Duration::from_millis(10 * ticks.sum::<u64>()))
}

/// Reads per second of CPU, reading `batch` keys at a time.
async fn measure(servers: &[u32], reader: &Reader, batch: u64) -> Result<f64, Failed> {
    let total = || -> Result<Duration, Failed> {
        servers.iter().copied().chain([0]).map(cpu).sum::<Result<_, _>>()
    };
    let before = total()?;
    let until = Instant::now() + ROUND;
    let mut tasks = JoinSet::new();
    for task in 0..TASKS {
        let reader = reader.clone();
        tasks.spawn(async move {
            let mut random = SplitMix64::seed_from_u64(task);
            let mut reads = 0;
            while Instant::now() < until {
                let keys = (0..batch).map(|_| format!("key-{:08}", random.random_range(0..KEYS)));
                let keys: BTreeSet<_> = keys.collect();
                let count = keys.len();
                if reader.read(keys.into_iter().collect()).await? != count {
                    return Err("a miss".into());
                }
                reads += count;
            }
            Ok::<_, Failed>(reads)
        });
    }
    let mut reads = 0;
    while let Some(done) = tasks.join_next().await {
        reads += done??;
    }
    Ok(reads as f64 / (total()? - before).as_secs_f64())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Failed> {
    let cluster = Cluster::builder().nodes(3).threads(1).flags("--admin-listen off").start();
    let nodes: Vec<u32> = cluster.iter().map(Node::pid).collect();
    let ours = Reader::Ringcached(Client::connect([cluster[0].address().to_string()]).await?);
    let folder = Folder::new();
    let ports = Ports::reserve();
    let (servers, theirs) = start_redis(folder.path(), &ports).await?;
    let redis: Vec<u32> = servers.0.iter().map(Child::id).collect();
    for first in (0..KEYS).step_by(1000) {
        for reader in [&ours, &theirs] {
            try_join_all(
                (first..first + 1000).map(|number| reader.write(format!("key-{number:08}"))),
            )
            .await?;
        }
    }
    for batch in [1, 16] {
        let mut ratios = Vec::new();
        for _ in 0..ROUNDS {
            let one = measure(&nodes, &ours, batch).await?;
            let other = measure(&redis, &theirs, batch).await?;
            ratios.push(one / other);
        }
        ratios.sort_by(f64::total_cmp);
        println!(
            "{batch} keys at a time: {:.2} ({:.2} to {:.2}) times the reads per CPU second of fred with \
             Redis Cluster",
            ratios[ROUNDS / 2],
            ratios[0],
            ratios[ROUNDS - 1]
        );
    }
    Ok(())
}
