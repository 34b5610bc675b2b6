//! The log that clients can follow by `watch`. Each watcher has a bounded buffer: a slow one misses
//! lines.

use crate::tracked_reads::TrackedReads;
use ringcached_protocol::item::Timestamp;
use ringcached_protocol::memcache::{ChangeNotice, KeyBucket};
use ringcached_sync::Locked;
use std::fmt;
use std::io::Write;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::Waker;

/// Maximum connections that watch the log: memcached's limit.
const WATCHERS_MAX: usize = 20;

/// Maximum bytes of log that wait for one watcher: memcached's default. Further lines are dropped
/// and counted.
pub const WATCHER_BYTES_MAX: usize = 256 << 10;

/// The topics that clients can watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Topic {
    /// Reads.
    Fetchers = 1,
    /// Writes.
    Mutations = 2,
    /// Items evicted to make room.
    Evictions = 4,
    /// Connections that open and close.
    ConnectionEvents = 8,
    /// Deletes.
    Deletions = 16,
    /// Changes of items that clients have copies of.
    Changes = 32,
}

/// A set of topics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Topics(u8);

impl Topics {
    /// What a client with copies of items watches.
    const CHANGES: Self = Self(Topic::Changes as u8);

    /// Adds a topic by its name in memcached; none if the name is unknown. Some of memcached's
    /// topics are accepted but have no lines here.
    #[must_use]
    pub fn with(self, name: &[u8]) -> Option<Self> {
        let topic = match name {
            b"fetchers" => Topic::Fetchers as u8,
            b"mutations" => Topic::Mutations as u8,
            b"evictions" => Topic::Evictions as u8,
            b"connevents" => Topic::ConnectionEvents as u8,
            b"deletions" => Topic::Deletions as u8,
            b"changes" => Topic::Changes as u8,
            b"proxyreqs" | b"proxyevents" | b"proxyuser" | b"rawcmds" | b"sysevents" => 0,
            _ => return None,
        };
        Some(Self(self.0 | topic))
    }
}

/// All watchers of a node.
#[derive(Debug, Default)]
pub struct Watchers {
    /// The topics of all watchers, readable without the lock.
    wanted: AtomicU8,
    line: AtomicU64,
    sent: AtomicU64,
    skipped: AtomicU64,
    all: Mutex<Vec<Arc<Watcher>>>,
    tracked: TrackedReads,
}

/// A client that watches some topics.
pub struct Watcher {
    topics: Topics,
    waiting: Mutex<UnreadLines>,
    waker: OnceLock<Waker>,
}

/// The lines that a watcher has not taken yet.
#[derive(Debug, Default)]
struct UnreadLines {
    lines: Vec<u8>,
    /// Lines dropped since the buffer was full.
    skipped: u64,
}

/// Statistics of all watchers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCount {
    /// Current watchers.
    pub watchers: u64,
    /// Lines sent, counted for each watcher.
    pub sent: u64,
    /// Lines dropped because a watcher was too slow.
    pub skipped: u64,
}

impl Watchers {
    /// Whether any watcher wants this topic.
    #[inline]
    #[must_use]
    pub fn wants(&self, topic: Topic) -> bool {
        self.wanted.load(Ordering::Relaxed) & topic as u8 != 0
    }

    /// Whether there are watchers of any topic.
    #[must_use]
    pub fn is_watched(&self) -> bool {
        self.wanted.load(Ordering::Relaxed) != 0
    }

    /// Adds a watcher; none if there are too many already. Clients that only watch for changes do
    /// not count: their lines are short, and few.
    #[must_use]
    pub fn join(&self, topics: Topics) -> Option<Arc<Watcher>> {
        let mut watchers = self.all.locked();
        let of_log = watchers.iter().filter(|watcher| watcher.topics != Topics::CHANGES);
        if topics != Topics::CHANGES && of_log.count() >= WATCHERS_MAX {
            return None;
        }
        let watcher = Watcher { topics, waiting: Mutex::default(), waker: OnceLock::new() };
        let watcher = Arc::new(watcher);
        watchers.push(Arc::clone(&watcher));
        self.wanted.fetch_or(topics.0, Ordering::Relaxed);
        Some(watcher)
    }

    /// Removes a watcher.
    pub fn leave(&self, watcher: &Arc<Watcher>) {
        let mut watchers = self.all.locked();
        watchers.retain(|other| !Arc::ptr_eq(other, watcher));
        let wanted = watchers.iter().fold(0, |wanted, watcher| wanted | watcher.topics.0);
        self.wanted.store(wanted, Ordering::Relaxed);
    }

