//! Chooses the queue that has to give up its oldest records. Nothing in here changes a queue.
//!
//! The small queues of all namespaces act as one, and so do their main queues: the oldest records of any
//! of them are next. So memory goes where it earns hits, as it does without namespaces. There are two
//! exceptions: protected groups are skipped, and spare replicas beyond their share go first.
//!
//! A stub keeps a whole value for a few bytes, so stubs only go when they crowd out everything else.

use crate::index::ENTRY_BYTES;
use crate::log::group::{Groups, ItemGroup, NamespaceUsage};
use crate::log::queue_id::{GroupId, QueueId, QueueKind};
use crate::namespaces::retention::Retention;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::collections::binary_heap::PeekMut;

/// The small queue's part of all segments: 1 / 20. With 1 / 10 the hit ratio for zipf 0.99 is 0.2
/// points lower, with a scan and without.
const SMALL_PART: usize = 20;

/// The small queue's part of the spare replicas. They have little memory for all the writes that they
/// take, and a new item has to stay until its first read is reported.
const SPARE_SMALL_PART: usize = 4;

/// The part of the memory that stubs leave to items with values (1 / 4).
const BESIDE_STUBS_PART: usize = 4;

/// The longest run. Shorter ones end with their segment, because only a whole segment frees memory.
const RUN_WORDS_MAX: usize = 1 << 13;

/// How long a plan lasts for each group that it had to look at. That makes the cost of planning for each
/// evicted word independent of the number of namespaces.
const PLANNED_WORDS_PER_GROUP: usize = RUN_WORDS_MAX;

/// The state of a stripe that the choice depends on.
#[derive(Clone, Copy)]
pub(crate) struct EvictionOrder<'a> {
    pub(crate) groups: &'a Groups,
    pub(crate) retention: &'a Retention,
    pub(crate) usage: &'a NamespaceUsage,
    /// The search for room has kept so many records that a small queue has to give way.
    pub(crate) is_overdue: bool,
}

/// Records at the front of one queue that are scanned together.
#[derive(Clone, Copy, Debug)]
pub(crate) struct EvictionRun {
    pub(crate) queue: QueueId,
    /// The memory that they take, including large values. A run has at least one record.
    pub(crate) words: usize,
}

impl EvictionRun {
    pub(crate) fn of_one_record(queue: QueueId) -> Self {
        Self { queue, words: 0 }
    }
}

/// The queues that a full stripe evicts from for the next while, ordered by age.
#[derive(Debug, Default)]
pub(crate) struct EvictionPlan {
    /// The one on top has the current run, so its age may be out of date.
    queues: BinaryHeap<Reverse<(u64, GroupId)>>,
    kind: QueueKind,
    tier: EvictionTier,
    is_overdue: bool,
    /// The words of segments that may still be scanned by this plan.
    words_left: usize,
}

/// A group is evicted from only if no group of an earlier tier can be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum EvictionTier {
    /// Spare replicas that take more than their share of their namespace.
    ExcessSpares,
    #[default]
    Own,
    Spares,
}

/// The sizes of some groups together.
#[derive(Default)]
pub(crate) struct EvictionSurvey {
    /// The words of each tier's queues of items. A queue that has a segment counts as at least one.
    words: [[usize; QueueKind::OF_ITEMS.len()]; 3],
    /// The part of the evictable bytes that stubs take.
    stub_bytes: usize,
    groups: usize,
    pub(crate) evictable_bytes: usize,
    pub(crate) protected_bytes: usize,
}

