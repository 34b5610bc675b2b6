//! This node's storage: items in segments, their index, eviction, expiry and slot digests. It knows
//! nothing of protocols, links or the ring: it is told what it needs to know about its slots.
//!
//! A read takes two locks, both shared with other readers: the lock of the index shard, under which
//! the item cannot move, and the lock of the segment. A write first takes the lock of the key's
//! stripe, so only one thread at a time changes a key. No lock is held across a blocking call.

mod config;
mod eviction;
mod index;
mod log;
mod namespaces;
mod replica;
mod shared;
mod state;
mod stats;
mod stripe;
#[cfg(test)]
mod tests;
mod values;
mod versions;
mod walk;

pub use config::StoreConfig;
pub use log::record::INLINE_VALUE_BYTES_MAX;
pub use replica::forgotten::Forgotten;
pub use replica::merge::{CopySource, IN_FLIGHT_MS, MergeOutcome, TOMBSTONE_S};
pub use replica::purge::Purged;
pub use replica::recent_reads::RECENT_READS_MAX;
pub use replica::retired::DropReason;
pub use state::{Store, WalkPosition, lock_wait};
pub use stats::evictions::Evicted;
pub use stats::{Crawled, MissCounts, NamespaceStats, StoreStats};
pub use values::found::StoredItem;
pub use values::large::SharedValue;
pub use versions::prefix_floors::PREFIX_FLOORS_MAX;
pub use walk::FullWalk;

use eviction::reclaim::EvictionDebt;
use log::arena::Place;
use log::record::{KeyRoom, Record};
use namespaces::retention::Retention;
use ringcached_namespace::{Copies, NamespaceTable};
use ringcached_protocol::item::{
    FLUSH_AHEAD_MS, HashedKey, Key, Op, Outcome, ReplicatedItem, Timestamp, Version,
};
use ringcached_ring::KeyHash;
use shared::StoreShared;
use state::{StripeLock, lock};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use stripe::{StoreRequest, Stripe};

/// Minimum bytes of a store. A smaller one has too few segments for eviction to choose from.
const STORE_BYTES_MIN: u64 = 4 << 20;

/// Minimum bytes of one stripe of the store: thirty segments, of which one or two hold new items on
/// probation.
const STRIPE_BYTES_MIN: u64 = 8 << 20;

/// Maximum stripes of a store. With 64 stripes and eight threads that write at once, two threads
/// collide in every third write.
const STRIPES_MAX: u32 = 64;

/// Whether a read keeps its item in memory for longer, and appears in the statistics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadMode {
    /// A client's read.
    Counted,
    /// A client's read that goes on to another node if it finds nothing, so a miss does not count.
    CountedIfFound,
    /// A look at an item that leaves no trace.
    Uncounted,
}

/// The result of a lookup.
enum Lookup<R> {
    Found(R),
    Missing,
    /// The item has expired or was flushed, and should be removed.
    Expired,
}

/// Keys that are prefetched together. A processor can have fewer loads than this in flight.
pub const PREFETCH_MAX: usize = 32;

impl Store {
    /// Creates an empty store.
    #[must_use]
    pub fn new(config: &StoreConfig, now: Timestamp) -> Self {
        let memory = config.memory.max(STORE_BYTES_MIN);
        let stripes = stripes_for(memory, config.item_bytes_max);
        let shared = StoreShared::new(&StoreConfig { memory, ..*config }, stripes, now);
        let retention = Arc::new(Retention::new(NamespaceTable::default(), Arc::default(), memory));
        let store = Self {
            stripes: (0..stripes)
                .map(|number| {
                    StripeLock(Mutex::new(Stripe::new(number, config, Arc::clone(&retention))))
                })
                .collect(),
            shared,
            item_bytes_max: config.item_bytes_max,
            flush_at_ms: AtomicU64::new(0),
            crawler: Mutex::default(),
            retention: Mutex::new(retention),
        };
        store.limit_memory(memory);
        store
    }

