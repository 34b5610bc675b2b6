//! Counts requests, and reports them to watchers and prefix counts.

use crate::observe::counters::Counters;
use crate::observe::prefixes::Counts;
use crate::observe::watch::Topic;
use crate::router::Router;
use ringcached_protocol::item::{CountKind, Expiry, Outcome, StoreMode, StoreOp, UriEncoded};
use ringcached_protocol::memcache::binary::{BinaryRequest, Verb};
use ringcached_protocol::memcache::text::{Command, Read};
use ringcached_protocol::memcache::{ItemCommand, meta};
use ringcached_store::StoredItem;

/// Counts and reports the requests of one origin.
#[derive(Clone, Copy)]
pub(crate) struct Accounting<'a> {
    pub(super) router: &'a Router,
    pub(super) counters: &'a Counters,
    /// The client's connection. Without one, the node that has it reports the request by its reply.
    connection: Option<u64>,
}

impl<'a> Accounting<'a> {
    /// For the requests of a connection to this node.
    #[inline]
    pub(crate) fn of_client(router: &'a Router, connection: u64) -> Self {
        Self { router, counters: router.counters(), connection: Some(connection) }
    }

    /// For requests that other nodes have forwarded.
    pub(crate) fn of_peers(router: &'a Router) -> Self {
        Self { router, counters: router.counters_for_peers(), connection: None }
    }

    /// For requests that had to wait. They are counted later, by their replies.
    pub(crate) fn deferred(router: &'a Router) -> Self {
        Self { router, counters: &router.discarded_counts, connection: None }
    }

    /// Counts reads. A read that also touches counts as a touch only.
    #[inline]
    pub(crate) fn count_reads(&self, hits: u64, misses: u64, touched: bool) {
        let counters = self.counters;
        let (of_all, of_hits, of_misses) = if touched {
            (&counters.cmd_touch, &counters.touch_hits, &counters.touch_misses)
        } else {
            (&counters.cmd_get, &counters.get_hits, &counters.get_misses)
        };
        of_all.add(hits + misses);
        of_hits.add(hits);
        of_misses.add(misses);
    }

    /// Reports a read to watchers and prefix counts. `len` is the length of the value, if one was
    /// found.
    #[inline]
    pub(crate) fn note_read(&self, key: &[u8], len: Option<usize>) {
        self.count_prefix_read(key, len.is_some());
        self.report_read_if_watched(key, len);
    }

    #[inline]
    pub(crate) fn count_prefix_read(&self, key: &[u8], hit: bool) {
        self.count_prefix(key, |counts| {
            counts.gets += 1;
            counts.hits += u64::from(hit);
        });
    }

    /// Reports a read to watchers only: meta commands are not counted by prefix.
    #[inline]
    pub(crate) fn report_read_if_watched(&self, key: &[u8], len: Option<usize>) {
        if self.is_watched(Topic::Fetchers) {
            self.report_read(key, len);
        }
    }

    /// Counts a write by its outcome. It `compares` if it depends on a CAS token.
    #[inline]
    pub(crate) fn count_write(&self, compares: bool, outcome: Outcome) {
        let counters = self.counters;
        counters.cmd_set.add(u64::from(outcome != Outcome::NoRoom));
        match outcome {
            Outcome::NoRoom => counters.store_no_memory.add(1),
            Outcome::Stored if compares => counters.cas_hits.add(1),
            Outcome::Exists if compares => counters.cas_badval.add(1),
            Outcome::NotFound if compares => counters.cas_misses.add(1),
            _ => {}
        }
    }

    /// Counts a write whose value does not end where the client said.
    pub(crate) fn count_bad_value(&self) {
        self.counters.set_errors.add(1);
        self.counters.requests_invalid.add(1);
    }

    /// Counts a write for its key's prefix, whatever its outcome.
    pub(crate) fn count_prefix_write(&self, key: &[u8]) {
        self.count_prefix(key, |counts| counts.sets += 1);
    }

    pub(crate) fn count_prefix_delete(&self, key: &[u8]) {
        self.count_prefix(key, |counts| counts.deletes += 1);
    }

