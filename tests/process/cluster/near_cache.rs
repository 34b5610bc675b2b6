//! The near cache of the client: what it saves, and how old its answers may be.

use crate::support::client::run;
use crate::support::cluster::{Cluster, wait_until_all_serve, wait_until_caught_up};
use crate::support::node::Node;
use crate::support::wait::PATIENCE;
use ringcached_client::{Client, ClientError};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

/// After this time no answer is older than the last acknowledged write, whatever fails: 2.5 s without a
/// word from a node, and the time until that is noticed. The other tests may keep all cores busy.
const AGE_MAX: Duration = Duration::from_secs(5);

async fn near_cache_client(nodes: &[Node]) -> Result<Client, ClientError> {
    let addresses = nodes.iter().map(|node| node.address().to_string());
    Client::builder().nodes(addresses).timeout(PATIENCE / 4).near_cache(1 << 20).connect().await
}

/// Waits until a client reads a value.
async fn wait_for_value(cache: &Client, key: &str, value: Option<&str>) -> Result<(), ClientError> {
    let began = Instant::now();
    while cache.get(key).await?.as_deref() != value.map(str::as_bytes) {
        assert!(began.elapsed() < AGE_MAX, "{key} is not {value:?}");
        sleep(Duration::from_millis(1)).await;
    }
    Ok(())
}

#[test]
fn repeated_reads_stay_in_the_process() {
    let cluster = Cluster::builder().nodes(3).profile("local").threads(1).start();
    run(async {
        let other = Client::connect([cluster[0].address().to_string()]).await?;
        let keys: Vec<String> = (0..100).map(|number| format!("key-{number}")).collect();
        for key in &keys {
            other.set(key, "old", Duration::from_secs(1000)).await?;
        }
        let cache = near_cache_client(&cluster).await?;
        let requests = || cluster.iter().map(|node| node.count("stats", "cmd_get")).sum::<usize>();
        let until = Instant::now() + PATIENCE;
        loop {
            let before = requests();
            assert_eq!(cache.get_many(&keys).await?.len(), keys.len());
            for key in &keys {
                assert_eq!(cache.get(key).await?.as_deref(), Some(&b"old"[..]));
            }
            if requests() == before {
                break;
            }
            assert!(Instant::now() < until, "it still sends requests");
        }
        // Its own changes are seen at once, and those of others soon.
        for number in 0..300 {
            let value = number.to_string();
            cache.set(&keys[0], &value, None).await?;
            assert_eq!(cache.get(&keys[0]).await?.as_deref(), Some(value.as_bytes()));
        }
        other.set(&keys[1], "new", None).await?;
        wait_for_value(&cache, &keys[1], Some("new")).await?;
        other.delete(&keys[2]).await?;
        wait_for_value(&cache, &keys[2], None).await?;
        let fetched = async || Ok::<_, ClientError>("fetched");
        let hour = Duration::from_secs(3600);
        assert_eq!(cache.get_or_fetch(&keys[2], hour, fetched).await?, "fetched");
        assert_eq!(cache.get_or_fetch(&keys[3], hour, fetched).await?, "old");
        cache.set(&keys[4], "last", None).await?;
        wait_for_value(&cache, &keys[4], Some("last")).await?;
        cluster[1].connect().ask("flush_prefix key-5\r\n", "OK\r\n");
        wait_for_value(&cache, &keys[5], None).await?;
        cluster[1].connect().ask("flush_all\r\n", "OK\r\n");
        wait_for_value(&cache, &keys[4], None).await?;
        Ok(())
    });
}

const KEYS: usize = 20;

/// Compares what readers get with the writes that were acknowledged.
#[derive(Default)]
struct StalenessChecker {
    /// For each key, when each number was acknowledged.
    acknowledged: [Mutex<Vec<Instant>>; KEYS],
    reads: AtomicU64,
    /// The longest time for which an answer was outdated.
    oldest: Mutex<Duration>,
    is_over: AtomicBool,
}

impl StalenessChecker {
    /// Counts up all keys.
    async fn write(&self, cache: Client) -> Result<(), ClientError> {
        for number in 1.. {
            for (key, acknowledged) in self.acknowledged.iter().enumerate() {
                cache.set(format!("key-{key}"), number.to_string(), None).await?;
                acknowledged.lock().unwrap().push(Instant::now());
            }
            if self.is_over.load(Ordering::Relaxed) {
                break;
            }
            sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    async fn read(&self, cache: Client) -> Result<(), ClientError> {
        for key in (0..KEYS).cycle() {
            let began = Instant::now();
            let value = cache.get(format!("key-{key}")).await?.unwrap_or_default();
            let value = std::str::from_utf8(&value).unwrap().parse::<usize>().unwrap_or(0);
            // The next write made this one outdated.
            let outdated = self.acknowledged[key].lock().unwrap().get(value).copied();
            let age = outdated.map_or(Duration::ZERO, |at| began.saturating_duration_since(at));
            assert!(age < AGE_MAX, "key-{key}: {value} was outdated {age:?} before");
            let oldest = self.oldest().max(age);
            *self.oldest.lock().unwrap() = oldest;
            self.reads.fetch_add(1, Ordering::Relaxed);
            if key == 0 {
                if self.is_over.load(Ordering::Relaxed) {
                    break;
                }
                sleep(Duration::from_millis(1)).await;
            }
        }
        Ok(())
    }

    fn oldest(&self) -> Duration {
        *self.oldest.lock().unwrap()
    }
}

#[test]
#[ignore = "full suite"]
fn staleness_is_bounded_even_if_nodes_fail() {
    let cluster = Cluster::builder().nodes(3).profile("local").threads(1).start();
    run(async {
        let checker = Arc::new(StalenessChecker::default());
        let addresses = cluster.iter().map(|node| node.address().to_string());
        let counter = Client::builder().nodes(addresses).timeout(PATIENCE / 4).connect().await?;
        let one = near_cache_client(&cluster).await?;
        let other = near_cache_client(&cluster).await?;
        let mut tasks = JoinSet::new();
        for cache in [one, other] {
            let checker = checker.clone();
            tasks.spawn(async move { checker.read(cache).await });
        }
        let writes = checker.clone();
        tasks.spawn(async move { writes.write(counter).await });
        let second = Duration::from_secs(1);
        sleep(second).await;
        let without_faults = checker.oldest();
        // Longer than any answer may be outdated.
        cluster[1].signal("STOP");
        sleep(AGE_MAX + 2 * second).await;
        cluster[1].signal("CONT");
        // With two copies, the next fault has to wait for the end of this one.
        let catch_up = move || {
            wait_until_caught_up(&cluster);
            cluster
        };
        let mut cluster = spawn_blocking(catch_up).await.unwrap();
        drop(cluster.remove(2));
        sleep(AGE_MAX + second).await;
        // It becomes the primary of some of the keys.
        let join = move || {
            cluster.start_node(3);
            wait_until_all_serve(&cluster);
            cluster
        };
        let _cluster = spawn_blocking(join).await.unwrap();
        sleep(AGE_MAX + second).await;
        checker.is_over.store(true, Ordering::Relaxed);
        tasks.join_all().await.into_iter().collect::<Result<(), _>>()?;
        let reads = checker.reads.load(Ordering::Relaxed);
        let oldest = checker.oldest();
        println!(
            "near cache: {reads} reads, outdated for at most {oldest:?}, and {without_faults:?} while \
             all nodes worked"
        );
        assert!(reads > 1000);
        Ok(())
    });
}