    /// Reads an item and counts the read for eviction. `visit` runs while the item is locked: it
    /// should copy what it needs, and must not block.
    #[inline]
    pub fn get<R>(
        &self,
        key: HashedKey<'_>,
        now: Timestamp,
        visit: impl FnOnce(&StoredItem<'_>) -> R,
    ) -> Option<R> {
        self.read(key, now, ReadMode::Counted, visit)
    }

    /// Reads an item as [`Store::get`] does, without counting the read.
    #[inline]
    pub fn peek<R>(
        &self,
        key: HashedKey<'_>,
        now: Timestamp,
        visit: impl FnOnce(&StoredItem<'_>) -> R,
    ) -> Option<R> {
        self.read(key, now, ReadMode::Uncounted, visit)
    }

    /// Reads an item as [`Store::get`] or [`Store::peek`] does.
    #[inline]
    pub fn read<R>(
        &self,
        key: HashedKey<'_>,
        now: Timestamp,
        mode: ReadMode,
        visit: impl FnOnce(&StoredItem<'_>) -> R,
    ) -> Option<R> {
        self.flush_if_due(now);
        let visit = |found: &StoredItem<'_>| {
            let result = visit(found);
            if mode != ReadMode::Uncounted {
                self.shared.count_read(found.record, key.hash, now);
            }
            result
        };
        match self.lookup(key, now, visit) {
            Lookup::Found(result) => return Some(result),
            Lookup::Missing => {}
            Lookup::Expired => self.clear_expired(key, now),
        }
        if mode == ReadMode::Counted {
            self.shared.count_miss(key.hash, now);
        }
        None
    }

    /// Removes an item that a read has found expired.
    #[cold]
    fn clear_expired(&self, key: HashedKey<'_>, now: Timestamp) {
        let request = StoreRequest { key, now, large_value: None, is_copy: false };
        self.stripe(key.hash).clear_expired(&self.shared, request);
    }

    /// Shows the item or tombstone with this hash, whatever its key. It may have expired a moment ago.
    pub fn find<R>(
        &self,
        hash: KeyHash,
        now: Timestamp,
        visit: impl FnOnce(Key<'_>, &StoredItem<'_>) -> R,
    ) -> Option<R> {
        let guard = self.shared.index.hold(hash)?;
        let segment = self.shared.arena.segment(guard.place().segment)?;
        let record = Record::at(&segment, guard.place().word);
        if self.shared.hash(record) != hash {
            return None;
        }
        if self.shared.is_hidden(record) {
            return None;
        }
        if self.shared.is_removable(record, now) {
            self.shared.forget(hash, record);
            return None;
        }
        Some(visit(record.key(&mut KeyRoom::new()), &self.shared.stored_item(record)))
    }

    /// Removes the item with this hash as an eviction would, if it has this version. Returns whether it did.
    pub fn discard(&self, hash: KeyHash, version: Version) -> bool {
        let mut stripe = self.stripe(hash);
        let has_version = |place: &Place| {
            let segment = self.shared.arena.segment(place.segment);
            segment.is_some_and(|segment| Record::at(&segment, place.word).version() == version)
        };
        let Some(place) = self.shared.index.place(hash).filter(has_version) else { return false };
        self.shared.forgotten.raise(self.slot(hash), version);
        stripe.log_mut().remove(&self.shared, hash, place);
        true
    }

    /// The highest version that this store has forgotten in each slot.
    #[must_use]
    pub fn forgotten(&self) -> &Forgotten {
        &self.shared.forgotten
    }

    /// The slot of a hash.
    #[must_use]
    pub fn slot(&self, hash: KeyHash) -> u32 {
        self.shared.digests.slot(hash) as u32
    }

    /// Whether memory is so full that more items would soon cause evictions.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.shared.memory.is_over(self.shared.memory.limit() / 4)
    }

    #[inline]
    fn lookup<R>(
        &self,
        key: HashedKey<'_>,
        now: Timestamp,
        visit: impl FnOnce(&StoredItem<'_>) -> R,
    ) -> Lookup<R> {
        let Some(guard) = self.shared.index.hold(key.hash) else { return Lookup::Missing };
        let place = guard.place();
        let Some(segment) = self.shared.arena.segment(place.segment) else {
            return Lookup::Missing;
        };
        let record = Record::at(&segment, place.word);
        if !record.has_key(key.key) {
            return Lookup::Missing;
        }
        if self.shared.is_expired(record, now) {
            return Lookup::Expired;
        }
        if record.is_tombstone() {
            return Lookup::Missing;
        }
        Lookup::Found(visit(&self.shared.stored_item(record)))
    }

    /// Loads the memory that requests for these keys will need into the processor's cache.
    ///
    /// Each request waits for memory three times in a row. Here many keys wait at once, and a
    /// hundred reads after this call take less than half the time. A single key gains nothing.
    pub fn prefetch(&self, hashes: &[KeyHash]) {
        const NOWHERE: Place = Place { segment: u32::MAX, word: 0 };
        let mut places = [NOWHERE; PREFETCH_MAX];
        for hashes in hashes.chunks(PREFETCH_MAX).filter(|hashes| hashes.len() > 1) {
            for hash in hashes {
                self.shared.index.prefetch(*hash);
            }
            for (place, hash) in places.iter_mut().zip(hashes) {
                *place = self.shared.index.place(*hash).unwrap_or(NOWHERE);
            }
            for place in &places[..hashes.len()] {
                self.shared.arena.prefetch(*place);
            }
        }
    }

    /// Executes `op` on a key. `visit` gets the outcome, and the resulting item if there is one,
    /// while the item is locked.
    pub fn apply<R>(
        &self,
        key: HashedKey<'_>,
        now: Timestamp,
        op: &Op<'_>,
        visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
    ) -> R {
        self.apply_with_large_value(key, now, op, None, visit)
    }

    /// Executes `op` on a key as [`Store::apply`] does, and avoids the copy of a large value: if
    /// `large_value` is exactly the value that `op` writes, the store keeps a reference to it.
    pub fn apply_with_large_value<R>(
        &self,
        key: HashedKey<'_>,
        now: Timestamp,
        op: &Op<'_>,
        large_value: Option<&SharedValue>,
        visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
    ) -> R {
        self.flush_if_due(now);
        let request = StoreRequest { key, now, large_value, is_copy: false };
        self.write(request, |stripe| stripe.apply(&self.shared, request, op, visit))
    }

    /// A buffer of exactly `bytes` bytes for a large value that is being received. Its contents are
    /// arbitrary. Pass the buffer to [`Store::share`] to store it, or to [`Store::recycle_buffer`]
    /// to reuse its memory.
    #[must_use]
    pub fn value_buffer(&self, bytes: usize) -> Vec<u8> {
        self.shared.pool.take(bytes)
    }

    /// Wraps a large value so that [`Store::apply_with_large_value`] can keep it without a copy.
    #[must_use]
    pub fn share(&self, bytes: Vec<u8>) -> SharedValue {
        SharedValue::new(bytes, &self.shared.pool)
    }

    /// Returns the buffer of a large value that was not stored, so that its memory can be reused.
    pub fn recycle_buffer(&self, bytes: Vec<u8>) {
        self.shared.pool.put_back(bytes);
    }

    /// Merges an item or a delete that is known to be current, unless the local version is newer.
    pub fn merge(
        &self,
        key: HashedKey<'_>,
        now: Timestamp,
        copied: &ReplicatedItem<'_>,
    ) -> MergeOutcome {
        self.merge_from(key, now, copied, CopySource::CURRENT)
    }

    /// Merges an item or a delete from another node, unless this store has a newer version, or may
    /// have forgotten one that the sender did not know of.
    pub fn merge_from(
        &self,
        key: HashedKey<'_>,
        now: Timestamp,
        copied: &ReplicatedItem<'_>,
        source: CopySource,
    ) -> MergeOutcome {
        self.flush_if_due(now);
        let request = StoreRequest { key, now, large_value: None, is_copy: true };
        self.write(request, |stripe| stripe.merge(&self.shared, request, copied, source))
    }

    /// Runs `write` under the lock of the key's stripe. Afterwards other stripes evict what this
    /// one took beyond the limit.
    #[inline]
    fn write<R>(&self, request: StoreRequest<'_>, write: impl FnOnce(&mut Stripe) -> R) -> R {
        self.shared.digests.prefetch(request.key.hash);
        let mut stripe = self.stripe(request.key.hash);
        let result = write(&mut stripe);
        let number = stripe.number();
        let debt = stripe.take_debt();
        drop(stripe);
        if let Some(debt) = debt {
            self.evict_from_others(number, debt, request.now);
        }
        result
    }

    /// Evicts items of other stripes, the largest first, to free the bytes that `stripe` took although
    /// its namespace or the memory was full.
    #[cold]
    fn evict_from_others(&self, stripe: u32, debt: EvictionDebt, now: Timestamp) {
        if let Some((group, bytes)) = debt.over_max {
            self.trim_others(stripe, group, bytes, now);
        }
        let mut bytes = debt.over_limit_bytes;
        let mut asked = 1 << stripe;
        while bytes > 0
            && self.shared.memory.is_over(0)
            && let Some(largest) = self.shared.memory.largest_except(asked)
        {
            let settled = lock(&self.stripes[largest]).evict_for_others(&self.shared, bytes, now);
            bytes = bytes.saturating_sub(settled);
            asked |= 1 << largest;
        }
    }

    /// The version of a key's item or tombstone, or the flush floor if that is greater.
    pub fn version(&self, key: HashedKey<'_>, now: Timestamp) -> Version {
        // A due flush locks every stripe, so it has to run before this one is locked.
        self.flush_if_due(now);
        let _held = self.stripe(key.hash);
        self.shared.version_of(key).0.max(self.shared.floor_of(key.bytes()))
    }

    /// Number of slots that have a digest.
    #[must_use]
    pub fn slots(&self) -> u32 {
        self.shared.digests.slots()
    }

    /// From now on each delete leaves a tombstone, and so does each other change that finds no item.
    /// The tombstone removes the copies of the other owners.
    pub fn keep_tombstones(&self) {
        self.shared.keep_tombstones();
    }

    /// Takes the hashes of items that were read since the last call, for the other owners: see
    /// [`Store::mark_recently_read`]. Reads are recorded only while at least half of the memory is
    /// in use.
    #[must_use]
    pub fn take_recent_reads(&self) -> Vec<KeyHash> {
        let memory = &self.shared.memory;
        self.shared.recent_reads.take(memory.taken() >= memory.limit() / 2)
    }

    /// Adds a read of an item that is not in this store to those that its owners are told of.
    pub fn report_read(&self, hash: KeyHash) {
        self.shared.recent_reads.add(hash);
        self.shared.reported_reads.add(hash);
    }

    /// Takes the hashes that [`Store::report_read`] was given since the last call. They are recorded only
    /// while a namespace has hot replicas.
    #[must_use]
    pub fn take_reported_reads(&self, namespaces: &NamespaceTable) -> Vec<KeyHash> {
        self.shared.reported_reads.take(namespaces.has_copies(Copies::Hot))
    }

    /// Counts reads that another owner has served. Without them this node would evict its copies of
    /// items that are read there. Returns the keys whose hot replicas it should fetch again.
    pub fn mark_recently_read(&self, hashes: &[KeyHash], now: Timestamp) -> Vec<KeyHash> {
        let mut missing = Vec::new();
        let second = self.shared.second(now);
        for hashes in hashes.chunks(PREFETCH_MAX) {
            self.prefetch(hashes);
            for &hash in hashes {
                let Some(guard) = self.shared.index.hold(hash) else {
                    missing.push(hash);
                    continue;
                };
                let Some(segment) = self.shared.arena.segment(guard.place().segment) else {
                    continue;
                };
                // The key is not compared: a rare hash collision only affects eviction.
                Record::at(&segment, guard.place().word).count_read(second);
            }
        }
        self.retain_worth_refilling(&mut missing);
        missing
    }

    /// The hybrid logical clock, from which writes get their versions. It never falls behind that
    /// of any other node, even if this node's clock is wrong. Only this time can tell the age of a
    /// version.
    #[inline]
    #[must_use]
    pub fn version_time(&self, now: Timestamp) -> Timestamp {
        self.shared.version_time(now)
    }

    /// The greatest version that this node has assigned or seen.
    #[must_use]
    pub fn last_version(&self) -> Version {
        let last = self.stripes.iter().map(|stripe| lock(stripe).last_version()).max();
        last.unwrap_or(Version::ZERO)
    }

    /// Makes all later versions greater than those that other nodes have given so far, as far as
    /// their clocks agree. After a flush, versions run ahead of the time, so the time alone does not
    /// ensure that.
    pub fn advance_versions(&self) {
        let next_ms = Timestamp::from_unix_ms(self.last_version().unix_ms() + 1);
        self.advance_clocks(Version::end_of(next_ms));
    }

    /// The version below which every acknowledged write had reached all live owners at this time.
    #[must_use]
    pub fn delivered_until(&self, at: Timestamp) -> Version {
        let unix_ms = self.version_time(at).unix_ms().saturating_sub(IN_FLIGHT_MS);
        Version::start_of(Timestamp::from_unix_ms(unix_ms))
    }

    /// Returns a version of about this time. Each write of this store with a lower one is visible already.
    pub fn fence(&self, now: Timestamp) -> Version {
        let version = Version::start_of(self.version_time(now));
        self.advance_clocks(version);
        version
    }

    /// Learns the time that another node uses for its versions. From now on this node's time is
    /// less than two milliseconds behind it.
    pub fn observe_time(&self, time: Timestamp, now: Timestamp) {
        self.shared.observe_peer_time(time, now);
    }

    /// Flushes all items written up to `at`, at that time. A later call replaces a flush that is
    /// still scheduled.
    ///
    /// Returns the greatest flushed version if the flush runs at once.
    pub fn flush(&self, at: Timestamp, now: Timestamp) -> Option<Version> {
        if at > now {
            self.flush_at_ms.store(at.unix_ms(), Ordering::Release);
            return None;
        }
        self.flush_at_ms.store(0, Ordering::Release);
        Some(self.flush_now(now))
    }

    /// The time of a scheduled flush, if there is one.
    #[must_use]
    pub fn scheduled_flush(&self) -> Option<Timestamp> {
        Some(self.flush_at_ms.load(Ordering::Acquire))
            .filter(|&at| at != 0)
            .map(Timestamp::from_unix_ms)
    }

    /// The greatest flushed version. It includes flushes by other nodes.
    pub fn flush_floor(&self, now: Timestamp) -> Version {
        self.flush_if_due(now);
        self.shared.floor()
    }

    #[inline]
    fn flush_if_due(&self, now: Timestamp) {
        let at = self.flush_at_ms.load(Ordering::Relaxed);
        if at != 0 && at <= now.unix_ms() {
            self.flush_due(at, now);
        }
    }

    #[cold]
    fn flush_due(&self, at: u64, now: Timestamp) {
        let exchanged =
            self.flush_at_ms.compare_exchange(at, 0, Ordering::AcqRel, Ordering::Relaxed);
        if exchanged.is_ok() {
            self.flush_now(now);
        }
    }

    /// Flushes now. Every stripe's clock passes the floor before the floor is raised, so writes
    /// after this call get greater versions.
    fn flush_now(&self, now: Timestamp) -> Version {
        let floor = self.next_floor(now);
        self.raise_floor(floor);
        floor
    }

    /// The floor of a flush that happens now.
    #[must_use]
    pub fn next_floor(&self, now: Timestamp) -> Version {
        let end_of = |unix_ms| Version::end_of(Timestamp::from_unix_ms(unix_ms));
        let last = self.last_version();
        let time = self.version_time(now);
        let mut floor = Version::end_of(time).max(last);
        if self.shared.keeps_tombstones() {
            // Another node's clock may be ahead by an unknown time, so the floor is ahead too.
            // Versions after a flush follow the floor, and are therefore ahead of the clocks. The
            // cap keeps a client that flushes repeatedly from driving them further and further.
            let ahead = time.unix_ms() + FLUSH_AHEAD_MS;
            let since = (last.unix_ms() + 1).min(ahead + FLUSH_AHEAD_MS);
            floor = floor.max(end_of(ahead.max(since)));
        }
        floor
    }

    /// Whether a flush has covered this version of a key, which was current less than a minute ago.
    #[inline]
    pub fn is_flushed(&self, key: Key<'_>, version: Version, now: Timestamp) -> bool {
        self.flush_if_due(now);
        version <= self.shared.floor()
            || self.shared.prefix_floors.may_cover(version)
                && self.shared.is_version_flushed(key, version)
    }

    /// Flushes all items with this version or an older one, including those that other nodes send
    /// later.
    pub fn raise_floor(&self, floor: Version) {
        if floor <= self.shared.floor() {
            return;
        }
        self.advance_clocks(floor);
        self.shared.raise_floor(floor);
    }

    /// Gives all later writes greater versions than this one.
    fn advance_clocks(&self, past: Version) {
        for stripe in &self.stripes {
            lock(stripe).advance_clock(past);
        }
    }

    /// Returns the items evicted since the last call, or the last of them if there were many.
    /// `keep_recording` sets whether further evictions are recorded for the next call.
    pub fn take_evicted(&self, keep_recording: bool) -> impl Iterator<Item = Evicted> + use<> {
        self.shared.evictions.set_recording(keep_recording);
        self.shared.evictions.take().into_iter()
    }

    /// Statistics of the store.
    #[must_use]
    pub fn stats(&self) -> StoreStats {
        let memory = &self.shared.memory;
        let misses = &self.shared.misses;
        let mut figures = StoreStats {
            memory_limit: memory.limit() as u64,
            misses: misses.stats(),
            ..StoreStats::default()
        };
        figures.index_bytes = self.shared.weigh_index() as u64;
        figures.memory = figures.index_bytes + (self.shared.pool.bytes() + misses.bytes()) as u64;
        figures.memory += memory.lent() as u64;
        for stripe in &self.stripes {
            lock(stripe).add_to(&mut figures);
        }
        figures
    }

    /// Learns that all nodes with a copy of these slots have failed. For ten minutes, a miss in one
    /// of them counts as [`MissCounts::lost`] unless another reason is known.
    pub fn mark_slots_lost(&self, slots: impl Iterator<Item = u32>, now: Timestamp) {
        self.shared.misses.mark_slots_lost(slots, self.slots(), now);
    }

    /// The digest of a slot. It is equal on two nodes that have equal items in the slot.
    #[must_use]
    pub fn digest(&self, slot: usize) -> Option<u64> {
        self.shared.digests.of_slot(slot)
    }

    /// Bytes of the largest item that is accepted.
    #[must_use]
    pub fn item_bytes_max(&self) -> usize {
        self.item_bytes_max
    }

    /// The size of an item, to compare with [`Store::item_bytes_max`].
    #[must_use]
    pub fn item_bytes(key: Key<'_>, value_len: usize) -> usize {
        stripe::item_bytes(key.bytes().len(), value_len)
    }

    /// The lowest limit to pass to [`Store::limit_memory`]: the largest item must still fit beside
    /// a few segments of each stripe. The number of stripes follows from the limit at the start.
    #[must_use]
    pub fn memory_min(&self) -> u64 {
        (self.item_bytes_max + log::SEGMENTS_BYTES_MIN * self.stripes.len()) as u64
    }

    /// The bytes that the store may use, including those that it lends.
    #[must_use]
    pub fn memory_limit(&self) -> u64 {
        self.shared.memory.limit() as u64
    }

    /// Sets how much of the store's memory is used for something else. Items make room for it as
    /// they do for a lower limit.
    pub fn lend_memory(&self, bytes: u64) {
        self.shared.memory.set_lent(bytes as usize);
    }

    /// Changes the limit of the store's memory. Later writes and the crawler evict the excess step
    /// by step.
    pub fn limit_memory(&self, bytes: u64) {
        self.shared.pool.limit(bytes);
        self.shared.arena.limit_kept_pages(bytes);
        self.shared.memory.set_limit(bytes);
        self.change_retention(None, None);
    }
}

/// The number of stripes. Each needs enough memory to choose well what to evict, and to take the
/// largest item.
fn stripes_for(memory: u64, item_bytes_max: usize) -> u32 {
    let least = STRIPE_BYTES_MIN.max(4 * item_bytes_max as u64);
    let stripes = (memory / least).clamp(1, u64::from(STRIPES_MAX));
    1 << stripes.ilog2()
}