    pub(crate) fn note_delete(&self, key: &[u8], outcome: Outcome) {
        let counters = self.counters;
        match outcome {
            Outcome::Deleted => counters.delete_hits.add(1),
            Outcome::NotFound => counters.delete_misses.add(1),
            Outcome::NoRoom => counters.delete_errors.add(1),
            _ => {}
        }
        if outcome == Outcome::Deleted && self.is_watched(Topic::Deletions) {
            self.report_delete(key);
        }
    }

    /// Counts an increment or a decrement. A new counter is neither a hit nor a miss.
    pub(crate) fn note_count(&self, kind: CountKind, outcome: Outcome) {
        let counters = self.counters;
        let (hits, misses, errors) = match kind {
            CountKind::Increment => {
                (&counters.incr_hits, &counters.incr_misses, &counters.incr_errors)
            }
            CountKind::Decrement => {
                (&counters.decr_hits, &counters.decr_misses, &counters.decr_errors)
            }
        };
        match outcome {
            Outcome::Counted { created: false, .. } => hits.add(1),
            Outcome::NotFound => misses.add(1),
            Outcome::NotNumeric | Outcome::TooLarge => {
                errors.add(1);
                counters.requests_invalid.add(1);
            }
            Outcome::NoRoom => errors.add(1),
            _ => {}
        }
    }

    /// Counts this many requests that were answered with an error.
    pub(crate) fn count_errors(&self, counted: CountedRequest, requests: u32) {
        let counters = self.counters;
        let errors = match counted {
            CountedRequest::Nothing => return,
            CountedRequest::Read { miss_touches: false, .. } => &counters.get_errors,
            CountedRequest::Read { .. } | CountedRequest::Touch => &counters.touch_errors,
            CountedRequest::Write { .. } => &counters.set_errors,
            CountedRequest::Delete | CountedRequest::Invalidate => &counters.delete_errors,
            CountedRequest::Count(CountKind::Increment) => &counters.incr_errors,
            CountedRequest::Count(CountKind::Decrement) => &counters.decr_errors,
            CountedRequest::Debug => &counters.cmd_meta,
        };
        errors.add(requests.into());
    }

    #[inline]
    fn count_prefix(&self, key: &[u8], count: impl FnOnce(&mut Counts)) {
        if self.connection.is_some() {
            self.router.shared.prefixes.count(key, count);
        }
    }

    /// Whether a watcher wants these requests under this topic.
    #[inline]
    pub(crate) fn is_watched(&self, topic: Topic) -> bool {
        self.router.shared.watch.wants(topic) && self.connection.is_some()
    }

    /// Promises to announce the next change of an item that a client wants to keep a copy of. Only
    /// the node that the client has asked can: it watches that one.
    #[cold]
    pub(super) fn track_read(&self, key: &[u8]) -> bool {
        self.connection.is_some() && self.router.shared.watch.track_read(key)
    }

    #[cold]
    fn report_read(&self, key: &[u8], len: Option<usize>) {
        let key = UriEncoded(key);
        let client = self.connection.unwrap_or(0);
        // A miss has no class.
        let (status, class) = if len.is_some() { ("found", 1) } else { ("not_found", 0) };
        let size = len.unwrap_or(0);
        let text = format_args!(
            "type=item_get key={key} status={status} clsid={class} cfd={client} size={size}"
        );
        self.router.shared.watch.publish(Topic::Fetchers, self.router.now(), text);
    }

    #[cold]
    pub(crate) fn report_write(
        &self,
        key: &[u8],
        command: &str,
        outcome: Outcome,
        item: WrittenItem,
    ) {
        let now = self.router.now();
        let status = match outcome {
            Outcome::Stored => "stored",
            Outcome::Exists => "exists",
            Outcome::NotFound => "not_found",
            Outcome::TooLarge => "too_large",
            Outcome::NoRoom => "no_memory",
            _ => "not_stored",
        };
        let ttl = match item.expiry {
            Expiry::Never => 0,
            expiry @ Expiry::At(_) => expiry.left_s(now).unwrap_or(0),
        };
        let key = UriEncoded(key);
        let client = self.connection.unwrap_or(0);
        let size = item.value_len;
        let text = format_args!(
            "type=item_store key={key} status={status} cmd={command} ttl={ttl} clsid=1 \
             cfd={client} size={size}"
        );
        self.router.shared.watch.publish(Topic::Mutations, now, text);
    }

