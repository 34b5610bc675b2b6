//! The calls to one peer that are in flight, each with a deadline.

use crate::completion::{CallOutcome, Completion};
use crate::copy_memory::CountedCopies;
use ringcached_links::CALL_MS;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::KeyHash;
use std::sync::Arc;

/// Maximum unfinished calls to one peer. Each belongs to one batch of a connection, and the low
/// bits of a call number address this many places.
const CALLS_MAX: usize = 1 << 16;

/// One call in flight.
#[derive(Debug)]
pub struct Call {
    /// The batch that waits for the outcome, and the number of this call within the batch.
    pub waiter: (Arc<Completion>, u16),
    /// The keys of the writes whose copies the call carries.
    pub keys: Vec<KeyHash>,
    /// The memory of those copies, which the link holds until the call ends.
    pub counted: Option<CountedCopies>,
    /// Whether one of the writes is acknowledged even if the call fails.
    pub is_optional: bool,
    /// The mirrors that the call invalidates.
    pub holdings: Vec<Holding>,
    /// Whether the call forwards requests.
    pub forwards_requests: bool,
    /// The call ends at this time, answered or not.
    pub deadline: Timestamp,
}

impl Call {
    /// A call without copies or requests, which is this one among those of a completion.
    #[inline]
    pub fn awaited_by(completion: &Arc<Completion>, number: u16, now: Timestamp) -> Self {
        Self {
            waiter: (Arc::clone(completion), number),
            keys: Vec::new(),
            counted: None,
            is_optional: false,
            holdings: Vec::new(),
            forwards_requests: false,
            deadline: now.after_ms(CALL_MS),
        }
    }

    pub(crate) fn is_awaited_invalidation(&self) -> bool {
        let (completion, number) = &self.waiter;
        !self.holdings.is_empty() && completion.is_open(*number)
    }

    /// Reports the outcome to the batch that waits for it.
    pub fn end(&self, outcome: CallOutcome) {
        let (completion, number) = &self.waiter;
        completion.answer(*number, outcome);
    }
}

/// One mirror on another node. If that node fetches the item again, it is another one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Holding {
    /// The key of the item.
    pub hash: KeyHash,
    /// Tells it from earlier and later mirrors of the key.
    pub serial: u32,
}

/// The calls in flight by call number. The low half of a number is an index into the table. The
/// high half counts how often the entry was used, so a late reply never matches a newer call.
#[derive(Debug, Default)]
pub(crate) struct CallTable {
    entries: Vec<CallEntry>,
    free: Vec<u16>,
    /// No call is past its deadline before this time. None without calls.
    next_deadline: Option<Timestamp>,
}

#[derive(Debug, Default)]
struct CallEntry {
    uses: u16,
    call: Option<Call>,
}

impl CallTable {
    /// Adds a call and returns its number. Returns the call itself if too many are in flight.
    pub(crate) fn begin(&mut self, call: Call) -> Result<u32, Call> {
        let index = match self.free.pop() {
            Some(index) => index,
            None if self.entries.len() < CALLS_MAX => {
                self.entries.push(CallEntry::default());
                (self.entries.len() - 1) as u16
            }
            None => return Err(call),
        };
        let next = self.next_deadline.map_or(call.deadline, |next| next.min(call.deadline));
        self.next_deadline = Some(next);
        let CallEntry { uses, call: entry } = &mut self.entries[usize::from(index)];
        *entry = Some(call);
        Ok(u32::from(*uses) << 16 | u32::from(index))
    }

    /// Removes the call with this number.
    pub(crate) fn end(&mut self, number: u32) -> Option<Call> {
        let index = number as u16;
        let CallEntry { uses, call } = self.entries.get_mut(usize::from(index))?;
        if u32::from(*uses) != number >> 16 {
            return None;
        }
        let call = call.take()?;
        *uses = uses.wrapping_add(1);
        self.free.push(index);
        Some(call)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Call> {
        self.entries.iter().flat_map(|entry| &entry.call)
    }

    /// Removes all calls past their deadline.
    pub(crate) fn overdue(&mut self, now: Timestamp) -> Vec<Call> {
        if self.next_deadline.is_none_or(|next| now < next) {
            return Vec::new();
        }
        let overdue = self.take(|call| call.deadline <= now);
        self.next_deadline = self.iter().map(|call| call.deadline).min();
        overdue
    }

    /// Removes all calls.
    pub(crate) fn all(&mut self) -> Vec<Call> {
        self.take(|_| true)
    }

    /// The numbers of the calls that match.
    pub(crate) fn numbers_matching(
        &self,
        matches: impl Fn(&Call) -> bool,
    ) -> impl Iterator<Item = u32> {
        let is_match = move |entry: &CallEntry| entry.call.as_ref().is_some_and(&matches);
        let entries = (0..).zip(&self.entries).filter(move |(_, entry)| is_match(entry));
        entries.map(|(index, entry): (u32, _)| u32::from(entry.uses) << 16 | index)
    }

    /// Whether the call with this number is still in flight.
    pub(crate) fn is_in_flight(&self, number: u32) -> bool {
        let entry = self.entries.get(usize::from(number as u16));
        entry.is_some_and(|entry| u32::from(entry.uses) == number >> 16 && entry.call.is_some())
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len() - self.free.len()
    }

    fn take(&mut self, matches: impl Fn(&Call) -> bool) -> Vec<Call> {
        let mut removed = Vec::new();
        for (index, CallEntry { uses, call }) in self.entries.iter_mut().enumerate() {
            if call.as_ref().is_some_and(&matches) {
                removed.extend(call.take());
                *uses = uses.wrapping_add(1);
                self.free.push(index as u16);
            }
        }
        removed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(deadline_ms: u64) -> Call {
        let deadline = Timestamp::from_unix_ms(deadline_ms);
        Call { deadline, ..Call::awaited_by(&Arc::new(Completion::for_all(1)), 0, deadline) }
    }

    #[test]
    fn a_late_reply_matches_no_newer_call() {
        let mut calls = CallTable::default();
        let first = calls.begin(call(1)).unwrap();
        assert!(calls.end(first).is_some());
        let second = calls.begin(call(1)).unwrap();
        assert_ne!(first, second);
        assert!(calls.end(first).is_none());
        assert!(calls.end(second).is_some());
        assert!(calls.end(77).is_none());
    }

    #[test]
    fn overdue_calls_are_removed_once() {
        let mut calls = CallTable::default();
        calls.begin(call(10)).unwrap();
        let late = calls.begin(call(20)).unwrap();
        assert_eq!(calls.overdue(Timestamp::from_unix_ms(15)).len(), 1);
        assert_eq!(calls.overdue(Timestamp::from_unix_ms(15)).len(), 0);
        assert_eq!(calls.len(), 1);
        assert!(calls.end(late).is_some());
    }

    #[test]
    fn the_number_of_calls_in_flight_is_limited() {
        let mut calls = CallTable::default();
        for _ in 0..CALLS_MAX {
            calls.begin(call(1)).unwrap();
        }
        assert!(calls.begin(call(1)).is_err());
        assert_eq!(calls.all().len(), CALLS_MAX);
        assert!(calls.begin(call(1)).is_ok());
    }
}
