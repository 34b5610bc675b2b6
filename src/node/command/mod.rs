//! Executes requests on this node's store, for its clients and for other nodes alike. Nothing here
//! knows a connection or waits, and only the statistics know a protocol.

pub(crate) mod accounting;
mod change;
pub(crate) mod execution;

use crate::observe::hot_keys::SampledOp;
use crate::observe::watch::Topic;
use crate::peers::copies::CopiedWrite;
use crate::router::Router;
use change::{Replaced, change_of};
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::{
    Delete, Get, HashedKey, ItemFacts, Meta, Op, Outcome, RecacheState, Request, Response,
    Timestamp, reads_only,
};
use ringcached_store::{ReadMode, SharedValue, Store, StoredItem};
use ringcached_wire::{QueuedChange, Role};

/// Seconds by which the expiries of two copies may differ although no `touch` was missed. Each node
/// rounds the remaining time to its own seconds, and a message takes time.
pub(crate) const EXPIRY_SLACK_S: u32 = 2;

/// Executes requests in one role. The caller has checked that this node may take that role.
#[derive(Clone, Copy)]
pub(crate) struct Executor<'a> {
    router: &'a Router,
    role: Role,
}

/// Only the primary may execute the request, because it would change the item. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NotPrimary;

impl<'a> Executor<'a> {
    #[inline]
    pub(crate) fn new(router: &'a Router, role: Role) -> Self {
        Self { router, role }
    }

