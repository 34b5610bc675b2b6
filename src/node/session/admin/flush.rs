//! `flush_all`, on this node and all others.
//!
//! Live nodes get the version up to which all items are flushed, and the reply waits until they
//! have applied it. Nodes that are down learn the version from the node infos when they return.

use super::Sequel;
use crate::forward::FlushOrder;
use crate::session::batch::RequestBatch;
use crate::session::client::{ClientContext, answer};
use ringcached_net::Output;
use ringcached_protocol::item::{Expiry, Timestamp, Version};
use ringcached_protocol::memcache::ReplyFormat;
use ringcached_protocol::memcache::binary::{self, BinaryRequest, Status};
use ringcached_protocol::memcache::text::{Refusal, reply};
use ringcached_sync::Locked;
use tracing::warn;

/// `delay` is none if the client has sent an invalid one.
pub(super) fn text(
    batch: &mut RequestBatch<'_>,
    delay: Option<i32>,
    noreply: bool,
    out: &mut Output,
) -> Sequel {
    if batch.has_work_for_others() {
        return Sequel::RepeatInNextBatch;
    }
    let client = batch.client();
    client.counters().cmd_flush.add(1);
    if !client.shared().settings.flush_enabled {
        answer(noreply, b"CLIENT_ERROR flush_all not allowed\r\n", out);
        return Sequel::Continue;
    }
    let Some(delay) = delay else {
        answer(noreply, Refusal::BadExptime.reply(), out);
        return Sequel::Continue;
    };
    let format = ReplyFormat::Line { noreply };
    flush_everywhere(batch, delay, &format, out, |out| answer(noreply, reply::OK, out))
}

pub(super) fn binary(
    batch: &mut RequestBatch<'_>,
    request: &BinaryRequest<'_>,
    out: &mut Output,
) -> Sequel {
    if batch.has_work_for_others() {
        return Sequel::RepeatInNextBatch;
    }
    let client = batch.client();
    if !client.shared().settings.flush_enabled {
        binary::reply::status(out.bytes(), &request.header, Status::Unauthenticated);
        return Sequel::Continue;
    }
    client.counters().cmd_flush.add(1);
    flush_everywhere(batch, request.extra_32(0) as i32, &request.reply_format(), out, |out| {
        binary::reply::status_unless_quiet(out.bytes(), request, Status::Done);
    })
}

/// Flushes this node, and makes the reply that `confirm` writes wait for the others.
fn flush_everywhere(
    batch: &mut RequestBatch<'_>,
    delay: i32,
    format: &ReplyFormat<'_>,
    out: &mut Output,
    confirm: impl FnOnce(&mut Output),
) -> Sequel {
    let client = batch.client();
    if let Some(failure) = client.router().write_refusal() {
        client.accounting().count_cause(failure);
        format.render_failure(failure, out.bytes());
        return Sequel::Continue;
    }
    let from = out.bytes().len();
    confirm(out);
    let Some(floor) = flush(client, delay).filter(|_| client.router().is_clustered()) else {
        return Sequel::Continue;
    };
    batch.await_flush(FlushOrder { prefix: Vec::new(), floor }, format, from..out.bytes().len());
    Sequel::EndBatch
}

/// Makes all items unreadable, now or after a delay. The delay ends at the start of its last
/// second, so a delay of one second takes effect at once. Returns up to which version the other
/// nodes have to flush their items, if any.
fn flush(client: ClientContext<'_>, delay: i32) -> Option<Version> {
    let now = client.now();
    client.counters().flushes.add(1);
    let expiry = Expiry::from_client(delay.into(), now);
    let at = match expiry {
        Expiry::At(second) => Timestamp::from_unix_ms(u64::from(second.saturating_sub(1)) * 1000),
        Expiry::Never => now,
    };
    if let Some(requester) = client.requester("flush_all") {
        match expiry.left_s(now).filter(|_| at > now) {
            Some(left_s) => warn!("flush_all by {requester}: all items expire in {left_s} s"),
            None => warn!("flush_all by {requester}: all items are gone"),
        }
    }
    *client.shared().last_flush.locked() = Some((at.max(now), client.address()));
    let store = &client.shared().store;
    client.shared().remotes.queue_flush(store.version_time(at), store.version_time(now));
    store.flush(at.max(now), now)
}
