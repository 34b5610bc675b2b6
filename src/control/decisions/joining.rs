//! Joining: when a node may serve after its start, and when it may bootstrap a cluster.

use super::coordinator::Coordinator;
use super::ring_follower::RingFollower;
use crate::controller::ControllerConfig;
use crate::effects::EffectQueue;
use crate::knowledge::Knowledge;
use crate::knowledge::lifecycle::{Lifecycle, LifecycleInput};
use crate::reconciler::{Reconciler, status};
use ringcached_calls::OverviewCell;
use ringcached_cluster::{Bootstrap, NodeState, Quorum, RingPhase, Seeds, SeedsMet};
use ringcached_protocol::item::Timestamp;
use ringcached_replication::Authority;
use ringcached_ring::{NodeId, RingError};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Leads a node from its seeds to the point at which it may serve.
pub(crate) struct Joiner {
    overviews: Arc<OverviewCell>,
    authority: Arc<Authority>,
    seeds: Seeds,
    started: Timestamp,
    bootstrap_wait_all_met: Duration,
    bootstrap_wait_most_met: Duration,
    grace: Duration,
}

impl Joiner {
    pub(crate) fn new(
        config: ControllerConfig,
        overviews: &Arc<OverviewCell>,
        authority: &Arc<Authority>,
        started: Timestamp,
    ) -> Self {
        Self {
            overviews: Arc::clone(overviews),
            authority: Arc::clone(authority),
            seeds: config.seeds,
            started,
            bootstrap_wait_all_met: config.bootstrap_wait_all_met,
            bootstrap_wait_most_met: config.bootstrap_wait_most_met,
            grace: config.grace,
        }
    }

    pub(crate) fn set_seeds(&mut self, seeds: Seeds) {
        self.seeds = seeds;
    }

    /// Tells the lifecycle of a joining node what the cluster looks like now.
    pub(crate) fn advance(
        &self,
        follower: &mut RingFollower,
        coordinator: &Coordinator,
        reconciler: &mut Reconciler,
        now: Timestamp,
        out: &mut EffectQueue,
    ) -> Result<(), RingError> {
        if reconciler.known().own().is_return_refused() {
            // That withdraws the announcement, so the other owners serve until this one has caught up.
            reconciler.forget_syncs();
        }
        let known = reconciler.known();
        let (Lifecycle::Joining(_) | Lifecycle::Announcing(..)) = known.lifecycle() else {
            return Ok(());
        };
        let others = known.required_syncs(now);
        let is_accepted = known.own().is_accepted_by(&known.membership().generations(&others));
        let is_accepted =
            is_accepted.map(|by_all| by_all && !reconciler.has_asked_for_sync_since_announce());
        if self.overviews.last().waits_for != status::waits_for(known) {
            reconciler.publish_overview();
        }
        let Some(rings) = known.rings() else {
            let waits_for_others = !follower.is_up_to_date()
                || !self.may_bootstrap(&others, known, now)
                || !self.is_safe_to_serve(follower, coordinator, reconciler);
            if !waits_for_others {
                bootstrap_if_first(&others, follower, known)?;
            } else if !others.is_empty() {
                reconciler.repeat_join_announce(now, out);
            }
            return Ok(());
        };
        let goal = match rings.phase {
            // A newer ring has to be applied first.
            _ if !follower.is_up_to_date() => None,
            _ if rings.is_on_read_ring(known.me()) => Some(NodeState::Serving),
            // The node has received all data of its new slots.
            RingPhase::HandOver if rings.has(known.me()) => Some(NodeState::Synced),
            _ => None,
        };
        let is_synced =
            goal == Some(NodeState::Synced) || others.iter().all(|&node| known.is_synced_by(node));
        // In large clusters this takes long, so it is checked last.
        let is_safe = (is_accepted.is_some() || goal.is_some() && is_synced)
            && self.is_safe_to_serve(follower, coordinator, reconciler)
            && reconciler.are_epochs_ready();
        let input = LifecycleInput::Joins { goal, is_synced, is_safe, is_accepted };
        reconciler.transition(input, out)?;
        if goal.is_some() && !others.is_empty() {
            reconciler.repeat_join_announce(now, out);
        }
        Ok(())
    }