    #[cold]
    pub(crate) fn report_delete(&self, key: &[u8]) {
        let key = UriEncoded(key);
        let client = self.connection.unwrap_or(0);
        let text = format_args!("type=deleted key={key} cmd=delete clsid=1 cfd={client} size=0");
        self.router.shared.watch.publish(Topic::Deletions, self.router.now(), text);
    }
}

/// The item that a write left behind, or would have.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WrittenItem {
    pub(crate) expiry: Expiry,
    pub(crate) value_len: usize,
}

impl WrittenItem {
    /// The item after a write. An append or prepend keeps the item's expiry, and the length covers
    /// the whole value.
    #[inline]
    pub(crate) fn by(
        store: &StoreOp<'_>,
        outcome: Outcome,
        found: Option<&StoredItem<'_>>,
    ) -> Self {
        let extends = matches!(store.mode, StoreMode::Append | StoreMode::Prepend);
        match found {
            Some(found) if extends && outcome == Outcome::Stored => {
                Self { expiry: found.meta().expiry, value_len: found.value_len() }
            }
            _ => Self { expiry: store.expiry, value_len: store.value.len() },
        }
    }
}

/// How a request is counted that is not executed here at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CountedRequest {
    /// Not at all: no client asked for it.
    Nothing,
    /// As a read. A hit or a miss counts as a touch instead if its flag is set.
    Read {
        hit_touches: bool,
        miss_touches: bool,
    },
    Touch,
    /// As a write; `compares` if it depends on a CAS token.
    Write {
        compares: bool,
    },
    Delete,
    /// As a delete that only marks the item stale. Only misses count.
    Invalidate,
    /// As an increment or a decrement.
    Count(CountKind),
    /// As a `me` command.
    Debug,
}

impl CountedRequest {
    /// How a text command is counted.
    pub(crate) fn of_command(command: &Command<'_>) -> Self {
        match command {
            Command::Read(Read { touch, .. }) => {
                Self::Read { hit_touches: touch.is_some(), miss_touches: touch.is_some() }
            }
            Command::Store(head) => Self::Write { compares: head.compare.is_some() },
            Command::Delete { .. } => Self::Delete,
            Command::Count { kind, .. } => Self::Count(*kind),
            Command::Touch { .. } => Self::Touch,
            Command::Meta(meta::MetaCommand::Get(request)) => {
                Self::Read { hit_touches: request.flags.ttl.is_some(), miss_touches: false }
            }
            Command::Meta(meta::MetaCommand::Set(head)) => {
                Self::Write { compares: head.request.flags.compare.is_some() }
            }
            Command::Meta(meta::MetaCommand::Delete(request)) => {
                if request.flags.invalidate() {
                    Self::Invalidate
                } else {
                    Self::Delete
                }
            }
            Command::Meta(meta::MetaCommand::Count(head)) => Self::Count(head.kind),
            Command::Meta(meta::MetaCommand::Debug { .. }) => Self::Debug,
            Command::MetaNoop | Command::Admin(_) => Self::Nothing,
        }
    }

    /// How a binary request is counted.
    pub(crate) fn of_request(request: &BinaryRequest<'_>) -> Self {
        match request.verb {
            Verb::Get { touch, .. } => Self::Read { hit_touches: touch, miss_touches: touch },
            Verb::Touch => Self::Touch,
            Verb::Store(_) | Verb::Extend(_) => {
                Self::Write { compares: request.compare().is_some() }
            }
            Verb::Delete => Self::Delete,
            Verb::Count(kind) => Self::Count(kind),
            _ => Self::Nothing,
        }
    }

    /// How a request for one item is counted.
    pub(crate) fn of(command: &ItemCommand<'_>) -> Self {
        match command {
            ItemCommand::Text(command) => Self::of_command(command),
            ItemCommand::Binary(request) => Self::of_request(request),
        }
    }
}
