//! The requests of a batch that could not be executed at once, and the order among them.
//!
//! Requests for one key travel in groups: any writes, and the reads after them. The open requests of
//! a group are always in one call, and the receiver executes none of them after one that it has
//! skipped. The next group goes when this one is done. So a read can be asked again, or of another
//! owner, without ever seeing a write that follows it.
//!
//! Requests for different keys have no order, because different nodes execute them.

use super::call::ExecuteCall;
use bytes::Bytes;
use ringcached_cluster::PlacedKey;
use ringcached_connections::FORWARDED_COPIES;
use ringcached_protocol::item::{
    Delete, Failure, HashedKey, Key, Op, Request, Timestamp, Wanted, WantedValue,
};
use ringcached_replication::{HashMapByKey, MirrorFetch};
use ringcached_ring::KeyHash;
use ringcached_store::SharedValue;
use ringcached_wire::{WriteAttempt, WriteId, WriteTag};
use smallvec::SmallVec;
use std::cell::{Cell, Ref, RefCell};
use std::iter;
use std::ops::Range;
use std::rc::Rc;

/// Requests that a batch defers before it sends them. Each takes a few hundred bytes until it is
/// answered.
pub(super) const REQUESTS_HIGH: usize = 1024;

// The last request may bring a removal with it.
const _: () = assert!(REQUESTS_HIGH < ringcached_wire::EXECUTE_REQUESTS_MAX);
const _: () = assert!(REQUESTS_HIGH < WriteId::POSITIONS);

/// The deferred requests of one batch, numbered in the order of their arrival.
#[derive(Debug)]
pub(crate) struct DeferredRequests {
    /// A client that does not pipeline sends only one, which then needs no allocation.
    entries: SmallVec<[DeferredRequest; 1]>,
    /// The keys and the small values.
    bytes: SmallVec<[u8; 64]>,
    large_bytes: usize,
    /// It leaves out the first request.
    last_of_key: HashMapByKey<usize>,
    /// The time from which the expiries in the requests count.
    parsed_at: Timestamp,
    write_ids: WriteId,
    open: Cell<usize>,
    /// They arrived together with an earlier batch, which has run into its deadline.
    are_overdue: bool,
}

#[derive(Debug)]
struct DeferredRequest {
    hash: KeyHash,
    /// Its owners by the view of the batch that has deferred it.
    placed: Option<PlacedKey>,
    /// The key is followed by the value, unless that is large.
    key: Range<usize>,
    value_end: usize,
    large_value: Option<SharedValue>,
    mirror_fetch: Option<Box<MirrorFetch>>,
    /// Whether it is a write that has yet to replace the mirror of its key.
    owes_mirror: Cell<bool>,
    op: Op<'static>,
    wanted: Wanted,
    reads: bool,
    /// It means nothing for a read.
    tag: Cell<WriteTag>,
    /// Whether an earlier request of the batch writes the same key.
    follows_write: bool,
    /// Whether it writes, and the previous request for its key reads or returns its value.
    begins_group: bool,
    /// The neighbours among the requests for the same key.
    previous: Option<usize>,
    next: Option<usize>,
    state: RefCell<State>,
    was_forwarded: Cell<bool>,
}

/// What has become of a request.
#[derive(Debug)]
pub(super) enum State {
    /// It has yet to be executed.
    Open {
        /// The memory that the batch has reserved for its value, if the length is known.
        room_bytes: usize,
    },
    /// It has to be sent again once there is memory for its value.
    Postponed {
        value_len: usize,
    },
    /// It is a read whose client has no room for the value, and has to send it again itself.
    TooLong {
        value_len: usize,
    },
    /// The reply is at this position of a call.
    Answered(Rc<ExecuteCall>, usize),
    Failed(Failure),
    /// It is a read that has to miss: no owner can load its value, or it follows a failed `set` or `delete`,
    /// and may have found the older value.
    Hidden,
    /// The client has been given the reply.
    Delivered,
}

/// The open requests of one group.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyRequests {
    first: usize,
    hash: KeyHash,
}

