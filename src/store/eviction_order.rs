//! Chooses the queue that has to give up its oldest record. Nothing in here changes a queue.
//!
//! The small queues of all namespaces act as one, and so do their main queues: the oldest record of any
//! of them is next. So memory goes where it earns hits, as it does without namespaces. There are two
//! exceptions: protected groups are skipped, and spare replicas beyond their share go first.

use super::group::{Groups, ItemGroup, NamespaceUsage};
use super::queue_id::{GroupId, QueueId, QueueKind};
use super::retention::Retention;

/// The small queue's part of all segments: 1 / 20. With 1 / 10 the hit ratio for zipf 0.99 is 0.2
/// points lower, with a scan and without.
const SMALL_PART: usize = 20;

/// The small queue's part of the spare replicas. They have little memory for all the writes that they
/// take, and a new item has to stay until its first read is reported.
const SPARE_SMALL_PART: usize = 4;

/// The state of a stripe that the choice depends on.
#[derive(Clone, Copy)]
pub(super) struct EvictionOrder<'a> {
    pub(super) groups: &'a Groups,
    pub(super) retention: &'a Retention,
    pub(super) usage: &'a NamespaceUsage,
    /// The search for room has kept so many records that a small queue has to give way.
    pub(super) is_overdue: bool,
}

impl<'a> EvictionOrder<'a> {
    /// The next queue when the store is full.
    pub(super) fn for_store(self) -> Option<QueueId> {
        self.among(self.groups.iter().filter(|&(id, _)| !self.retention.protects(id, self.usage)))
    }

    /// The next queue when a namespace is at its maximum.
    pub(super) fn for_namespace(self, group: GroupId) -> Option<QueueId> {
        let ids = [group.own(), group.spare()].into_iter();
        let evictable = ids.filter(|&id| !self.retention.never_evicts(id));
        let groups = evictable.filter_map(|id| Some((id, self.groups.get(id)?)));
        // If the minimum is as large as the maximum, a protected item may have to go after all.
        let is_first = |id: GroupId| id.is_spare() || !self.retention.protects(id, self.usage);
        self.among(groups.clone().filter(|&(id, _)| is_first(id))).or_else(|| self.among(groups))
    }

    /// The bytes of the items that may be evicted, and of those that may not.
    pub(super) fn evictable_and_protected_bytes(self) -> [usize; 2] {
        let mut bytes = [0; 2];
        for (id, group) in self.groups.iter() {
            bytes[usize::from(self.retention.protects(id, self.usage))] += group.bytes();
        }
        bytes
    }

    fn among(
        self,
        groups: impl Iterator<Item = (GroupId, &'a ItemGroup)> + Clone,
    ) -> Option<QueueId> {
        let spare = groups.clone().filter(|(id, _)| id.is_spare());
        let excess = spare.clone().filter(|&(id, group)| {
            100 * group.bytes()
                > self.retention.quota(id).spare_percent * self.groups.namespace_bytes(id)
        });
        self.oldest(excess, SPARE_SMALL_PART)
            .or_else(|| self.oldest(groups.filter(|(id, _)| !id.is_spare()), SMALL_PART))
            .or_else(|| self.oldest(spare, SPARE_SMALL_PART))
    }

    fn oldest(
        self,
        groups: impl Iterator<Item = (GroupId, &'a ItemGroup)>,
        small_part: usize,
    ) -> Option<QueueId> {
        let mut small = JoinedQueues::default();
        let mut main = JoinedQueues::default();
        for (id, group) in groups {
            small.add(id.queue(QueueKind::Small), group);
            main.add(id.queue(QueueKind::Main), group);
        }
        let is_small_first =
            self.is_overdue || small.words > (small.words + main.words) / small_part;
        let oldest = if is_small_first {
            small.oldest.or(main.oldest)
        } else {
            main.oldest.or(small.oldest)
        };
        oldest.map(|(_, queue)| queue)
    }
}

/// The queues of one kind in several groups.
#[derive(Default)]
struct JoinedQueues {
    words: usize,
    oldest: Option<(u64, QueueId)>,
}

impl JoinedQueues {
    fn add(&mut self, id: QueueId, group: &ItemGroup) {
        let queue = group.queue(id.kind);
        self.words += queue.words();
        if let Some(at) = queue.front_appended_at()
            && self.oldest.is_none_or(|(oldest, _)| at < oldest)
        {
            self.oldest = Some((at, id));
        }
    }
}
