//! Decides what becomes of the oldest record of a queue. The caller says which queue, and when.

use super::arena::SEGMENT_WORDS;
use super::eviction_order::EvictionOrder;
use super::log::{LiveRecord, RecordLog};
use super::queue::Front;
use super::queue_id::{GroupId, QueueId, QueueKind};
use super::record::Record;
use super::shared::StoreShared;
use ringcached_protocol::item::Timestamp;

/// Minimum reads that move a record from the small queue to the main one. With 2 the hit ratio for
/// zipf 0.99 is 1.2 points lower, with 3 another 0.8.
const USES_WANTED: u32 = 1;

/// Words of records that one search for room may keep. After that it evicts every record, even one
/// that is read often. Otherwise a search would never end when all records are read faster than
/// they are scanned.
const KEPT_WORDS_MAX: usize = 4 * SEGMENT_WORDS;

/// Evicts records or gives them another round, and counts the copying that this takes.
#[derive(Debug, Default)]
pub(super) struct EvictionScan {
    /// Words of records that the current search for room has kept.
    kept_words: usize,
    rescued_bytes: usize,
}

/// The result of one step of eviction or compaction.
#[derive(PartialEq, Eq)]
pub(super) enum ReclaimStep {
    /// This many words were scanned.
    Scanned(usize),
    /// There is nothing to scan, or nothing may be evicted.
    Stuck,
}

impl EvictionScan {
    #[inline]
    pub(super) fn begin_search(&mut self) {
        self.kept_words = 0;
    }

    /// The bytes of all items so far that were due for eviction, but turned out to belong in a protected
    /// namespace. That happens after a change of namespaces, until the crawler has sorted them.
    pub(super) fn rescued_bytes(&self) -> usize {
        self.rescued_bytes
    }

    pub(super) fn order<'a>(
        &self,
        log: &'a RecordLog,
        shared: &'a StoreShared,
    ) -> EvictionOrder<'a> {
        EvictionOrder {
            groups: log.groups(),
            retention: log.retention(),
            usage: &shared.usage,
            is_overdue: self.kept_words >= KEPT_WORDS_MAX,
        }
    }

    /// Handles the oldest record of a queue, or takes out a segment that has none left.
    pub(super) fn step(
        &mut self,
        log: &mut RecordLog,
        queue: QueueId,
        shared: &StoreShared,
        now: Timestamp,
    ) -> ReclaimStep {
        match log.scan(queue) {
            Front::Record((number, segment), word) => {
                let words = Record::at(&segment, word).words();
                if let Some(live) = LiveRecord::at(shared, number, &segment, word) {
                    self.evict_or_keep(log, shared, live, queue, now);
                }
                ReclaimStep::Scanned(words)
            }
            Front::Empty(segment) => {
                log.emptied(shared, segment);
                ReclaimStep::Scanned(0)
            }
            Front::Nothing => ReclaimStep::Stuck,
        }
    }

    fn evict_or_keep(
        &mut self,
        log: &mut RecordLog,
        shared: &StoreShared,
        live: LiveRecord<'_>,
        queue: QueueId,
        now: Timestamp,
    ) {
        let LiveRecord { place, record, hash, .. } = live;
        if shared.is_expired(record, now) {
            return log.remove_expired(shared, hash, place, record);
        }
        if record.is_tombstone() {
            shared.forget(hash, record);
            return log.remove(shared, hash, place);
        }
        let uses = record.uses();
        let may_keep = self.kept_words < KEPT_WORDS_MAX;
        let home = log.home_of(shared, live);
        let is_rescue = home != queue.group && log.retention().protects(home, &shared.usage);
        let next = if home != queue.group {
            (may_keep || is_rescue).then_some((queue.kind, uses))
        } else if queue.kind == QueueKind::Main {
            (may_keep && uses > 0).then(|| (QueueKind::Main, uses - 1))
        } else {
            (may_keep && uses >= USES_WANTED).then_some((QueueKind::Main, 0))
        };
        if let Some((kind, uses)) = next {
            if is_rescue {
                self.rescued_bytes += record.charge();
            } else {
                self.kept_words += record.words();
            }
            if log.relocate(shared, live, home.queue(kind), uses) {
                return;
            }
        }
        log.evict(shared, live, queue);
    }
}

/// A queue of this group's namespace whose oldest record is dead, expired or flushed.
pub(super) fn queue_with_garbage(
    log: &RecordLog,
    shared: &StoreShared,
    group: GroupId,
    now: Timestamp,
) -> Option<QueueId> {
    let is_needed = |record: Record<'_>| !record.is_dead() && !shared.is_expired(record, now);
    let queues = [group.own(), group.spare()]
        .map(|it| [QueueKind::Small, QueueKind::Main].map(|kind| it.queue(kind)));
    queues.into_iter().flatten().find(|&queue| log.queue(queue).has_free_step(is_needed))
}
