//! The messages of one batch of requests to other nodes: forwarded requests, and copies of items
//! that were written here.

use super::completion::{CallSet, Completion};
use super::reply_memory::ReplyShare;
use ringcached_protocol::item::{Expiry, Timestamp, Version};
use ringcached_protocol::memcache::Protocol;
use ringcached_ring::NodeId;
use ringcached_store::StoredItem;
use ringcached_wire::{EXECUTE_REQUESTS_MAX, REPLICATE_ITEMS_MAX};
use smallvec::SmallVec;
use std::sync::Arc;

/// Bytes that a batch collects for other nodes before it sends them.
pub const BATCH_BYTES_HIGH: usize = 256 << 10;

/// Bytes after which one bulk transfer message takes no more items. The buffers stay in a core's
/// cache and below the allocator's threshold for mapping new memory. The message header is still
/// negligible.
const BULK_TURN_BYTES: usize = 56 << 10;

/// Bytes that are allocated at once for a bulk transfer message, so that its last item usually
/// fits. The allocator maps new memory from 64 KiB on.
pub const BULK_TURN_ROOM_BYTES: usize = BULK_TURN_BYTES + (4 << 10);

/// Everything that one batch sends, gathered until the batch ends: one message for each node and
/// purpose.
#[derive(Debug, Default)]
pub(crate) struct OutgoingBatch {
    /// One call for each entry.
    pub(crate) calls: Vec<OutgoingCall>,
    /// Calls that carry copies of what the current request wrote.
    copy_calls: CallSet,
    /// The number of requests and items, and their bytes.
    pub(crate) parts: usize,
    pub(crate) bytes: usize,
    /// For a batch of a slot sync: the time of versions at which its items were known to be current.
    pub(super) transfer_as_of: Option<Timestamp>,
    /// How much of the reply memory the replies may use.
    pub(crate) share: ReplyShare,
}

/// One call to one node.
#[derive(Debug)]
pub(crate) struct OutgoingCall {
    pub(crate) to: NodeId,
    pub(crate) body: CallBody,
    /// The requests, or the keys and values of the items, one after the other.
    pub(crate) bytes: Vec<u8>,
    /// Bytes of copies that were handed to the link, which keeps them until they are sent.
    sent_bytes: usize,
    /// Whether the call has copies, or a request that is no read.
    writes: bool,
    /// Whether the batch waits for the end of the call.
    pub(super) is_awaited: bool,
    /// Whether the call has a copy that may have been replaced without this node's knowledge.
    pub(super) has_unconfirmed: bool,
}

#[derive(Debug)]
pub(crate) enum CallBody {
    Execute { executor: ringcached_wire::ExecuteAs, requests: SmallVec<[BatchedRequest; 1]> },
    Replicate(Vec<BatchedItem>),
}

/// A forwarded request. Its bytes end at `end`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchedRequest {
    pub(crate) protocol: Protocol,
    pub(crate) end: usize,
}

/// A copied item. Its key ends at `key_end`, and its value at `value_end`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchedItem {
    /// The slot to mark as stale if the copy fails.
    slot: Option<u32>,
    key_end: usize,
    value_end: usize,
    version: Version,
    expiry: Expiry,
    meta: Option<ItemMeta>,
}

#[derive(Clone, Copy, Debug)]
struct ItemMeta {
    cas: u64,
    flags: u32,
    stale: bool,
    won: bool,
}

/// The place of the reply to a forwarded request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestRef {
    /// The number of the call within the batch.
    pub(crate) call: u16,
    /// The number of the request within the call.
    pub(crate) request: u16,
}

impl OutgoingBatch {
    pub(crate) fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Whether the batch is large enough to be sent before more is added.
    pub(crate) fn is_full(&self) -> bool {
        let bytes_high =
            if self.transfer_as_of.is_some() { BULK_TURN_BYTES } else { BATCH_BYTES_HIGH };
        self.parts >= EXECUTE_REQUESTS_MAX.min(REPLICATE_ITEMS_MAX) || self.bytes >= bytes_high
    }

