//! The lease that this node holds from its watchers.
//!
//! The node chooses its watchers itself and numbers each choice with a **version**, so nobody has to agree on them.
//! The hard part is a change. Suppose that A moves from V and W to X and Y. If it simply stopped asking V, the
//! lease there would expire, and V and W could fence A while X keeps renewing. So A does not extend its lease until the
//! previous version is **closed**, in one of two ways:
//!
//! - One of its watchers grants a renewal for the next version. It has made no promise then, and never will.
//! - All live nodes have heard of the next version, and so ignore a fence of the previous one. That is the way out
//!   if both watchers are gone, and it is how a node that is cut off carries on once gossip has decided.
//!
//! A node that must not be fenced, because no other nodes could take over its slots, has a version without watchers.
//! Its lease never expires.
//!
//! A watcher can't tell whether its grants arrive. If a firewall lets A send but not receive, A's lease expires, yet
//! each renewal that it sends would postpone its fence. So A stops renewing once both watchers have left it without an
//! answer, until it gets any fencing message. If only a few messages were lost, that is the watcher's roll call at the
//! latest.

use super::duration::AdaptiveLeaseDuration;
use super::{FencingContext, FencingOutput, WatcherPair};
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_wire::{FencingMessage, LeaseRenewal, NodeGeneration, RenewalAnswer};
use std::collections::BTreeSet;
use std::time::Duration;

/// How many times a lease is renewed within its duration. If one watcher doesn't answer, that leaves time to ask the
/// other before the lease expires.
const RENEWALS_PER_LEASE: u32 = 4;

/// The expiry of a lease that has no watchers.
const NO_EXPIRY: Timestamp = Timestamp::from_unix_ms(u64::MAX);

/// Renews the lease, and moves it to other watchers.
#[derive(Debug)]
pub(crate) struct HeldWatcherLease {
    /// The longest that a peer lease can last.
    peer_lease_max: Duration,
    duration: AdaptiveLeaseDuration,
    /// The watchers that the next version should have.
    wanted_watchers: Option<WatcherPair>,
    /// The number of the current choice of watchers.
    version: u64,
    /// The watcher that granted the last renewal comes first. The other is only asked if the first doesn't answer in
    /// time.
    watchers: Option<WatcherPair>,
    previous_version: Option<PreviousVersion>,
    /// The end of the latest grant for this version. It only extends the lease once the previous version is closed.
    granted_until: Timestamp,
    /// When the lease expires. `NO_EXPIRY` if this node cannot be fenced.
    expires_at: Timestamp,
    renew_at: Timestamp,
    unanswered: UnansweredRenewals,
    /// Whether a watcher has refused this version. The lease then depends on the other one alone, so the node
    /// starts a new version.
    is_version_refused: bool,
    /// When this node noticed that its lease had expired.
    expired_since: Option<Timestamp>,
    /// Whether this node was stalled when its lease expired.
    was_stalled_at_expiry: bool,
    /// Grants for renewals sent up to this time are ignored, because the clock may have stood still since.
    ignore_grants_until: Timestamp,
}

/// Which renewals have been sent since the last grant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnansweredRenewals {
    None,
    /// At least one, so the next goes to both watchers.
    Some,
    /// Both watchers have been asked, and no fencing message has arrived since.
    Both,
}

/// A previous version that its watchers may still fence.
#[derive(Debug)]
struct PreviousVersion {
    watchers: WatcherPair,
    /// The nodes that have answered a renewal for the next version, and so would ignore a fence of this one.
    acknowledged_by: BTreeSet<NodeId>,
    replaced_at: Timestamp,
}

impl HeldWatcherLease {
    pub(super) fn new(peer_lease_max: Duration) -> Self {
        Self {
            peer_lease_max,
            duration: AdaptiveLeaseDuration::new(peer_lease_max),
            wanted_watchers: None,
            version: 0,
            watchers: None,
            previous_version: None,
            granted_until: Timestamp::default(),
            expires_at: NO_EXPIRY,
            renew_at: Timestamp::default(),
            unanswered: UnansweredRenewals::None,
            is_version_refused: false,
            expired_since: None,
            was_stalled_at_expiry: false,
            ignore_grants_until: Timestamp::default(),
        }
    }