impl KeyRequests {
    /// The number of the first one.
    pub(super) fn first(self) -> usize {
        self.first
    }

    pub(super) fn hash(self) -> KeyHash {
        self.hash
    }
}

impl DeferredRequests {
    /// The writes get the IDs that begin with `write_ids`.
    #[inline]
    pub(crate) fn new(parsed_at: Timestamp, write_ids: WriteId) -> Self {
        Self {
            entries: SmallVec::new(),
            bytes: SmallVec::new(),
            large_bytes: 0,
            last_of_key: HashMapByKey::default(),
            parsed_at,
            write_ids,
            open: Cell::new(0),
            are_overdue: false,
        }
    }

    /// Records that these requests have waited behind a batch that ran into its deadline.
    pub(crate) fn mark_overdue(&mut self) {
        self.are_overdue = true;
    }

    pub(super) fn are_overdue(&self) -> bool {
        self.are_overdue
    }

    /// Makes room for this many more reads with keys of this length.
    pub(crate) fn reserve(&mut self, reads: usize, key_len: usize) {
        self.entries.reserve(reads);
        self.bytes.reserve(reads * key_len);
        self.last_of_key.reserve(reads);
    }

    /// Adds a request. Its value is copied, unless it is `large_value`.
    pub(crate) fn push(&mut self, request: &Request<'_>, large_value: Option<&SharedValue>) {
        let number = self.entries.len();
        let previous = if number == 0 {
            None
        } else {
            let hash = request.key.hash;
            self.last_of_key.insert(hash, number).or(self.is_first_key(hash).then_some(0))
        };
        let mut follows_write = false;
        let mut begins_group = false;
        if let Some(previous) = previous {
            let previous = &mut self.entries[previous];
            previous.next = Some(number);
            follows_write = previous.follows_write || !previous.reads;
            // A retried `gat` returns the value that it finds then, so it must not be overtaken either.
            let follows_gat =
                matches!(previous.op, Op::Get(_)) && !matches!(request.op, Op::Get(_));
            begins_group = previous.reads && !request.reads() || follows_gat;
        }
        let key = request.key.bytes();
        let small_value = if large_value.is_some() { b"" } else { request.op.value() };
        let key_start = self.bytes.len();
        self.bytes.reserve(key.len() + small_value.len());
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(small_value);
        self.large_bytes += request.op.value().len() - small_value.len();
        self.entries.push(DeferredRequest {
            hash: request.key.hash,
            placed: None,
            key: key_start..key_start + key.len(),
            value_end: self.bytes.len(),
            large_value: large_value.cloned(),
            mirror_fetch: None,
            owes_mirror: Cell::new(false),
            op: request.op.with_value(b""),
            wanted: request.wanted,
            reads: request.reads(),
            tag: Cell::new(WriteTag {
                id: self.write_ids.at(number),
                attempt: WriteAttempt::First { sent_ms: 0 },
            }),
            follows_write,
            begins_group,
            previous,
            next: None,
            state: RefCell::new(State::Open { room_bytes: 0 }),
            was_forwarded: Cell::new(false),
        });
        self.open.set(self.open.get() + 1);
    }

    /// Adds a removal or an inquiry, which stands in for an earlier write of this key.
    pub(crate) fn push_follow_up(&mut self, key: HashedKey<'_>, tag: WriteTag) {
        let op = Op::Delete(Delete::default());
        self.push(&Request { key, op, wanted: Wanted::NOTHING }, None);
        self.tag_last(tag);
    }

    /// Gives the last request a tag that was chosen elsewhere.
    pub(crate) fn tag_last(&mut self, tag: WriteTag) {
        self.entries[self.len() - 1].tag.set(tag);
    }

    pub(super) fn is_answered(&self, number: usize) -> bool {
        matches!(*self.state(number), State::Answered(..))
    }

    pub(super) fn tag(&self, number: usize) -> WriteTag {
        self.entries[number].tag.get()
    }