impl EvictionOrder<'_> {
    /// Measures what a full store may evict.
    pub(crate) fn survey(self) -> EvictionSurvey {
        let mut survey = EvictionSurvey::default();
        for (id, group) in self.groups.iter().filter(|(_, group)| group.has_item_segments()) {
            survey.groups += 1;
            if self.retention.protects(id, self.usage) {
                survey.protected_bytes += group.bytes();
            } else {
                survey.add(self.tier(id), group);
            }
        }
        survey
    }

    /// Plans the next evictions of a full store. The plan is empty if nothing may be evicted.
    pub(crate) fn plan(self, survey: &EvictionSurvey) -> EvictionPlan {
        let Some((tier, kind)) = self.first_to_go(survey) else { return EvictionPlan::default() };
        let mut queues = Vec::with_capacity(survey.groups);
        for (id, group) in self.groups.iter() {
            if group.queue(kind).len() > 0 && self.is_evictable_in(tier, id) {
                queues.extend(run_appended_at(group, kind).map(|at| Reverse((at, id))));
            }
        }
        // The queues must not shrink so far that the choice between small and main becomes wrong.
        let words = survey.words[tier as usize];
        let words_max = (words[kind as usize] / 4).min(words.iter().sum::<usize>() / 32).max(1);
        let words_left = words_max.min(survey.groups * PLANNED_WORDS_PER_GROUP);
        EvictionPlan { queues: queues.into(), kind, tier, is_overdue: self.is_overdue, words_left }
    }

    /// The next queue when a namespace is at its maximum.
    pub(crate) fn for_namespace(self, group: GroupId) -> Option<QueueId> {
        let mut survey = EvictionSurvey::default();
        let spare = self.groups.get(group.spare()).filter(|group| group.has_item_segments());
        if let Some(spare) = spare {
            survey.add(self.tier(group.spare()), spare);
        }
        // If the minimum is as large as the maximum, a protected item may have to go after all.
        if let Some(own) = self.groups.get(group.own())
            && !self.retention.never_evicts(group.own())
            && (spare.is_none() || !self.retention.protects(group.own(), self.usage))
        {
            survey.add(EvictionTier::Own, own);
        }
        let (tier, kind) = self.first_to_go(&survey)?;
        Some(if tier == EvictionTier::Own { group.own() } else { group.spare() }.queue(kind))
    }

    fn first_to_go(self, survey: &EvictionSurvey) -> Option<(EvictionTier, QueueKind)> {
        let tiers = [EvictionTier::ExcessSpares, EvictionTier::Own, EvictionTier::Spares];
        let has_many_stubs =
            survey.stub_bytes > survey.evictable_bytes - survey.evictable_bytes / BESIDE_STUBS_PART;
        let has =
            |tier: EvictionTier, kind: QueueKind| survey.words[tier as usize][kind as usize] > 0;
        let with_stubs = tiers.into_iter().find(|&tier| has(tier, QueueKind::Stubs));
        let with_values = tiers
            .into_iter()
            .find(|&tier| has(tier, QueueKind::Small) || has(tier, QueueKind::Main));
        let (Some(tier), false) = (with_values, has_many_stubs) else {
            return Some((with_stubs?, QueueKind::Stubs));
        };
        let [small, main, _] = survey.words[tier as usize];
        let small_part = if tier == EvictionTier::Own { SMALL_PART } else { SPARE_SMALL_PART };
        let small_kept = if self.is_overdue { 0 } else { (small + main) / small_part };
        Some((tier, if small > small_kept { QueueKind::Small } else { QueueKind::Main }))
    }

    #[inline]
    fn is_evictable_in(self, tier: EvictionTier, id: GroupId) -> bool {
        self.tier(id) == tier && !self.retention.protects(id, self.usage)
    }

    #[inline]
    fn tier(self, id: GroupId) -> EvictionTier {
        if !id.is_spare() {
            return EvictionTier::Own;
        }
        let share = self.retention.quota(id).spare_percent * self.groups.namespace_bytes(id) / 100;
        if self.groups.bytes(id) > share {
            EvictionTier::ExcessSpares
        } else {
            EvictionTier::Spares
        }
    }
}

impl EvictionPlan {
    /// The next run, unless it is time for a new plan.
    pub(crate) fn next_run(&mut self, order: EvictionOrder<'_>) -> Option<EvictionRun> {
        if self.words_left == 0 || self.is_overdue != order.is_overdue {
            return None;
        }
        loop {
            let mut oldest = self.queues.peek_mut()?;
            let Reverse((planned_at, id)) = *oldest;
            let group = order.groups.get(id)?;
            if !order.is_evictable_in(self.tier, id) {
                PeekMut::pop(oldest);
                continue;
            }
            match run_appended_at(group, self.kind) {
                None => _ = PeekMut::pop(oldest),
                Some(at) if at > planned_at => *oldest = Reverse((at, id)),
                Some(_) => {
                    let words = run_words(group, self.kind).min(self.words_left);
                    return Some(EvictionRun { queue: id.queue(self.kind), words });
                }
            }
        }
    }

    pub(crate) fn count_scanned(&mut self, words: usize) {
        self.words_left = self.words_left.saturating_sub(words);
    }
}

impl EvictionSurvey {
    #[inline]
    fn add(&mut self, tier: EvictionTier, group: &ItemGroup) {
        self.evictable_bytes += group.bytes();
        let stubs = group.stats().flash_items as usize;
        self.stub_bytes +=
            stubs * ENTRY_BYTES + stubs.min(1) * 4 * group.queue(QueueKind::Stubs).words();
        for kind in QueueKind::OF_ITEMS {
            let queue = group.queue(kind);
            self.words[tier as usize][kind as usize] += queue.words().max(queue.len());
        }
    }
}

#[inline]
fn run_words(group: &ItemGroup, kind: QueueKind) -> usize {
    group.queue(kind).front_words().min(RUN_WORDS_MAX)
}

/// About when the middle of a queue's next run was appended. Its first record would not do: a run of a
/// quiet namespace spans a long time, and most of it would be evicted too early.
#[inline]
fn run_appended_at(group: &ItemGroup, kind: QueueKind) -> Option<u64> {
    // Large values use up a run with fewer words of the segment.
    let segment_words = run_words(group, kind) * 4 * group.live_words() / group.bytes().max(1);
    group.queue(kind).appended_at(segment_words / 2)
}
