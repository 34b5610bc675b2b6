//! The near cache: items that the client keeps in its own memory until their nodes announce a change.

use super::reply::MetaReply;
use bytes::Bytes;
use quick_cache::Weighter;
use quick_cache::sync::Cache;
use ringcached_protocol::memcache::{ChangeNotice, KeyBucket, PrefixBucket};
use ringcached_sync::{ChangeCounts, ChangeStamp, Locked};
use std::fmt;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::timeout_at;

/// The longest time for which an item is kept. Then it is read again, so that its node also knows that
/// it is in use, and does not evict it.
const AGE_MAX: Duration = Duration::from_secs(10);

/// Memory that an item takes besides its key and its value.
const ITEM_BYTES: u64 = 160;

/// The typical size of an item, for the first size of the table.
const TYPICAL_BYTES: u64 = 1024;

/// The most flushed prefixes that a read is compared with. Items from before those are dropped.
const FLUSHED_PREFIXES_MAX: usize = 32;

/// Items that were read lately.
pub(super) struct NearCache {
    items: Cache<Box<[u8]>, NearItem, ItemWeight>,
    changes: ChangeCounts,
    flushed: FlushedPrefixes,
    /// Wakes tasks that wait for a change.
    invalidated: Notify,
}

/// The prefixes that were flushed last.
#[derive(Default)]
struct FlushedPrefixes {
    count: AtomicU64,
    /// Each with the count before its last flush, oldest first.
    latest: Mutex<Vec<(PrefixBucket, u64)>>,
}

impl FlushedPrefixes {
    fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    fn add(&self, prefix: PrefixBucket) {
        let mut latest = self.latest.locked();
        latest.retain(|&(other, _)| other != prefix);
        latest.push((prefix, self.count.fetch_add(1, Ordering::AcqRel)));
        if latest.len() > FLUSHED_PREFIXES_MAX {
            latest.remove(0);
            latest[0].0 = PrefixBucket::of(b"");
        }
    }

    /// Whether a key was flushed since there had been this many flushes.
    fn cover(&self, key: &[u8], since: u64) -> bool {
        since < self.count()
            && self.latest.locked().iter().any(|&(prefix, at)| at >= since && prefix.covers(key))
    }
}

#[derive(Clone, Debug)]
struct NearItem {
    value: Bytes,
    read_at: ChangeStamp,
    flushes_before: u64,
    until: Instant,
    /// When the item itself expires.
    expiry: Option<Instant>,
}

/// A read whose result may be kept.
#[derive(Debug)]
pub(super) struct KeptRead<'a> {
    near: &'a NearCache,
    key: &'a [u8],
    read_at: ChangeStamp,
    flushes_before: u64,
}

#[derive(Clone, Debug)]
struct ItemWeight;

impl Weighter<Box<[u8]>, NearItem> for ItemWeight {
    fn weight(&self, key: &Box<[u8]>, item: &NearItem) -> u64 {
        key.len() as u64 + item.value.len() as u64 + ITEM_BYTES
    }
}

impl NearCache {
    /// A cache for items of so many bytes.
    pub(super) fn new(bytes: u64) -> Self {
        Self {
            items: Cache::with_weighter((bytes / TYPICAL_BYTES) as usize, bytes, ItemWeight),
            changes: ChangeCounts::new(KeyBucket::COUNT),
            flushed: FlushedPrefixes::default(),
            invalidated: Notify::new(),
        }
    }

    /// The value of an item, unless it may have changed, or expires within `margin`.
    pub(super) fn get(&self, key: &[u8], margin: Duration) -> Option<Bytes> {
        self.valid(key, margin).map(|item| item.value)
    }

    fn valid(&self, key: &[u8], margin: Duration) -> Option<NearItem> {
        let item = self.items.get(key)?;
        let now = Instant::now();
        let is_valid = item.read_at == self.changes_of(key)
            && now < item.until
            && !self.flushed.cover(key, item.flushes_before)
            && item.expiry.is_none_or(|expiry| now + margin < expiry);
        is_valid.then_some(item)
    }

    /// Waits until one of these items may have changed. Returns none if one is not kept.
    pub(super) fn until_changed(&self, keys: &[String]) -> Option<impl Future<Output = ()>> {
        let valid_until = |key: &String| {
            let item = self.valid(key.as_bytes(), Duration::ZERO)?;
            Some(item.expiry.map_or(item.until, |expiry| expiry.min(item.until)))
        };
        // The least of all, and none is less than some.
        let earliest = move || keys.iter().map(valid_until).min().flatten();
        let until = earliest()?;
        let changed = async move {
            loop {
                let invalidated = self.invalidated.notified();
                if earliest().is_none() {
                    return;
                }
                invalidated.await;
            }
        };
        Some(async move { timeout_at(until.into(), changed).await.unwrap_or(()) })
    }

    /// Must be called before an item is read, so that later changes are noticed.
    pub(super) fn begin_read<'a>(&'a self, key: &'a [u8]) -> KeptRead<'a> {
        KeptRead {
            near: self,
            key,
            read_at: self.changes_of(key),
            flushes_before: self.flushed.count(),
        }
    }