    /// Counts finished replies that are held back until other nodes have answered.
    pub(crate) fn add_held_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Creates a batch for a slot sync, whose items are current at this time of versions.
    pub(crate) fn for_transfer(as_of: Timestamp) -> Self {
        Self { transfer_as_of: Some(as_of), ..Self::default() }
    }

    /// Adds a request, given in parts, for the node that executes it.
    pub(crate) fn add_request(
        &mut self,
        to: NodeId,
        executor: ringcached_wire::ExecuteAs,
        protocol: Protocol,
        is_read: bool,
        parts: &[&[u8]],
    ) -> RequestRef {
        let fits = |body: &CallBody| match body {
            CallBody::Execute { executor: other, .. } => *other == executor,
            CallBody::Replicate(_) => false,
        };
        let call =
            self.call_to(to, fits, || CallBody::Execute { executor, requests: SmallVec::new() });
        let OutgoingCall { body, bytes, writes, is_awaited, .. } =
            &mut self.calls[usize::from(call)];
        *writes |= !is_read;
        *is_awaited = true;
        let len = parts.iter().map(|part| part.len()).sum();
        bytes.reserve(len);
        for part in parts {
            bytes.extend_from_slice(part);
        }
        let CallBody::Execute { requests, .. } = body else {
            unreachable!("the call was chosen for requests")
        };
        requests.push(BatchedRequest { protocol, end: bytes.len() });
        self.parts += 1;
        self.bytes += len;
        let request = requests.len() as u16 - 1;
        RequestRef { call, request }
    }

    /// Adds a copy of an item that the current request has written. The reply waits for its
    /// acknowledgement.
    pub(crate) fn add_required_copy(
        &mut self,
        to: NodeId,
        slot: u32,
        key: &[u8],
        item: &StoredItem<'_>,
    ) {
        let call = self.add_copy(to, slot, key, item);
        self.calls[usize::from(call)].is_awaited = true;
        self.copy_calls.push(call);
    }

    /// Adds a copy that needs no acknowledgement.
    pub(crate) fn add_copy(
        &mut self,
        to: NodeId,
        slot: u32,
        key: &[u8],
        item: &StoredItem<'_>,
    ) -> u16 {
        self.add_item(to, Some(slot), key, item)
    }

    /// Adds an item of a slot sync, which is repeated as a whole if a message fails.
    pub(crate) fn add_transferred(&mut self, to: NodeId, key: &[u8], item: &StoredItem<'_>) {
        let call = self.add_item(to, None, key, item);
        self.calls[usize::from(call)].is_awaited = true;
    }

    /// Adds a copy that the receiver keeps only if it can rule out a later write. It is not sent
    /// again if it fails.
    pub(crate) fn add_unconfirmed(&mut self, to: NodeId, key: &[u8], item: &StoredItem<'_>) {
        let call = self.add_item(to, None, key, item);
        self.calls[usize::from(call)].has_unconfirmed = true;
    }

    fn add_item(
        &mut self,
        to: NodeId,
        slot: Option<u32>,
        key: &[u8],
        item: &StoredItem<'_>,
    ) -> u16 {
        let is_replicate = |body: &CallBody| matches!(body, CallBody::Replicate(_));
        let call = self.call_to(to, is_replicate, || CallBody::Replicate(Vec::new()));
        let OutgoingCall { body, bytes, writes, .. } = &mut self.calls[usize::from(call)];
        *writes = true;
        let CallBody::Replicate(items) = body else {
            unreachable!("the call was chosen for copies")
        };
        // The store copies whole words.
        bytes.reserve(key.len() + item.value_len().next_multiple_of(4));
        bytes.extend_from_slice(key);
        let key_end = bytes.len();
        let meta = item.meta();
        let tombstone = item.is_tombstone();
        if !tombstone {
            item.append_value(bytes);
        }
        items.push(BatchedItem {
            slot,
            key_end,
            value_end: bytes.len(),
            version: meta.version,
            expiry: meta.expiry,
            meta: (!tombstone).then_some(ItemMeta {
                cas: meta.cas,
                flags: meta.flags,
                stale: meta.recache.stale,
                won: meta.recache.won,
            }),
        });
        self.parts += 1;
        self.bytes += key.len() + item.value_len();
        call
    }