    /// Reads an item, and does nothing else.
    #[inline]
    pub(crate) fn get<R>(
        self,
        key: HashedKey<'_>,
        look: impl FnOnce(&StoredItem<'_>) -> R,
    ) -> Option<R> {
        self.router.sample(key, || SampledOp::Read);
        self.store().get(key, self.now(), look)
    }

    /// Executes a request, and adds copies of any change to the router's batch.
    ///
    /// If the response [has a value](Response::has_value), `take_value` is called while the item is
    /// locked. A large value in the request is stored without a copy if it is `shared`.
    #[expect(clippy::inline_always, reason = "the response is large, and a return copies it")]
    #[inline(always)]
    pub(crate) fn execute(
        self,
        request: &Request<'_>,
        shared: Option<&SharedValue>,
        mut take_value: impl FnMut(&Response, &StoredItem<'_>),
    ) -> Result<Response, NotPrimary> {
        if self.role == Role::ReplicaRead {
            return self.read_replica(request, &mut take_value);
        }
        let mut response = Response::NOT_FOUND;
        let mut before = None;
        match &request.op {
            // Most reads change nothing, and a first look at the item finds that out.
            Op::Get(get @ Get { touch: None, .. }) => {
                let answer = |item: &StoredItem<'_>| {
                    let meta = item.meta();
                    // An owner that answers in place of the primary grants no right to recache.
                    if self.role != Role::HedgedRead && !reads_only(get, Some(&meta), self.now()) {
                        before = Some(meta);
                        return;
                    }
                    response = self.found(request, item, &meta);
                    if response.has_value(request.wanted) {
                        take_value(&response, item);
                    }
                };
                if !get.unseen {
                    self.router.sample(request.key, || SampledOp::Read);
                }
                let mode = if get.unseen { ReadMode::Uncounted } else { ReadMode::Counted };
                let is_hit = self.store().read(request.key, self.now(), mode, answer).is_some();
                if before.is_none() && (is_hit || reads_only(get, None, self.now())) {
                    return Ok(response);
                }
            }
            _ if request.wanted.old_ttl => before = self.peek(request.key).map(|(meta, _)| meta),
            _ => {}
        }
        if self.role != Role::Primary {
            return Err(NotPrimary);
        }
        self.apply(request.key, &request.op, shared, |outcome, item| {
            response.outcome = outcome;
            response.old_ttl = before.map(|before| before.expiry.ttl(self.now()));
            if let Some(item) = item.filter(|_| request.wanted.metadata) {
                response.item = Some(self.facts_after_change(item, before.as_ref()));
                if response.has_value(request.wanted) {
                    take_value(&response, item);
                }
            }
        });
        if response.outcome == Outcome::NoRoom {
            self.delete_if_outdated(request);
        }
        Ok(response)
    }

    /// Answers a read from a replica's item. Owners evict independently, so the lack of one is no
    /// answer.
    #[inline(never)]
    fn read_replica(
        self,
        request: &Request<'_>,
        take_value: &mut impl FnMut(&Response, &StoredItem<'_>),
    ) -> Result<Response, NotPrimary> {
        let Op::Get(get) = &request.op else { return Err(NotPrimary) };
        let now = self.now();
        // A copy that was slow to arrive expires that much later than the original.
        let soon = now.after_ms(1000 * u64::from(EXPIRY_SLACK_S));
        let answer = |item: &StoredItem<'_>| {
            let meta = item.meta();
            let is_plain =
                meta.recache == RecacheState::default() && reads_only(get, Some(&meta), now);
            (is_plain && meta.expiry.is_unexpired_on_all_nodes(soon)).then(|| {
                let response = self.found(request, item, &meta);
                if response.has_value(request.wanted) {
                    take_value(&response, item);
                }
                response
            })
        };
        let mode = if get.unseen { ReadMode::Uncounted } else { ReadMode::CountedIfFound };
        let response = self.store().read(request.key, now, mode, answer).flatten();
        if response.is_some() && !get.unseen {
            self.router.sample(request.key, || SampledOp::Read);
        }
        response.ok_or(NotPrimary)
    }

    /// The response to a read that leaves an item as it is.
    #[inline]
    fn found(self, request: &Request<'_>, item: &StoredItem<'_>, meta: &Meta) -> Response {
        let mut facts = ItemFacts::new(meta, item.value_len(), self.now());
        if request.wanted.footprint {
            facts.footprint = item.memory();
        }
        let outcome = Outcome::Found { won: false, lost: meta.recache.won };
        Response { outcome, item: Some(facts), old_ttl: Some(facts.ttl) }
    }

    /// `before` is what an earlier look has found, which may have counted as an access.
    fn facts_after_change(self, item: &StoredItem<'_>, before: Option<&Meta>) -> ItemFacts {
        let mut meta = item.meta();
        if let Some(before) = before {
            meta.fetched = before.fetched;
            meta.accessed_s = before.accessed_s;
        }
        ItemFacts::new(&meta, item.value_len(), self.now())
    }

    /// Deletes the item that a write would have replaced, if its new value cannot be stored.
    #[cold]
    fn delete_if_outdated(self, request: &Request<'_>) {
        if matches!(&request.op, Op::Store(store) if store.is_unconditional()) {
            self.apply(request.key, &Op::Delete(Delete::default()), None, |_, _| ());
        }
    }

    /// Applies an operation, copies a change to the other owners, and announces it to mirrors, clients
    /// and remotes.
    #[inline]
    fn apply<R>(
        self,
        key: HashedKey<'_>,
        op: &Op<'_>,
        shared: Option<&SharedValue>,
        visit: impl FnOnce(Outcome, Option<&StoredItem<'_>>) -> R,
    ) -> R {
        let now = self.now();
        self.router.sample(key, || SampledOp::of(op));
        let is_alone = self.router.view(ClusterView::is_alone);
        let mut has_changed = false;
        let mut is_missing = false;
        let replaced = self.router.shared().remotes.has_targets().then(|| self.replaced(key, op));
        let result = self.store().apply_with_large_value(key, now, op, shared, |outcome, item| {
            has_changed = op.has_changed(outcome);
            if let Some(item) = item.filter(|item| has_changed || item.is_tombstone()) {
                let queued = replaced.and_then(|it| self.queue_for_remotes(key, op, outcome, it));
                if !is_alone {
                    self.replicate(key, op, item, queued);
                }
            }
            // A tombstone is for the other owners. The client sees that there is no item.
            let item = item.filter(|item| !item.is_tombstone());
            is_missing = item.is_none();
            visit(outcome, item)
        });
        if has_changed || is_missing {
            self.invalidate_elsewhere(key);
        }
        let watchers = &self.router.shared().watch;
        if has_changed && watchers.wants(Topic::Changes) {
            watchers.announce_change(key.bytes(), now);
        }
        result
    }

    /// What a write is about to replace, if any remote cares.
    #[inline(never)]
    fn replaced(self, key: HashedKey<'_>, op: &Op<'_>) -> Replaced {
        match op {
            Op::Store(write) if self.router.shared().remotes.tells_writes_apart() => {
                let replaced = self.store().peek(key, self.now(), |item| Replaced::of(item, write));
                replaced.unwrap_or(Replaced::NoOtherValue)
            }
            _ => Replaced::NoOtherValue,
        }
    }

    #[inline(never)]
    fn queue_for_remotes(
        self,
        key: HashedKey<'_>,
        op: &Op<'_>,
        outcome: Outcome,
        replaced: Replaced,
    ) -> Option<QueuedChange> {
        let change = change_of(op, outcome, replaced, self.now())?;
        self.router.shared().remotes.queue(
            key.bytes(),
            change,
            self.store().version_time(self.now()),
        )
    }

    #[inline]
    fn replicate(
        self,
        key: HashedKey<'_>,
        op: &Op<'_>,
        item: &StoredItem<'_>,
        queued: Option<QueuedChange>,
    ) {
        let router = self.router;
        router.journal(key.hash);
        router.view(|view| {
            let makes_version = !matches!(op, Op::Get(_) | Op::Touch(_));
            let write = CopiedWrite { key: key.hash, makes_version, queued };
            let copies = router.replica().copies_of(key.key, item);
            router.cluster().replicate(&mut router.copies(), view, key, write, item, copies);
        });
    }

    /// Outdates the values of a key that no copy is going to replace.
    #[inline]
    fn invalidate_elsewhere(self, key: HashedKey<'_>) {
        let router = self.router;
        if router.view(ClusterView::is_alone) {
            router.journal_alone(key.hash);
        } else {
            router.invalidate_mirrors(key.hash);
        }
    }

    /// An item's metadata and the length of its value. This does not count as a read.
    fn peek(self, key: HashedKey<'_>) -> Option<(Meta, usize)> {
        self.store().peek(key, self.now(), |item| (item.meta(), item.value_len()))
    }

    #[inline]
    fn now(self) -> Timestamp {
        self.router.now()
    }

    #[inline]
    fn store(self) -> &'a Store {
        &self.router.shared().store
    }
}
