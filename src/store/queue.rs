//! A queue of segments. Records are appended to the last segment, and considered for eviction at
//! the first, oldest first.

use super::arena::{SEGMENT_WORDS, Segment};
use super::record::Record;
use std::collections::VecDeque;
use std::sync::Arc;

/// A segment and its number.
pub(super) type NumberedSegment = (u32, Arc<Segment>);

/// One of a stripe's queues.
#[derive(Debug, Default)]
pub(super) struct Queue {
    segments: VecDeque<NumberedSegment>,
    /// Words of all segments.
    size: usize,
    /// The word in the first segment where the eviction scan continues.
    cursor: u32,
}

/// A segment that is being compacted. It is no longer in its queue.
#[derive(Debug)]
pub(super) struct Victim {
    pub(super) segment: NumberedSegment,
    pub(super) cursor: u32,
}

impl Victim {
    pub(super) fn words_left(&self) -> usize {
        (self.segment.1.filled() - self.cursor) as usize
    }
}

/// Words scanned between two searches for a segment to compact.
pub(super) const VICTIM_SEARCH_WORDS: usize = SEGMENT_WORDS / 8;

/// The result of one step of the eviction scan.
pub(super) enum Front {
    /// The record in this segment at this word.
    Record(NumberedSegment, u32),
    /// A segment that was scanned to its end, and is no longer in the queue.
    Empty(NumberedSegment),
    /// The queue has no segments.
    Nothing,
}

impl Queue {
    pub(super) const EMPTY: Self = Self { segments: VecDeque::new(), size: 0, cursor: 0 };

    pub(super) fn len(&self) -> usize {
        self.segments.len()
    }

    /// Words written that were not scanned yet.
    pub(super) fn words(&self) -> usize {
        let Some((_, last)) = self.segments.back() else { return 0 };
        self.size - last.words.len() + last.filled() as usize - self.cursor as usize
    }

    /// The last segment, if it has room for a record of this length.
    #[inline]
    pub(super) fn tail(&self, words: usize) -> Option<&NumberedSegment> {
        let last = self.segments.back()?;
        last.1.has_room(words).then_some(last)
    }

    pub(super) fn extend(&mut self, segment: NumberedSegment) {
        self.size += segment.1.words.len();
        self.segments.push_back(segment);
    }

    /// Advances the scan by one record, or takes out the first segment if it was scanned to its
    /// end.
    pub(super) fn step(&mut self) -> Front {
        let Some((number, segment)) = self.segments.front().cloned() else {
            return Front::Nothing;
        };
        if self.cursor < segment.filled() {
            let word = self.cursor;
            self.cursor += Record::at(&segment, word).words() as u32;
            return Front::Record((number, segment), word);
        }
        self.take_first().map_or(Front::Nothing, Front::Empty)
    }

    /// Takes out the first segment, which must have no live records.
    pub(super) fn take_first(&mut self) -> Option<NumberedSegment> {
        let first = self.segments.pop_front()?;
        debug_assert_eq!(first.1.live(), 0, "a live record was passed over");
        self.cursor = 0;
        self.size -= first.1.words.len();
        Some(first)
    }

    /// Takes out the segment with the smallest live part, if its live words are fewer than `below`.
    pub(super) fn take_emptiest(&mut self, below: u32) -> Option<NumberedSegment> {
        let (at, live) = self.emptiest()?;
        if live >= below {
            return None;
        }
        let segment = self.segments.remove(at)?;
        self.size -= segment.1.words.len();
        Some(segment)
    }

    /// The live words of the segment with the smallest live part, scaled to a segment of
    /// [`SEGMENT_WORDS`].
    pub(super) fn fewest_live(&self) -> Option<u32> {
        self.emptiest().map(|(_, live)| live)
    }

    /// The segment with the smallest live part. The last segment is excluded because it is being
    /// filled, and the first while it is being scanned. So is one without dead records: its copy might
    /// be no fuller, and would be compacted again without end.
    fn emptiest(&self) -> Option<(usize, u32)> {
        let last = self.segments.len().checked_sub(1)?;
        let first = usize::from(self.cursor > 0);
        let middle = self.segments.iter().enumerate().take(last).skip(first);
        let middle = middle.filter(|(_, (_, it))| it.live() < it.filled().max(1));
        let scaled = |segment: &Segment| {
            (segment.live() as usize * SEGMENT_WORDS / segment.words.len()) as u32
        };
        middle.map(|(at, (_, segment))| (at, scaled(segment))).min_by_key(|&(_, live)| live)
    }

    /// About when the next record of the scan was appended. A segment that is scanned to its end counts
    /// as the oldest of all, because it can be freed at no cost.
    pub(super) fn front_appended_at(&self) -> Option<u64> {
        let (_, segment) = self.segments.front()?;
        Some(if self.cursor < segment.filled() { segment.appended_at(self.cursor) } else { 0 })
    }

    /// Whether the scan can take a step without coming to a record that `is_needed`.
    pub(super) fn has_free_step(&self, is_needed: impl FnOnce(Record<'_>) -> bool) -> bool {
        self.segments.front().is_some_and(|(_, segment)| {
            self.cursor >= segment.filled() || !is_needed(Record::at(segment, self.cursor))
        })
    }
}