    /// Ends the current request. Returns the calls that must be acknowledged before the client gets
    /// the reply.
    pub(crate) fn end_request(&mut self) -> CallSet {
        std::mem::take(&mut self.copy_calls)
    }

    fn call_to(
        &mut self,
        to: NodeId,
        fits: impl Fn(&CallBody) -> bool,
        make: impl FnOnce() -> CallBody,
    ) -> u16 {
        let index = self.calls.iter().position(|call| call.to == to && fits(&call.body));
        let index = index.unwrap_or_else(|| {
            // A transfer message is nearly always filled, so its buffer is allocated at full size.
            let capacity = if self.transfer_as_of.is_some() { BULK_TURN_ROOM_BYTES } else { 0 };
            self.calls.push(OutgoingCall {
                to,
                body: make(),
                bytes: Vec::with_capacity(capacity),
                sent_bytes: 0,
                writes: false,
                is_awaited: false,
                has_unconfirmed: false,
            });
            self.calls.len() - 1
        });
        index as u16
    }
}

impl OutgoingCall {
    /// One of the forwarded requests.
    pub(crate) fn request(&self, number: u16) -> (Protocol, &[u8]) {
        let CallBody::Execute { requests, .. } = &self.body else { return (Protocol::Text, b"") };
        let number = usize::from(number);
        let from = number.checked_sub(1).map_or(0, |before| requests[before].end);
        let BatchedRequest { protocol, end } = requests[number];
        (protocol, &self.bytes[from..end])
    }

    /// The bytes of memory that this call occupies, here and in the link.
    pub(crate) fn held(&self) -> usize {
        self.bytes.capacity() + self.sent_bytes
    }

    /// Whether this call has requests to execute, and not copies to store.
    pub(crate) fn has_requests(&self) -> bool {
        matches!(self.body, CallBody::Execute { .. })
    }

    /// Whether all requests of this call are reads.
    pub(crate) fn only_reads(&self) -> bool {
        !self.writes
    }

    /// Whether the other node executes these requests as the primary.
    pub(crate) fn asks_primary(&self) -> bool {
        matches!(self.body, CallBody::Execute { executor: ringcached_wire::ExecuteAs::Primary, .. })
    }

    /// Whether this call repeats reads that another node was late with.
    pub(crate) fn is_hedge(&self) -> bool {
        matches!(
            self.body,
            CallBody::Execute { executor: ringcached_wire::ExecuteAs::HedgedRead, .. }
        )
    }

