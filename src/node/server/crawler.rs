//! The background thread that removes expired items, carries out delayed flushes of prefixes,
//! reports evictions and flushes to watchers, and runs the forecast.

use crate::flushes;
use crate::forecast::Forecaster;
use crate::shared::Shared;
use crate::statistics::node_report::{find_large_keys, sample_counters};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_protocol::memcache::{ChangeNotice, PrefixBucket};
use ringcached_store::Store;
use ringcached_wire::Message;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use tracing::error;

/// Maximum items that one step of the crawler visits: well under a millisecond.
const CRAWL_STEP_ITEMS: u64 = 2_000;

/// Maximum items that the crawler visits per second: a few percent of one core.
const CRAWL_ITEMS_PER_S: u64 = 200_000;

/// The crawler thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct CrawlerThread {
    /// The thread ends when this sender is dropped.
    stop: Option<Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

/// Rounds per second. Many short rounds disturb requests less than a long one.
const ROUNDS_PER_S: u32 = 10;

/// Rounds between two searches for large values.
const ROUNDS_PER_SEARCH: u32 = 10 * ROUNDS_PER_S;

impl CrawlerThread {
    pub(crate) fn start(shared: Arc<Shared>) -> io::Result<Self> {
        let (stop, stop_signal) = mpsc::channel();
        let mut forecaster = Forecaster::new(&shared);
        let run = move || {
            let pause = Duration::from_secs(1) / ROUNDS_PER_S;
            let mut rounds = 0;
            let mut announced = AnnouncedFlushes::default();
            let mut due = shared.now() + pause;
            while let Err(RecvTimeoutError::Timeout) = stop_signal.recv_timeout(pause) {
                let now = shared.now();
                shared.delays.note_timer(now.since(due), now);
                // The panic was already reported. The thread must go on, or expired items would
                // stay.
                let outcome = catch_unwind(AssertUnwindSafe(|| {
                    flushes::run_due(&shared, now);
                    round(&shared.store, now);
                    shared.report_evictions(now);
                    announced.catch_up(&shared, now);
                    if rounds % ROUNDS_PER_S == 0 {
                        shared.watch.announce(ChangeNotice::None, now);
                    }
                    shared.log_first_eviction();
                    sample_counters(&shared);
                    if rounds == 0 {
                        find_large_keys(&shared, now);
                    }
                    for (node, batch) in forecaster.round(&shared, now) {
                        shared.cluster.tell(node, &Message::SampledAccesses(batch.to_message()));
                    }
                }));
                rounds = (rounds + 1) % ROUNDS_PER_SEARCH;
                if outcome.is_err() {
                    error!("the crawler panicked, and is carrying on");
                }
                due = shared.now() + pause;
            }
        };
        let thread = thread::Builder::new().name("crawler".to_owned()).spawn(run)?;
        Ok(Self { stop: Some(stop), thread: Some(thread) })
    }
}

/// The flushes that clients with copies of items have been told of.
#[derive(Default)]
struct AnnouncedFlushes {
    floor: Version,
    prefix_flushes: u64,
}

impl AnnouncedFlushes {
    fn catch_up(&mut self, shared: &Shared, now: Timestamp) {
        let store = &shared.store;
        let latest = Self { floor: store.flush_floor(now), prefix_flushes: store.prefix_flushes() };
        if latest.floor > self.floor {
            shared.watch.announce(ChangeNotice::All, now);
        } else if latest.prefix_flushes > self.prefix_flushes {
            store.prefix_floors_since(self.prefix_flushes, &mut |prefix, _| {
                shared.watch.announce(ChangeNotice::Prefix(PrefixBucket::of(prefix)), now);
            });
        }
        *self = latest;
    }
}

/// Runs one round in small steps, and yields the core between them.
fn round(store: &Store, now: Timestamp) {
    let steps = CRAWL_ITEMS_PER_S / u64::from(ROUNDS_PER_S) / CRAWL_STEP_ITEMS;
    for _ in 0..steps {
        if store.crawl(now, CRAWL_STEP_ITEMS).looked_at < CRAWL_STEP_ITEMS {
            break;
        }
        thread::yield_now();
    }
}

impl Drop for CrawlerThread {
    fn drop(&mut self) {
        self.stop = None;
        if let Some(thread) = self.thread.take() {
            // The outcome of the thread does not matter.
            let _ = thread.join();
        }
    }
}
