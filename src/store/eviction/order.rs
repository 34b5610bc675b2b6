//! Chooses the queue that has to give up its oldest records. Nothing in here changes a queue.
//!
//! The small queues of all namespaces act as one, and so do their main queues: the oldest records of any
//! of them are next. So memory goes where it earns hits, as it does without namespaces. There are two
//! exceptions: protected groups are skipped, and spare replicas beyond their share go first.
//!
//! With flash, a value that can move there costs no hit by leaving the memory, so those go first, down to a small part
//! that the hottest of them share. The stub that stays behind is a small item like any other: it competes with the values
//! that are too small to move, by whether it is read. If stubs had a claim of their own, a stream of values that nobody
//! reads would push out every small item, however hot.

use crate::log::group::{Groups, ItemGroup, NamespaceUsage};
use crate::log::queue_id::{GroupId, QueueContent, QueueId, QueueKind, QueueStage};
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

/// Below this part of the memory (1 / 16), values that could move to flash are treated like all others. Otherwise even the
/// hottest would be read from the disk.
const MOVABLE_PART: usize = 16;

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
    /// Whether a large value can leave the memory without costing a hit. It can if the flash takes writes, and also if
    /// another owner has it, because its stub then stays without a value.
    pub(crate) can_move_values: bool,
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
    queues: BinaryHeap<Reverse<(u64, QueueId)>>,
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
    /// The part of the evictable bytes that could move to flash.
    movable_bytes: usize,
    groups: usize,
    pub(crate) evictable_bytes: usize,
    pub(crate) protected_bytes: usize,
}

/// The queues whose turn it is: those of one tier and one stage.
#[derive(Clone, Copy)]
struct EvictionChoice {
    tier: EvictionTier,
    stage: QueueStage,
    contents: &'static [QueueContent],
}

impl EvictionChoice {
    fn kinds(self) -> impl Iterator<Item = QueueKind> {
        self.contents.iter().map(move |&content| QueueKind::of(self.stage, content))
    }

    fn words(self, survey: &EvictionSurvey) -> usize {
        self.kinds().map(|kind| survey.words[self.tier as usize][kind as usize]).sum()
    }

    fn words_of_both_stages(self, survey: &EvictionSurvey) -> usize {
        [QueueStage::Small, QueueStage::Main]
            .map(|stage| Self { stage, ..self }.words(survey))
            .iter()
            .sum()
    }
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
                self.measure(&mut survey, self.tier(id), group);
            }
        }
        survey
    }

    #[inline]
    fn measure(self, survey: &mut EvictionSurvey, tier: EvictionTier, group: &ItemGroup) {
        survey.evictable_bytes += group.bytes();
        let mut add_queues = |content| {
            for stage in [QueueStage::Small, QueueStage::Main] {
                let kind = QueueKind::of(stage, content);
                let queue = group.queue(kind);
                survey.words[tier as usize][kind as usize] += queue.words().max(queue.len());
            }
        };
        add_queues(QueueContent::Resident);
        if self.has_flash() {
            add_queues(QueueContent::Movable);
            add_queues(QueueContent::Stubs);
            survey.movable_bytes += group.movable_bytes();
        }
    }

    /// Without flash, only the queues of resident items are used.
    #[inline]
    fn has_flash(self) -> bool {
        self.retention.flash_policy().is_some()
    }

    /// Plans the next evictions of a full store. The plan is empty if nothing may be evicted.
    pub(crate) fn plan(self, survey: &EvictionSurvey) -> EvictionPlan {
        let Some(choice) = self.first_to_go(survey) else { return EvictionPlan::default() };
        let mut queues = Vec::with_capacity(survey.groups);
        for (id, group) in self.groups.iter() {
            for kind in choice.kinds() {
                if group.queue(kind).len() > 0 && self.is_evictable_in(choice.tier, id) {
                    queues.extend(
                        run_appended_at(group, kind).map(|at| Reverse((at, id.queue(kind)))),
                    );
                }
            }
        }
        // The queues must not shrink so far that the choice between small and main becomes wrong.
        let words_max =
            (choice.words(survey) / 4).min(choice.words_of_both_stages(survey) / 32).max(1);
        let words_left = words_max.min(survey.groups * PLANNED_WORDS_PER_GROUP);
        let tier = choice.tier;
        EvictionPlan { queues: queues.into(), tier, is_overdue: self.is_overdue, words_left }
    }

    /// The next queue when a namespace is at its maximum.
    pub(crate) fn for_namespace(self, group: GroupId) -> Option<QueueId> {
        let mut survey = EvictionSurvey::default();
        let spare = self.groups.get(group.spare()).filter(|group| group.has_item_segments());
        if let Some(spare) = spare {
            self.measure(&mut survey, self.tier(group.spare()), spare);
        }
        // If the minimum is as large as the maximum, a protected item may have to go after all.
        if let Some(own) = self.groups.get(group.own())
            && !self.retention.never_evicts(group.own())
            && (spare.is_none() || !self.retention.protects(group.own(), self.usage))
        {
            self.measure(&mut survey, EvictionTier::Own, own);
        }
        let choice = self.first_to_go(&survey)?;
        let id = if choice.tier == EvictionTier::Own { group.own() } else { group.spare() };
        let group = self.groups.get(id)?;
        let kinds = choice.kinds().filter(|&kind| group.queue(kind).len() > 0);
        Some(id.queue(kinds.min_by_key(|&kind| group.queue(kind).appended_at(0))?))
    }

    fn first_to_go(self, survey: &EvictionSurvey) -> Option<EvictionChoice> {
        use QueueContent::{Movable, Resident, Stubs};
        let moves_first =
            self.can_move_values && survey.movable_bytes > survey.evictable_bytes / MOVABLE_PART;
        let all: &[_] = if self.has_flash() { &[Resident, Movable, Stubs] } else { &[Resident] };
        let small_of = |tier| {
            // No namespace asks for the excess spares, whatever their size.
            let only_moves = moves_first && tier != EvictionTier::ExcessSpares;
            let contents = if only_moves { &[Movable] } else { all };
            let small = EvictionChoice { tier, stage: QueueStage::Small, contents };
            (small, small.words_of_both_stages(survey))
        };
        let tiers = [EvictionTier::ExcessSpares, EvictionTier::Own, EvictionTier::Spares];
        let (small, words) = tiers.into_iter().map(small_of).find(|&(_, words)| words > 0)?;
        let small_part =
            if small.tier == EvictionTier::Own { SMALL_PART } else { SPARE_SMALL_PART };
        let small_kept = if self.is_overdue { 0 } else { words / small_part };
        let stage =
            if small.words(survey) > small_kept { QueueStage::Small } else { QueueStage::Main };
        Some(EvictionChoice { stage, ..small })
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
            let Reverse((planned_at, queue)) = *oldest;
            let group = order.groups.get(queue.group)?;
            if !order.is_evictable_in(self.tier, queue.group) {
                PeekMut::pop(oldest);
                continue;
            }
            match run_appended_at(group, queue.kind) {
                None => _ = PeekMut::pop(oldest),
                Some(at) if at > planned_at => *oldest = Reverse((at, queue)),
                Some(_) => {
                    let words = run_words(group, queue.kind).min(self.words_left);
                    return Some(EvictionRun { queue, words });
                }
            }
        }
    }

    pub(crate) fn count_scanned(&mut self, words: usize) {
        self.words_left = self.words_left.saturating_sub(words);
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