    /// The forwarded requests, in order.
    pub(crate) fn requests(&self) -> Vec<ringcached_wire::Request<'_>> {
        let CallBody::Execute { requests, .. } = &self.body else { return Vec::new() };
        let mut from = 0;
        let to_wire = |request: &BatchedRequest| {
            let bytes = &self.bytes[std::mem::replace(&mut from, request.end)..request.end];
            let protocol = match request.protocol {
                Protocol::Text => ringcached_wire::ClientProtocol::Text,
                Protocol::Binary => ringcached_wire::ClientProtocol::Binary,
            };
            ringcached_wire::Request { protocol, bytes }
        };
        requests.iter().map(to_wire).collect()
    }

    /// The copied items, in order, with the lifetime that is left at `now`.
    pub(crate) fn items(&self, now: Timestamp) -> Vec<ringcached_wire::ReplicaItem<'_>> {
        let CallBody::Replicate(items) = &self.body else { return Vec::new() };
        let mut from = 0;
        let to_wire = |item: &BatchedItem| {
            let key = &self.bytes[std::mem::replace(&mut from, item.value_end)..item.key_end];
            let value = &self.bytes[item.key_end..item.value_end];
            let body = item.meta.map(|ItemMeta { cas, flags, stale, won }| {
                ringcached_wire::ReplicaBody { cas, flags, stale, won, value }
            });
            let version = item.version.0;
            let left_s = item.expiry.to_left(now);
            ringcached_wire::ReplicaItem { key, version, left_s, body }
        };
        items.iter().map(to_wire).collect()
    }

    /// Frees copies that the link has taken. They are never sent again: if the call fails, their
    /// slots are marked stale.
    pub(crate) fn free_copies(&mut self) {
        if let CallBody::Replicate(items) = &mut self.body {
            *items = Vec::new();
            self.sent_bytes = std::mem::take(&mut self.bytes).len();
        }
    }

    /// The number of items, and the bytes of the whole call.
    pub(crate) fn size(&self) -> (usize, usize) {
        match &self.body {
            CallBody::Execute { .. } => (0, self.bytes.len()),
            CallBody::Replicate(items) => (items.len(), self.bytes.len()),
        }
    }

    /// The slots of the copied items.
    pub(crate) fn slots(&self) -> Vec<u32> {
        match &self.body {
            CallBody::Execute { .. } => Vec::new(),
            CallBody::Replicate(items) => items.iter().filter_map(|item| item.slot).collect(),
        }
    }
}

/// A batch whose calls are in flight.
#[derive(Debug)]
pub(crate) struct SentBatch {
    pub(crate) completion: Arc<Completion>,
    pub(crate) at: Timestamp,
    /// The sent messages. Requests are kept, so that they can be sent again.
    pub(crate) calls: Vec<OutgoingCall>,
}

impl SentBatch {
    /// An empty batch that ends together with `completion`.
    pub(crate) fn waits_for(completion: Arc<Completion>, now: Timestamp) -> Self {
        Self { completion, at: now, calls: Vec::new() }
    }

    /// The number and the receiver of each call.
    pub(crate) fn receivers(&self) -> impl Iterator<Item = (u16, NodeId)> {
        (0..).zip(self.calls.iter().map(|call| call.to))
    }

    /// The receivers of reads that other owners can answer as well.
    pub(crate) fn readers(&self) -> impl Iterator<Item = NodeId> {
        self.calls.iter().filter(|call| call.only_reads()).map(|call| call.to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adds a request of this size to a batch.
    fn batch_with(mut batch: OutgoingBatch, bytes: usize) -> OutgoingBatch {
        let part: &[u8] = &vec![7; bytes];
        batch.add_request(
            NodeId(1),
            ringcached_wire::ExecuteAs::ReplicaRead,
            Protocol::Text,
            true,
            &[part],
        );
        batch
    }

    #[test]
    fn a_transfer_batch_has_its_own_size_limit() {
        assert!(
            !batch_with(OutgoingBatch::for_transfer(Timestamp::default()), BULK_TURN_BYTES - 1)
                .is_full()
        );
        assert!(
            batch_with(OutgoingBatch::for_transfer(Timestamp::default()), BULK_TURN_BYTES)
                .is_full()
        );
        assert!(!batch_with(OutgoingBatch::default(), BATCH_BYTES_HIGH - 1).is_full());
    }

    #[test]
    fn a_transfer_message_is_allocated_at_full_size() {
        let batch = batch_with(OutgoingBatch::for_transfer(Timestamp::default()), BULK_TURN_BYTES);
        assert_eq!(batch.calls[0].bytes.capacity(), BULK_TURN_ROOM_BYTES);
        // A batch that may have a single key allocates no more than it needs.
        assert!(batch_with(OutgoingBatch::default(), 100).calls[0].bytes.capacity() < 1000);
    }
}