    /// Whether no other node can still execute for the slots of this one: all owners are known, the
    /// leases of those that are down have expired, and no other side of a partition has continued.
    fn is_safe_to_serve(
        &self,
        follower: &RingFollower,
        coordinator: &Coordinator,
        reconciler: &Reconciler,
    ) -> bool {
        let known = reconciler.known();
        self.authority.is_in_service()
            && reconciler.takeover().have_leases_expired(known.rings())
            && !coordinator.may_have_other_ring(follower, known)
            && !known.has_unknown_owners()
    }

    /// Whether this node has searched long enough for a cluster, and has heard from all `others`.
    fn may_bootstrap(&self, others: &[NodeId], known: &Knowledge, now: Timestamp) -> bool {
        !self.awaits_seeds(known, now)
            && !self.is_bootstrap_blocked(known)
            && others.iter().all(|&node| known.synced_by(node).is_some())
    }

    /// Whether incompatible nodes keep this one from bootstrapping a cluster. Two clusters must not
    /// begin, so only nodes that are more than half of all may begin one, and only while none of
    /// the others serves.
    fn is_bootstrap_blocked(&self, known: &Knowledge) -> bool {
        let membership = known.membership();
        let compatible = membership.live_others().len() + 1;
        let others = membership.live_incompatible().count();
        let all = (compatible + others).max(self.seeds.count(known.info().peer));
        others > 0 && !Quorum::of(compatible, all).is_more_than_half()
            || membership.live_incompatible().any(|node| membership.can_execute(node))
    }

    /// See [`Controller::may_wait_for_id`](crate::Controller::may_wait_for_id).
    pub(crate) fn may_wait_for_id(&self, known: &Knowledge, now: Timestamp) -> bool {
        let is_outside = !known.own().has_served() && known.membership().live_others().is_empty();
        is_outside && self.seeds_met(known) == SeedsMet::Few && now < self.started + self.grace
    }

    /// See [`Controller::awaits_seeds`](crate::Controller::awaits_seeds).
    pub(crate) fn awaits_seeds(&self, known: &Knowledge, now: Timestamp) -> bool {
        if known.info().state != NodeState::Joining || known.rings().is_some() {
            return false;
        }
        let searched_for = now.since(self.started);
        match self.seeds_met(known) {
            SeedsMet::All => searched_for < self.bootstrap_wait_all_met,
            SeedsMet::Most => searched_for < self.bootstrap_wait_most_met,
            SeedsMet::Few => true,
        }
    }

    pub(crate) fn unmet_seeds(&self, known: &Knowledge) -> Vec<SocketAddr> {
        self.seeds.addresses.difference(&peer_addresses(known)).copied().collect()
    }

    fn seeds_met(&self, known: &Knowledge) -> SeedsMet {
        let met = peer_addresses(known);
        self.seeds.met(known.info().peer, |seed| met.contains(&seed))
    }
}

/// If no other node knows a ring either, the present nodes bootstrap a cluster together.
fn bootstrap_if_first(
    others: &[NodeId],
    follower: &mut RingFollower,
    known: &Knowledge,
) -> Result<(), RingError> {
    if known.is_cluster_known() {
        return Ok(());
    }
    let infos = others.iter().map(|&node| known.members().current_info(node));
    let Some(others) = infos.collect::<Option<Vec<_>>>() else { return Ok(()) };
    let bootstrap = Bootstrap { me: known.info(), others: &others, saved: follower.former_ring() };
    if bootstrap.is_first() {
        let rings = bootstrap.rings(known.layout())?;
        follower.follow(rings);
    }
    Ok(())
}

/// The peer addresses of all live nodes, this one included.
fn peer_addresses(known: &Knowledge) -> BTreeSet<SocketAddr> {
    let members = known.members().iter().filter(|(_, member)| member.is_live());
    let infos = members.filter_map(|(_, member)| member.current_info());
    infos.map(|info| info.peer).chain([known.info().peer]).collect()
}
