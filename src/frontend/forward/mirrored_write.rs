//! Writes that replace this node's mirror of their key. The primary sends no invalidation for them,
//! so each has to end up here, whatever becomes of it.

use super::requests::DeferredRequests;
use bytes::Bytes;
use ringcached_calls::Value;
use ringcached_protocol::item::{Request, Response};
use ringcached_replication::{FetchedItem, Worker};
use ringcached_ring::NodeId;
use ringcached_wire::Reply;

/// Replaces the mirror as soon as `source` has given its final reply, because the rest of the batch may
/// take much longer.
pub(super) fn end(
    requests: &DeferredRequests,
    number: usize,
    source: NodeId,
    reply: &Reply<Value<'_>>,
    worker: &Worker,
) {
    let Some(fetch) = requests.take_mirrored_write(number) else { return };
    let Request { key, op, .. } = requests.get(number);
    let large_value = requests.large_value(number).cloned().map(Bytes::from_owner);
    let value = large_value.as_ref().map_or(Value::Small(op.value()), Value::Large);
    let item = match *reply {
        Reply::ForMirror(Response { item: Some(facts), .. }, _, terms) => {
            Some(FetchedItem { source, facts, terms, value })
        }
        _ => None,
    };
    worker.mirrors().end_write(key, fetch, item.as_ref(), worker.store());
}

/// Gives the mirror up, if its write was sent and has not ended.
pub(super) fn abandon(requests: &DeferredRequests, number: usize, worker: &Worker) {
    if requests.take_mirrored_write(number).is_some() && requests.was_forwarded(number) {
        worker.mirrors().abandon_write(requests.hash(number), worker.clock().now());
    }
}