    fn changes_of(&self, key: &[u8]) -> ChangeStamp {
        self.changes.stamp(KeyBucket::of(key).index())
    }

    /// Drops an item that this client has changed.
    pub(super) fn forget(&self, key: &[u8]) {
        self.apply_notice(ChangeNotice::Bucket(KeyBucket::of(key)));
    }

    /// Drops what a node has announced as changed.
    pub(super) fn apply_notice(&self, notice: ChangeNotice) {
        match notice {
            ChangeNotice::Bucket(bucket) => self.changes.invalidate(bucket.index()),
            ChangeNotice::Prefix(prefix) => self.flushed.add(prefix),
            ChangeNotice::All => self.changes.invalidate_all(),
            ChangeNotice::None => return,
        }
        self.invalidated.notify_waiters();
    }
}

impl KeptRead<'_> {
    /// Keeps the item, if its node announces the next change.
    pub(super) fn keep(self, reply: &MetaReply) {
        let Some(value) = &reply.value else { return };
        // An outdated value has a winner, who renews it.
        if !reply.is_tracked || reply.won || reply.is_pending {
            return;
        }
        let now = Instant::now();
        // The node has rounded the time up.
        let left = reply.left_s.map(|left| Duration::from_secs(left.saturating_sub(1)));
        let item = NearItem {
            value: value.clone(),
            read_at: self.read_at,
            flushes_before: self.flushes_before,
            until: now + AGE_MAX,
            expiry: left.and_then(|left| now.checked_add(left)),
        };
        self.near.items.insert(self.key.into(), item);
    }
}

impl fmt::Debug for NearCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("NearCache").field("items", &self.items.len()).finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    const KEY: &[u8] = b"key";

    fn reply(left_s: Option<u64>) -> MetaReply {
        let value = Some(Bytes::from_static(b"value"));
        MetaReply { value, left_s, is_tracked: true, ..MetaReply::default() }
    }

    fn is_kept(near: &NearCache, margin_s: u64) -> bool {
        near.get(KEY, Duration::from_secs(margin_s)).is_some()
    }

    fn flush_of(prefix: &[u8]) -> ChangeNotice {
        ChangeNotice::Prefix(PrefixBucket::of(prefix))
    }

    #[test]
    fn a_flush_stays_in_force_after_many_others() {
        let near = NearCache::new(1 << 20);
        near.begin_read(KEY).keep(&reply(None));
        (0..100).for_each(|_| near.apply_notice(flush_of(b"other")));
        assert!(is_kept(&near, 0));
        near.apply_notice(flush_of(b"k"));
        (0..100).for_each(|byte| near.apply_notice(flush_of(&[byte])));
        assert!(!is_kept(&near, 0));
    }

    #[test]
    fn an_item_is_kept_until_it_changes() {
        let near = NearCache::new(1 << 20);
        let other = ChangeNotice::Bucket(KeyBucket::of(b"other"));
        let notices =
            [ChangeNotice::Bucket(KeyBucket::of(KEY)), flush_of(b"ke"), ChangeNotice::All];
        for notice in notices {
            near.begin_read(KEY).keep(&reply(None));
            near.apply_notice(other);
            near.apply_notice(flush_of(b"ko"));
            near.apply_notice(ChangeNotice::None);
            assert!(is_kept(&near, 1_000_000));
            near.apply_notice(notice);
            assert!(!is_kept(&near, 0));
            // The notice may overtake the reply.
            let read = near.begin_read(KEY);
            near.apply_notice(notice);
            read.keep(&reply(None));
            assert!(!is_kept(&near, 0));
        }
    }

    #[tokio::test]
    async fn changes_of_kept_items_are_awaited() {
        let near = NearCache::new(1 << 20);
        let keys = ["key", "other"].map(str::to_owned);
        near.begin_read(KEY).keep(&reply(None));
        assert!(near.until_changed(&keys).is_none());
        near.begin_read(b"other").keep(&reply(None));
        let mut changed = std::pin::pin!(near.until_changed(&keys).unwrap());
        near.forget(b"a third one");
        assert!(changed.as_mut().now_or_never().is_none());
        near.forget(b"other");
        assert!(changed.as_mut().now_or_never().is_some());
    }

    #[test]
    fn only_lasting_values_are_kept() {
        let near = NearCache::new(1 << 20);
        let unfit = [
            MetaReply { is_tracked: false, ..reply(None) },
            MetaReply { won: true, ..reply(None) },
            MetaReply { is_pending: true, ..reply(None) },
            MetaReply { value: None, ..reply(None) },
            reply(Some(1)),
        ];
        for reply in unfit {
            near.begin_read(KEY).keep(&reply);
            assert!(!is_kept(&near, 0), "{reply:?}");
        }
        near.begin_read(KEY).keep(&reply(Some(100)));
        assert!(is_kept(&near, 90) && !is_kept(&near, 99));
    }

    #[test]
    fn the_memory_is_bounded() {
        let near = NearCache::new(100_000);
        for number in 0..2000_u32 {
            let key = number.to_string();
            near.begin_read(key.as_bytes()).keep(&reply(None));
        }
        assert!((300..650).contains(&near.items.len()), "{}", near.items.len());
    }
}