    /// The tag of a request that is sent at this time of the clock of versions, unless it only reads.
    #[inline]
    pub(super) fn tag_to_send(&self, number: usize, now: Timestamp) -> Option<WriteTag> {
        let entry = &self.entries[number];
        if entry.reads {
            return None;
        }
        let mut tag = entry.tag.get();
        if let WriteAttempt::First { sent_ms } = &mut tag.attempt {
            *sent_ms = now.unix_ms();
            entry.tag.set(tag);
        }
        Some(tag)
    }

    /// Records that the last attempt at a write may have been executed, so that the next is a retry.
    pub(super) fn mark_in_doubt(&self, number: usize) {
        let entry = &self.entries[number];
        let WriteTag { id, attempt } = entry.tag.get();
        if let WriteAttempt::First { sent_ms } | WriteAttempt::Relayed { sent_ms } = attempt {
            entry.tag.set(WriteTag { id, attempt: WriteAttempt::Retry { first_sent_ms: sent_ms } });
        }
    }

    /// Whether a write may have been executed by an attempt that has not been answered for good.
    pub(super) fn is_in_doubt(&self, number: usize) -> bool {
        self.tag(number).attempt.is_retry()
    }

    /// The earlier requests for the same key, the latest first.
    pub(super) fn before(&self, number: usize) -> impl Iterator<Item = usize> {
        iter::successors(self.entries[number].previous, |&number| self.entries[number].previous)
    }

    /// The later requests for the same key.
    pub(super) fn after(&self, number: usize) -> impl Iterator<Item = usize> {
        iter::successors(self.entries[number].next, |&number| self.entries[number].next)
    }

    /// Whether a request [outdates](Op::outdates_item) the item of its key.
    #[inline]
    pub(super) fn outdates_item(&self, number: usize) -> bool {
        let entry = &self.entries[number];
        entry.op.outdates_item() && !entry.tag.get().attempt.spares_other_items()
    }

    /// Whether a request [discards](Op::discards_value) the value of its key.
    pub(super) fn discards_value(&self, number: usize) -> bool {
        self.outdates_item(number) && self.entries[number].op.discards_value()
    }

    /// Saves the first attempt for the last request a lookup in the ring.
    pub(crate) fn place_last(&mut self, placed: PlacedKey) {
        if let Some(entry) = self.entries.last_mut() {
            entry.placed = Some(placed);
        }
    }

    /// The owners of a key. They only hold until the batch that has deferred the requests ends.
    pub(super) fn placed(&self, key: KeyRequests) -> Option<PlacedKey> {
        self.entries[key.first].placed
    }

    /// Has the result of the last request mirrored.
    pub(crate) fn mirror_last(&mut self, fetch: MirrorFetch) {
        if let Some(entry) = self.entries.last_mut() {
            entry.mirror_fetch = Some(Box::new(fetch));
            entry.owes_mirror.set(!entry.reads);
        }
    }

    pub(super) fn mirror_fetch(&self, number: usize) -> Option<&MirrorFetch> {
        self.entries[number].mirror_fetch.as_deref()
    }

    /// The fetch of a write that is to replace this node's mirror. It is only returned once.
    pub(super) fn take_mirrored_write(&self, number: usize) -> Option<&MirrorFetch> {
        if self.entries[number].owes_mirror.take() { self.mirror_fetch(number) } else { None }
    }

    pub(super) fn hash(&self, number: usize) -> KeyHash {
        self.entries[number].hash
    }

    /// Whether a request for this key has been deferred, so that later ones have to follow it.
    #[inline]
    pub(crate) fn has_key(&self, hash: KeyHash) -> bool {
        self.is_first_key(hash) || self.last_of_key.contains_key(&hash)
    }

    fn is_first_key(&self, hash: KeyHash) -> bool {
        self.entries.first().is_some_and(|first| first.hash == hash)
    }

    pub(crate) fn len(&self) -> usize {
        self.entries.len()
    }

    /// Whether there are too many requests to add another.
    pub(crate) fn is_full(&self) -> bool {
        self.len() >= REQUESTS_HIGH
    }