    /// When the lease expires. The node may only answer requests that arrived before this time.
    pub(crate) fn expires_at(&self) -> Timestamp {
        self.expires_at
    }

    pub(crate) fn duration(&self) -> Duration {
        self.duration.length()
    }

    pub(crate) fn has_watchers(&self) -> bool {
        self.watchers.is_some()
    }

    /// Whether the lease expired while this node was stalled. If so, the others may have fenced it although no link
    /// was cut.
    pub(crate) fn has_expired_in_stall(&self, now: Timestamp) -> bool {
        now >= self.expires_at
            && (self.was_stalled_at_expiry || now >= self.renew_at + self.duration() / 2)
    }

    /// Sets the watchers to switch to, once any switch that is in progress has finished.
    pub(crate) fn set_wanted_watchers(&mut self, watchers: Option<WatcherPair>) {
        self.wanted_watchers = watchers;
    }

    /// Resets the lease. Call it once this node has stopped executing and has a new generation, to which no earlier
    /// fence applies.
    pub(crate) fn reset(&mut self) {
        let fresh = Self::new(self.peer_lease_max);
        *self = Self { version: self.version + 1, duration: self.duration.clone(), ..fresh };
    }

    /// Lets the lease expire, because this node's clock may have stood still.
    pub(crate) fn expire_after_clock_jump(&mut self, now: Timestamp) {
        if self.expires_at != NO_EXPIRY {
            self.expires_at = self.expires_at.min(now);
            self.granted_until = self.granted_until.min(now);
            self.ignore_grants_until = now;
            self.was_stalled_at_expiry = true;
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Timestamp> {
        (self.expires_at != NO_EXPIRY).then_some(self.renew_at)
    }

    pub(super) fn advance(
        &mut self,
        facts: &impl FencingContext,
        now: Timestamp,
        out: &mut FencingOutput,
    ) {
        self.was_stalled_at_expiry = self.has_expired_in_stall(now);
        self.expired_since = (now >= self.expires_at).then(|| self.expired_since.unwrap_or(now));
        if self.expires_at != NO_EXPIRY && now > self.renew_at {
            self.duration.record_delay(self.renew_at, now);
        }
        self.duration.recompute(now);
        if self
            .previous_version
            .as_ref()
            .is_some_and(|open| self.is_new_version_known_to_all(open, facts, now))
        {
            self.close_previous_version();
        }
        // If neither watcher answers, this node cannot tell whether it is fenced. So it moves to a version without
        // watchers, and resumes once the other nodes have heard of that and would ignore a fence of the old one.
        let are_watchers_unreachable =
            self.expired_since.is_some_and(|since| now >= since + self.duration());
        let wanted = if are_watchers_unreachable { None } else { self.wanted_watchers };
        if self.previous_version.is_none()
            && (self.is_version_refused || !are_same_watchers(wanted, self.watchers))
        {
            self.switch_watchers(wanted, now);
        }
        if self.expires_at != NO_EXPIRY && now >= self.renew_at {
            self.renew(facts, now, out);
        }
    }

    /// Whether all live nodes have heard of the next version. A node that stays unreachable is only waited for
    /// until its peer lease must have expired.
    fn is_new_version_known_to_all(
        &self,
        open: &PreviousVersion,
        facts: &impl FencingContext,
        now: Timestamp,
    ) -> bool {
        now > open.replaced_at + self.peer_lease_max
            || facts.live_peers().iter().all(|node| open.acknowledged_by.contains(node))
    }

    fn close_previous_version(&mut self) {
        self.previous_version = None;
        self.expired_since = None;
        self.expires_at =
            if self.has_watchers() { self.expires_at.max(self.granted_until) } else { NO_EXPIRY };
    }

    fn switch_watchers(&mut self, watchers: Option<WatcherPair>, now: Timestamp) {
        let open = |watchers| PreviousVersion {
            watchers,
            acknowledged_by: BTreeSet::new(),
            replaced_at: now,
        };
        self.previous_version = std::mem::replace(&mut self.watchers, watchers).map(open);
        self.version += 1;
        // The new watchers know nothing of earlier grants, and wait for just one lease duration from when they first
        // hear of this version. So the current lease must not last longer than that.
        self.expires_at = self.expires_at.min(now + self.duration());
        self.granted_until = Timestamp::default();
        self.renew_at = now;
        self.unanswered = UnansweredRenewals::None;
        self.is_version_refused = false;
    }

    fn renew(&mut self, facts: &impl FencingContext, now: Timestamp, out: &mut FencingOutput) {
        // The timer keeps running without renewals, because it also measures this node's stalls.
        self.renew_at = now.next_aligned_tick(self.duration() / RENEWALS_PER_LEASE);
        if self.is_waiting_for_any_message() {
            return;
        }
        let is_repeated = self.unanswered != UnansweredRenewals::None;
        self.unanswered =
            if is_repeated { UnansweredRenewals::Both } else { UnansweredRenewals::Some };
        let watchers = self.watchers.iter().flatten().take(if is_repeated { 2 } else { 1 });
        let mut receivers: BTreeSet<NodeId> = watchers.map(|watcher| watcher.node).collect();
        if let Some(open) = &self.previous_version {
            // One grant from an old watcher closes the previous version, so try them first. If that fails, all live
            // nodes have to hear of the new one.
            let is_live =
                |one: &NodeGeneration| facts.live_generation(one.node) == Some(one.generation);
            let candidates = if now == open.replaced_at && open.watchers.iter().any(is_live) {
                open.watchers.map(|watcher| watcher.node).into()
            } else {
                facts.live_peers()
            };
            receivers
                .extend(candidates.into_iter().filter(|node| !open.acknowledged_by.contains(node)));
        }
        // Earlier renewals may have been lost, so the requested duration has to cover the rest of the current lease.
        let duration = self.duration().max(self.expires_at.since(now));
        let renewal = LeaseRenewal {
            generation: facts.me().generation,
            version: self.version,
            is_previous_fenceable: self.previous_version.is_some(),
            watchers: self.watchers.map(|watchers| watchers.map(Into::into)),
            request_sent_ms: now.unix_ms(),
            duration_ms: duration.as_millis() as u32,
        };
        out.messages.extend(receivers.into_iter().map(|to| (to, FencingMessage::Renew(renewal))));
    }

    /// Whether this node has stopped renewing, because it may be unable to receive. It never does so before a watcher
    /// has granted this version, because no roll call would follow, nor while the previous version is open.
    fn is_waiting_for_any_message(&self) -> bool {
        self.unanswered == UnansweredRenewals::Both
            && self.granted_until != Timestamp::default()
            && self.previous_version.is_none()
    }

    /// Records that a fencing message has arrived, so this node can receive. The next renewal still waits for the
    /// timer, because otherwise each refusal would cause another one at once.
    pub(super) fn record_message(&mut self) {
        if self.unanswered == UnansweredRenewals::Both {
            self.unanswered = UnansweredRenewals::Some;
        }
    }

    pub(super) fn handle_answer(&mut self, from: NodeId, answer: RenewalAnswer, now: Timestamp) {
        let requested_at = Timestamp::from_unix_ms(answer.request_sent_ms);
        if answer.version != self.version || requested_at <= self.ignore_grants_until {
            return;
        }
        let sender = NodeGeneration { node: from, generation: answer.generation };
        if let Some(watchers) = self.watchers.as_mut().filter(|all| all.contains(&sender)) {
            // Count from the request, not from the answer. The watcher counts from when the request arrived, so the
            // lease ends here first, however long the answer has taken.
            let until = requested_at.after_ms(answer.duration_ms.into());
            if !answer.is_granted {
                self.is_version_refused |= self.previous_version.is_none();
            } else if until > self.granted_until {
                watchers.sort_by_key(|&watcher| watcher != sender);
                self.granted_until = until;
                self.unanswered = UnansweredRenewals::None;
                self.duration.record_delay(requested_at, now);
            }
        }
        match &mut self.previous_version {
            Some(open) if answer.is_granted && open.watchers.contains(&sender) => {
                self.close_previous_version();
            }
            Some(open) => _ = open.acknowledged_by.insert(from),
            None => self.expires_at = self.expires_at.max(self.granted_until),
        }
    }
}

/// Whether two pairs contain the same watchers, in either order.
fn are_same_watchers(one: Option<WatcherPair>, other: Option<WatcherPair>) -> bool {
    one == other || one.map(|[first, second]| [second, first]) == other
}