    /// Sends a line to all watchers of a topic. Check [`Watchers::wants`] first, which is cheaper.
    pub fn publish(&self, topic: Topic, now: Timestamp, text: fmt::Arguments<'_>) {
        let number = self.line.fetch_add(1, Ordering::Relaxed) + 1;
        let seconds = now.unix_ms() / 1000;
        let millis = now.unix_ms() % 1000;
        let mut line = Vec::new();
        // Writing to memory does not fail.
        let _ = writeln!(line, "ts={seconds}.{millis:03}000 gid={number} {text}");
        for watcher in self.all.locked().iter().filter(|one| one.topics.0 & topic as u8 != 0) {
            let count = if watcher.push(&line) { &self.sent } else { &self.skipped };
            count.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Promises to announce the next change of an item that is about to be read. Returns false if
    /// no client wants to know.
    #[cold]
    pub fn track_read(&self, key: &[u8]) -> bool {
        let wants = self.wants(Topic::Changes);
        if wants {
            self.tracked.track(KeyBucket::of(key));
        }
        wants
    }

    /// Announces that an item has changed, if a client may have a copy.
    #[cold]
    pub fn announce_change(&self, key: &[u8], now: Timestamp) {
        let bucket = KeyBucket::of(key);
        if self.tracked.take(bucket) {
            self.announce(ChangeNotice::Bucket(bucket), now);
        }
    }

    /// Sends a notice to all clients that have copies.
    pub fn announce(&self, notice: ChangeNotice, now: Timestamp) {
        if self.wants(Topic::Changes) {
            self.publish(Topic::Changes, now, format_args!("{notice}"));
        }
    }

    /// Returns the statistics of all watchers.
    #[must_use]
    pub fn count(&self) -> WatchCount {
        WatchCount {
            watchers: self.all.locked().len() as u64,
            sent: self.sent.load(Ordering::Relaxed),
            skipped: self.skipped.load(Ordering::Relaxed),
        }
    }
}

impl Watcher {
    /// Whether lines wait to be taken. `waker` is woken when there are new ones. Only that of the
    /// first call has an effect.
    #[must_use]
    pub fn has_lines(&self, waker: &Waker) -> bool {
        self.waker.get_or_init(|| waker.clone());
        !self.waiting.locked().lines.is_empty()
    }

    /// Moves the waiting lines to the end of `out`, followed by the number of dropped ones.
    pub fn take(&self, out: &mut Vec<u8>) {
        let UnreadLines { mut lines, skipped } = std::mem::take(&mut *self.waiting.locked());
        out.append(&mut lines);
        if skipped > 0 {
            // Writing to memory does not fail.
            let _ = writeln!(out, "skipped={skipped}");
        }
    }

    /// Adds a line if there is room. Only the first line wakes the watcher, which then takes all.
    fn push(&self, line: &[u8]) -> bool {
        let mut waiting = self.waiting.locked();
        // After a gap no line is added until the watcher has been told of the gap.
        if waiting.skipped > 0 || waiting.lines.len() + line.len() > WATCHER_BYTES_MAX {
            waiting.skipped += 1;
            return false;
        }
        let first = waiting.lines.is_empty();
        waiting.lines.extend_from_slice(line);
        drop(waiting);
        if let (true, Some(waker)) = (first, self.waker.get()) {
            waker.wake_by_ref();
        }
        true
    }
}

impl fmt::Debug for Watcher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watcher").field("topics", &self.topics).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::task::Wake;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_500);

    #[derive(Default)]
    struct WakeCount(AtomicU64);

    impl Wake for WakeCount {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn taken(watcher: &Watcher) -> String {
        let mut out = Vec::new();
        watcher.take(&mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn watchers_are_told_their_topics() {
        let watch = Watchers::default();
        assert!(!watch.wants(Topic::Fetchers));
        let watcher = watch.join(Topics::default().with(b"fetchers").unwrap()).unwrap();
        assert!(watch.wants(Topic::Fetchers) && !watch.wants(Topic::Mutations));
        watch.publish(Topic::Fetchers, NOW, format_args!("type=item_get key=a"));
        watch.publish(Topic::Mutations, NOW, format_args!("type=item_store key=a"));
        assert_eq!(taken(&watcher), "ts=1.500000 gid=1 type=item_get key=a\n");
        watch.leave(&watcher);
        assert!(!watch.wants(Topic::Fetchers));
    }

    #[test]
    fn slow_watchers_lose_lines() {
        let watch = Watchers::default();
        let watcher = watch.join(Topics::default().with(b"evictions").unwrap()).unwrap();
        let woken = Arc::new(WakeCount::default());
        assert!(!watcher.has_lines(&Waker::from(Arc::clone(&woken))));
        let long = "k".repeat(WATCHER_BYTES_MAX / 2);
        (0..3).for_each(|_| watch.publish(Topic::Evictions, NOW, format_args!("{long}")));
        watch.publish(Topic::Evictions, NOW, format_args!("short"));
        let told = taken(&watcher);
        assert!(told.len() <= WATCHER_BYTES_MAX);
        assert!(told.ends_with("k\nskipped=3\n"), "{}", &told[told.len() - 20..]);
        assert_eq!(watch.count(), WatchCount { watchers: 1, sent: 1, skipped: 3 });
        assert_eq!(woken.0.load(Ordering::Relaxed), 1);
        watch.publish(Topic::Evictions, NOW, format_args!("again"));
        assert_eq!(taken(&watcher), "ts=1.500000 gid=5 again\n");
    }

    #[test]
    fn watchers_are_bounded() {
        let watch = Watchers::default();
        let all: Vec<_> = (0..=WATCHERS_MAX).map(|_| watch.join(Topics::default())).collect();
        assert!(all[WATCHERS_MAX - 1].is_some() && all[WATCHERS_MAX].is_none());
        assert_eq!(Topics::default().with(b"bogus"), None);
    }
}