    /// The bytes of all keys and values.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes.len() + self.large_bytes
    }

    /// The bytes of memory that the requests take until they are answered. Large values are shared.
    pub(super) fn memory_bytes(&self) -> usize {
        let entries = self.len() * size_of::<DeferredRequest>();
        entries + FORWARDED_COPIES * self.bytes.len() + self.large_bytes
    }

    pub(crate) fn get(&self, number: usize) -> Request<'_> {
        let entry = &self.entries[number];
        let key = Key::new(&self.bytes[entry.key.clone()]).expect("it was a key before");
        let small_value = &self.bytes[entry.key.end..entry.value_end];
        let op = entry.op.with_value(entry.large_value.as_ref().map_or(small_value, AsRef::as_ref));
        Request { key: HashedKey { key, hash: entry.hash }, op, wanted: entry.wanted }
    }

    pub(super) fn large_value(&self, number: usize) -> Option<&SharedValue> {
        self.entries[number].large_value.as_ref()
    }

    /// The large values among these requests.
    pub(super) fn large_values(&self, numbers: &[usize]) -> Vec<Bytes> {
        let values = numbers.iter().filter_map(|&number| self.large_value(number));
        values.cloned().map(Bytes::from_owner).collect()
    }

    /// The memory that is reserved for the value of an open request: the one in its reply, or the one
    /// whose copies were postponed. None if it needs no memory.
    pub(super) fn room_for_value(&self, number: usize) -> Option<usize> {
        let State::Open { room_bytes } = *self.state(number) else { return None };
        (self.wants_value(number) || room_bytes > 0).then_some(room_bytes)
    }

    pub(super) fn wants_value(&self, number: usize) -> bool {
        self.entries[number].wanted.value != WantedValue::No
    }

    pub(super) fn parsed_at(&self) -> Timestamp {
        self.parsed_at
    }

    /// Whether a request only [reads](Request::reads).
    pub(super) fn reads(&self, number: usize) -> bool {
        self.entries[number].reads
    }

    /// The first group with open requests of each key.
    pub(super) fn open_keys(&self) -> impl Iterator<Item = KeyRequests> {
        let is_first = |&(number, _): &(usize, &DeferredRequest)| {
            self.is_open(number) && !self.before(number).any(|earlier| self.is_open(earlier))
        };
        let firsts = self.entries.iter().enumerate().filter(is_first);
        firsts.map(|(first, entry)| KeyRequests { first, hash: entry.hash })
    }

    /// The open requests of a group, in order.
    pub(super) fn open_of(&self, key: KeyRequests) -> impl Iterator<Item = usize> {
        self.group(key).filter(|&number| self.is_open(number))
    }

    fn group(&self, key: KeyRequests) -> impl Iterator<Item = usize> {
        let next = |&number: &usize| {
            self.entries[number].next.filter(|&next| !self.entries[next].begins_group)
        };
        iter::successors(Some(key.first), next)
    }

    /// The next group with open requests, once this one has none. If a request of this group is
    /// postponed, so are all later ones.
    pub(super) fn next_group(&self, key: KeyRequests) -> Option<KeyRequests> {
        let is_postponed = |number| matches!(*self.state(number), State::Postponed { .. });
        let all = iter::successors(Some(key.first), |&number| self.entries[number].next);
        let mut open = all.filter(|&number| self.is_open(number));
        if self.group(key).any(is_postponed) {
            open.for_each(|number| _ = self.set_state(number, State::Postponed { value_len: 0 }));
            return None;
        }
        open.next().map(|first| KeyRequests { first, ..key })
    }

    /// Whether a request is open, or another group waits for it.
    pub(super) fn leaves_work(&self, number: usize) -> bool {
        self.is_open(number)
            || self.entries[number].next.is_some_and(|next| self.entries[next].begins_group)
    }

    /// Whether a group has open requests, or another group waits for it.
    pub(super) fn group_leaves_work(&self, key: KeyRequests) -> bool {
        self.group(key).any(|number| self.leaves_work(number))
    }

    /// Whether any request of a group is open.
    pub(super) fn has_open(&self, key: KeyRequests) -> bool {
        self.open_of(key).next().is_some()
    }

    /// Whether all open requests of a group are reads, so that any owner may answer them.
    pub(super) fn only_reads(&self, key: KeyRequests) -> bool {
        self.open_of(key).all(|number| self.reads(number))
    }

    /// Whether the open reads for a key should go to its primary even if another owner is nearer.
    /// The copy of an earlier write may still be on its way, `me` describes the primary's item, and
    /// only the primary invalidates mirrors.
    pub(super) fn needs_primary(&self, key: KeyRequests) -> bool {
        let mut open = self.open_of(key).map(|number| &self.entries[number]);
        open.any(|entry| {
            let wants_term =
                entry.mirror_fetch.as_ref().is_some_and(|fetch| fetch.request().wants_term);
            entry.follows_write || entry.wanted.footprint || wants_term
        })
    }

    pub(super) fn is_open(&self, number: usize) -> bool {
        matches!(*self.state(number), State::Open { .. })
    }

    pub(super) fn is_any_open(&self) -> bool {
        self.open.get() > 0
    }

    pub(super) fn state(&self, number: usize) -> Ref<'_, State> {
        self.entries[number].state.borrow()
    }

    /// Changes the state of a request, and returns the old one.
    pub(super) fn set_state(&self, number: usize, state: State) -> State {
        let is_open = matches!(state, State::Open { .. });
        self.open.set(self.open.get() + usize::from(is_open) - usize::from(self.is_open(number)));
        self.entries[number].state.replace(state)
    }

    pub(super) fn mark_forwarded(&self, number: usize) {
        self.entries[number].was_forwarded.set(true);
    }

    /// Whether another node has been asked to execute a request.
    pub(super) fn was_forwarded(&self, number: usize) -> bool {
        self.entries[number].was_forwarded.get()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringcached_protocol::item::Get;

    const READ: Op<'_> = Op::Get(Get { touch: None, recache: None, unseen: false });

    fn deferred(requests: &[(&str, Op<'_>)]) -> DeferredRequests {
        let mut deferred = DeferredRequests::new(Timestamp::default(), WriteId::default());
        for &(key, op) in requests {
            let key = HashedKey::new(0, Key::new(key.as_bytes()).unwrap());
            deferred.push(&Request { key, op, wanted: Wanted::NOTHING }, None);
        }
        deferred
    }

    fn open_by_key(deferred: &DeferredRequests) -> Vec<(Vec<usize>, bool)> {
        let describe = |key| (deferred.open_of(key).collect(), deferred.only_reads(key));
        deferred.open_keys().map(describe).collect()
    }

    #[test]
    fn a_write_waits_for_the_reads_before_it_and_takes_those_after_it_along() {
        let delete = Op::Delete(Delete::default());
        let deferred =
            deferred(&[("a", READ), ("b", READ), ("a", delete), ("a", delete), ("a", READ)]);
        assert_eq!(open_by_key(&deferred), [(vec![0], true), (vec![1], true)]);
        let first = deferred.open_keys().next().unwrap();
        for number in [0, 1] {
            deferred.set_state(number, State::Delivered);
        }
        assert_eq!([0, 1].map(|number| deferred.leaves_work(number)), [true, false]);
        let second = deferred.next_group(first).unwrap();
        assert_eq!(deferred.open_of(second).collect::<Vec<_>>(), [2, 3, 4]);
    }

    #[test]
    fn a_write_is_postponed_with_the_read_before_it() {
        let deferred = deferred(&[("a", READ), ("a", Op::Delete(Delete::default())), ("a", READ)]);
        let first = deferred.open_keys().next().unwrap();
        deferred.set_state(0, State::Postponed { value_len: 1 });
        assert!(deferred.next_group(first).is_none() && !deferred.is_any_open());
    }

    #[test]
    fn a_read_after_a_finished_write_still_needs_the_primary() {
        let delete = Op::Delete(Delete::default());
        let deferred = deferred(&[("a", delete), ("a", READ), ("a", READ), ("b", READ)]);
        for number in [0, 1] {
            deferred.set_state(number, State::Delivered);
        }
        let needs: Vec<_> = deferred.open_keys().map(|key| deferred.needs_primary(key)).collect();
        assert_eq!(needs, [true, false]);
    }
}
