//! Fallback owners: nodes that serve keys whose owners are all down, until an owner returns or the
//! slots have new owners. With `--strict-quorum` there are none, and requests for such keys fail.

use super::{Members, NodeInfo, Roster};
use ringcached_ring::{NodeId, Owners, Table};

/// The nodes that serve in place of owners that are down, and the rule for when they do.
#[derive(Clone, Debug)]
pub(super) struct FallbackOwners {
    /// Whether any node on the ring that answers reads is down. If not, every key has a live owner.
    may_be_needed: bool,
    /// The fallback owners, as indexes into the roster.
    owners: Owners,
    /// The two nodes that have served longest. Both are equal if there is only one.
    longest_serving: Option<[NodeId; 2]>,
    /// The state of each node, by index.
    states: Box<[OwnerState]>,
}

/// The state of an owner, as far as it decides whether the owner's keys need fallback owners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OwnerState {
    /// The owner executes requests, or has served before and is catching up.
    Serves,
    Down,
    /// The owner is not down, but is new or has no link.
    NotServing,
}

impl FallbackOwners {
    /// No fallback owners: each key is only served by its owners on the ring.
    pub(super) fn none() -> Self {
        Self {
            may_be_needed: false,
            owners: Owners::NONE,
            longest_serving: None,
            states: Box::default(),
        }
    }

    /// Chooses the `copies` executing nodes that have served longest. Returns `None` if no owner executes requests.
    pub(super) fn choose(
        roster: &Roster,
        copies: usize,
        me: &NodeInfo,
        members: &Members,
    ) -> Option<Self> {
        let nodes = roster.nodes();
        let since = |index: u16| match nodes[usize::from(index)] {
            node if node == me.node => me.serves_since,
            node => members.current_info(node).map_or(0, |info| info.serves_since),
        };
        let state = |node: u16| {
            if roster.executes(node) || roster.keeps_copies(node) && since(node) > 0 {
                OwnerState::Serves
            } else if roster.is_down(node) {
                OwnerState::Down
            } else {
                OwnerState::NotServing
            }
        };
        let executing = roster.read_ring_indexes().filter(|&node| roster.executes(node));
        let mut longest_serving: Vec<(u64, u16)> =
            executing.map(|node| (since(node), node)).collect();
        longest_serving.sort_unstable();
        let &(_, first) = longest_serving.first()?;
        let second = longest_serving.get(1).map_or(first, |&(_, second)| second);
        Some(Self {
            may_be_needed: roster.has_down_owner(),
            owners: Owners::of(longest_serving.into_iter().map(|(_, node)| node).take(copies)),
            longest_serving: Some([first, second].map(|node| nodes[usize::from(node)])),
            states: (0..nodes.len() as u16).map(state).collect(),
        })
    }

    /// The nodes that serve a key with these `owners`: the fallback owners if no owner executes and at least one is
    /// down, and otherwise `owners` themselves. There is no fallback while an owner that has served before is catching
    /// up, so requests wait for that owner. Requests also wait if no owner is down, because the owners then hold every
    /// acknowledged write.
    #[inline]
    pub(super) fn effective_owners(&self, owners: Owners) -> Owners {
        if self.may_be_needed && self.needs_fallback(owners) { self.owners } else { owners }
    }

    #[cold]
    #[inline(never)]
    fn needs_fallback(&self, owners: Owners) -> bool {
        let has = |state| owners.iter().any(|owner| self.states[usize::from(owner)] == state);
        !has(OwnerState::Serves) && has(OwnerState::Down)
    }

    /// The slots of a ring that the fallback owners serve.
    pub(super) fn slots(&self, table: &Table) -> impl Iterator<Item = u32> {
        let slots = (0..).zip(table.slots()).take_while(|_| self.may_be_needed);
        slots.filter(|&(_, owners)| self.needs_fallback(owners)).map(|(slot, _)| slot)
    }

    pub(super) fn owners(&self) -> Owners {
        self.owners
    }

    /// The primary of all slots that the fallback owners serve.
    pub(super) fn primary(&self) -> Option<NodeId> {
        self.longest_serving.map(|[first, _]| first)
    }

    /// The node that would be the fallback primary if `me` were down.
    pub(super) fn primary_without(&self, me: NodeId) -> Option<NodeId> {
        self.longest_serving?.into_iter().find(|&node| node != me)
    }
}
