//! Executes requests for items on this node, for its clients and for other nodes alike. Each
//! protocol has a file of its own. Nothing here knows a connection, or waits.

pub(crate) mod accounting;
mod binary;
pub(crate) mod forwarded;
mod meta;
mod text;

use crate::observe::watch::Topic;
use crate::router::Router;
use accounting::{Accounting, WrittenItem};
use ringcached_net::Output;
use ringcached_protocol::item::{Delete, HashedKey, Op, Outcome, StoreMode, StoreOp};
use ringcached_protocol::memcache::binary::{Status, Verb, reply as binary_reply};
use ringcached_protocol::memcache::meta::MetaCommand;
use ringcached_protocol::memcache::text::{Command, reply, store_name};
use ringcached_protocol::memcache::{ItemCommand, ItemRequest};
use ringcached_store::{SharedValue, Store};
use ringcached_wire::ExecuteAs;

/// Executes requests on this node's store, and writes their replies.
#[derive(Clone, Copy)]
pub(crate) struct Executor<'a> {
    router: &'a Router,
    accounting: Accounting<'a>,
    role: ExecuteAs,
}

/// Only the primary of its key may execute the request. Nothing was changed, counted or written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotPrimary;

/// A value to store.
#[derive(Clone, Copy)]
struct StoredValue<'a> {
    bytes: &'a [u8],
    /// The value's own buffer, if it was not read with the rest of the input.
    shared: Option<&'a SharedValue>,
}

impl<'a> Executor<'a> {
    #[inline]
    pub(crate) fn new(accounting: Accounting<'a>, role: ExecuteAs) -> Self {
        Self { router: accounting.router, accounting, role }
    }

    /// Executes a request whose route ends on this node. The primary executes every request, and
    /// another owner those that change nothing.
    #[inline]
    pub(crate) fn execute(
        &self,
        request: &ItemRequest<'_>,
        body: &[u8],
        out: &mut Output,
    ) -> Result<(), NotPrimary> {
        let key = request.key();
        if request.value_len.is_some() {
            let value = request.value_in(body).map(|bytes| StoredValue { bytes, shared: None });
            self.store(&request.command, key, value, out);
            return Ok(());
        }
        match &request.command {
            ItemCommand::Text(Command::Read(read)) => {
                let is_hit = self.read_one(key, read, out);
                self.accounting.count_reads(is_hit.into(), (!is_hit).into(), read.touch.is_some());
                out.bytes().extend_from_slice(reply::END);
            }
            ItemCommand::Text(Command::Meta(command)) => match command {
                MetaCommand::Get(request) => self.meta_get(request, key, out)?,
                MetaCommand::Delete(request) => self.meta_delete(request, key, out),
                MetaCommand::Count(head) => self.meta_count(head, key, out),
                MetaCommand::Debug { key: written, .. } => self.meta_debug(written, key, out),
                MetaCommand::Set(_) => {}
            },
            &ItemCommand::Text(Command::Delete { noreply, .. }) => self.delete(key, noreply, out),
            &ItemCommand::Text(Command::Count { kind, delta, noreply, .. }) => {
                self.count(kind, key, delta, noreply, out);
            }
            &ItemCommand::Text(Command::Touch { exptime, noreply, .. }) => {
                self.touch(key, exptime, noreply, out);
            }
            ItemCommand::Text(_) => {}
            ItemCommand::Binary(request) => match request.verb {
                Verb::Get { with_key, .. } => self.binary_get(request, key, with_key, out),
                Verb::Touch => self.binary_touch(request, key, out),
                Verb::Delete => self.binary_delete(request, key, out),
                Verb::Count(kind) => self.binary_count(request, key, kind, out),
                _ => {}
            },
        }
        Ok(())
    }

    /// Executes a write whose body has a buffer of its own. The store keeps that without a copy.
    pub(crate) fn store_large_value(
        &self,
        request: &ItemRequest<'_>,
        mut body: Vec<u8>,
        out: &mut Output,
    ) {
        let len = request.value_in(&body).map(<[u8]>::len);
        body.truncate(len.unwrap_or(0));
        let shared = self.router.shared.store.share(body);
        let value = len.map(|_| StoredValue { bytes: shared.as_ref(), shared: Some(&shared) });
        self.store(&request.command, request.key(), value, out);
    }

    /// Executes a write; `value` is none if its line end is missing.
    #[inline]
    fn store(
        &self,
        command: &ItemCommand<'_>,
        key: HashedKey<'_>,
        value: Option<StoredValue<'_>>,
        out: &mut Output,
    ) {
        match (command, value) {
            (ItemCommand::Text(Command::Store(head)), _) => {
                self.text_store(head, key, value, out);
            }
            (ItemCommand::Text(Command::Meta(MetaCommand::Set(head))), _) => {
                self.meta_set(head, key, value, out);
            }
            (ItemCommand::Binary(request), Some(value)) => {
                self.binary_store(request, key, value, out);
            }
            _ => {}
        }
    }

    /// Whether a request has a value that is too large to store.
    #[inline]
    pub(crate) fn is_too_large(&self, request: &ItemRequest<'_>) -> bool {
        let item_bytes = |len| Store::item_bytes(request.key().key, len);
        request.value_len.map_or(0, item_bytes) > self.router.shared.store.item_bytes_max()
    }

    /// Counts and answers a write whose value is too large. The caller deletes the old item, if the
    /// request [outdates](ItemRequest::outdates_item) it.
    #[cold]
    pub(crate) fn refuse_too_large(&self, request: &ItemRequest<'_>, out: &mut Output) {
        self.accounting.counters.store_too_large.add(1);
        if !matches!(request.command, ItemCommand::Text(Command::Meta(_))) {
            self.accounting.count_prefix_write(request.key().bytes());
        }
        refuse(request, reply::TOO_LARGE, Status::TooLarge, out);
    }

    /// Deletes an item whose new value cannot be stored: the old value is out of date.
    pub(crate) fn delete_outdated(&self, key: HashedKey<'_>) {
        self.router.apply(key, &Op::Delete(Delete::default()), |_, _| ());
    }

    /// Counts a write of either protocol, and reports it to watchers.
    #[inline]
    fn note_write(
        &self,
        key: HashedKey<'_>,
        store: &StoreOp<'_>,
        outcome: Outcome,
        item: WrittenItem,
    ) {
        self.accounting.count_write(store.compare.is_some(), outcome);
        let replaces_item = store.mode == StoreMode::Set && store.compare.is_none();
        if outcome == Outcome::NoRoom && replaces_item {
            // The old value is out of date even though the new one found no room.
            self.delete_outdated(key);
        }
        if self.accounting.is_watched(Topic::Mutations) {
            self.accounting.report_write(
                key.bytes(),
                store_name(store.mode, store.compare),
                outcome,
                item,
            );
        }
    }
}

/// Writes an error in the protocol of a request.
fn refuse(request: &ItemRequest<'_>, text: &[u8], status: Status, out: &mut Output) {
    match &request.command {
        ItemCommand::Text(command) => answer(command.noreply(), text, out),
        ItemCommand::Binary(request) => binary_reply::status(out.bytes(), &request.header, status),
    }
}

/// Writes a reply, unless the client wants none.
pub(crate) fn answer(noreply: bool, text: &[u8], out: &mut Output) {
    if !noreply {
        out.bytes().extend_from_slice(text);
    }
}

/// Ends a line or a value.
pub(crate) fn end_line(out: &mut Output) {
    out.bytes().extend_from_slice(reply::CRLF);
}
