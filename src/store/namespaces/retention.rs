//! Applies the namespace policies to one store: which group an item belongs in, and how much memory that group may use.

use crate::flash::FlashPolicy;
use crate::log::group::NamespaceUsage;
use crate::log::queue_id::{GroupId, QueueContent};
use ringcached_namespace::{
    Copies, HOT_REPLICA_PERCENT, NAMESPACE_ID_COUNT, NamespaceId, NamespaceTable, WhenFull,
};
use ringcached_protocol::item::{Expiry, Key, Timestamp};
use std::sync::Arc;

/// Replicated writes may exceed the maximum of a `when-full=refuse` namespace by 1/4. Nodes fill up at slightly
/// different times, and a write that its primary has accepted should not fail at a replica.
const REPLICATED_WRITE_MARGIN_DIVISOR: usize = 4;

/// Concurrent writes may overshoot a namespace's maximum by 1/32 of the store's memory.
const OVERSHOOT_DIVISOR: usize = 32;

/// The rules that decide how items are grouped and how much memory each namespace may use. An instance is immutable,
/// and is replaced when the settings change.
#[derive(Debug)]
pub(crate) struct Retention {
    settings: RetentionSettings,
    quotas: [Quota; NAMESPACE_ID_COUNT],
}

/// The inputs from which [`Retention`] is computed, apart from the memory limit.
#[derive(Clone, Debug, Default)]
pub(crate) struct RetentionSettings {
    pub(crate) table: NamespaceTable,
    /// For each slot, whether another node is its primary and is going to stay so.
    pub(crate) replica_slots: Arc<[bool]>,
    /// Whether each slot may have several owners, even if all others are down.
    pub(crate) has_other_owners: bool,
    /// The flash policy, or `None` in a store without flash.
    pub(crate) flash: Option<FlashPolicy>,
}

/// The memory limits and eviction settings of one namespace in this store.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Quota {
    pub(crate) min: usize,
    pub(crate) max: Option<usize>,
    /// Whether there is a minimum or a maximum.
    pub(crate) is_bounded: bool,
    pub(crate) when_full: WhenFull,
    /// How far beyond its maximum a namespace that refuses writes is still protected from eviction. The margin covers
    /// replicated and concurrent writes. Any further excess predates the maximum, and must not crowd out other
    /// namespaces.
    protection_margin_bytes: usize,
    /// The percentage of the namespace's bytes that [spare replicas](GroupId) may take before they are evicted first.
    pub(crate) spare_percent: usize,
    /// A replica counts as spare if at least this many bytes of its value are in memory.
    spare_value_bytes_min: usize,
    requires_all_copies: bool,
}

impl Quota {
    /// The namespace's maximum size for replicated writes, which another node has already accepted.
    pub(crate) fn max_for_replicated_writes(&self) -> usize {
        self.max.map_or(usize::MAX, |max| max.saturating_add(max / REPLICATED_WRITE_MARGIN_DIVISOR))
    }
}

impl Retention {
    pub(crate) fn new(settings: RetentionSettings, memory_bytes: u64) -> Self {
        let table = &settings.table;
        let mut quotas =
            [Quota { spare_value_bytes_min: usize::MAX, ..Quota::default() }; NAMESPACE_ID_COUNT];
        for id in table.iter().flat_map(|(id, _)| [id, id.locks()]) {
            let bounds = table.bounds(id, memory_bytes);
            let policy = table.policy(id);
            let min = bounds.min as usize;
            let max = bounds.max.map(|max| max as usize);
            quotas[id.index()] = Quota {
                min,
                max,
                is_bounded: min > 0 || max.is_some(),
                when_full: policy.when_full,
                protection_margin_bytes: min / REPLICATED_WRITE_MARGIN_DIVISOR
                    + memory_bytes as usize / OVERSHOOT_DIVISOR,
                spare_percent: if policy.copies == Copies::One {
                    0
                } else {
                    HOT_REPLICA_PERCENT as usize
                },
                spare_value_bytes_min: match (policy.copies, settings.flash) {
                    // A minimum guarantees memory for replicas too, so they only count as spare if there is none.
                    (Copies::All, Some(flash)) if min == 0 => flash.item_bytes_min(),
                    (Copies::All, _) => usize::MAX,
                    _ => 0,
                },
                requires_all_copies: policy.copies == Copies::All,
            };
        }
        Self { settings, quotas }
    }

    pub(crate) fn flash_policy(&self) -> Option<FlashPolicy> {
        self.settings.flash
    }

    /// Whether a value of this length goes to flash instead of being evicted.
    #[inline]
    pub(crate) fn suits_flash(&self, value_len: usize) -> bool {
        self.settings.flash.is_some_and(|flash| value_len >= flash.item_bytes_min())
    }

    /// The kind of queue for an item whose value is in memory and has this length.
    #[inline]
    pub(crate) fn queue_content_for(&self, value_len: usize) -> QueueContent {
        if self.suits_flash(value_len) { QueueContent::Movable } else { QueueContent::Resident }
    }

    /// Whether other nodes also have the items of a group.
    pub(crate) fn is_replicated(&self, group: GroupId) -> bool {
        self.settings.has_other_owners && self.quota(group).requires_all_copies
    }

    pub(crate) fn table(&self) -> &NamespaceTable {
        &self.settings.table
    }

    pub(crate) fn settings(&self) -> &RetentionSettings {
        &self.settings
    }

    #[inline]
    pub(crate) fn is_replica_of(&self, slot: usize) -> bool {
        self.settings.replica_slots.get(slot) == Some(&true)
    }

    #[inline]
    pub(crate) fn namespace_of(&self, key: Key<'_>, flags: u32) -> NamespaceId {
        self.settings.table.of_item(key.bytes(), flags)
    }

    /// The group of an item that has this many bytes of its value in memory.
    #[inline]
    pub(crate) fn group_of(
        &self,
        namespace: NamespaceId,
        slot: usize,
        value_len: usize,
    ) -> GroupId {
        let is_spare = self.is_replica_of(slot)
            && value_len >= self.quotas[namespace.index()].spare_value_bytes_min;
        if is_spare { GroupId::of(namespace).spare() } else { GroupId::of(namespace) }
    }

    #[inline]
    pub(crate) fn quota(&self, group: GroupId) -> &Quota {
        &self.quotas[group.namespace_index()]
    }

    /// Whether the items of a group are currently protected from eviction. Spare replicas only get the unused part of
    /// the minimum, so they never displace an item that has no other copy.
    #[inline]
    pub(crate) fn protects(&self, group: GroupId, usage: &NamespaceUsage) -> bool {
        let Quota { min, protection_margin_bytes, .. } = *self.quota(group);
        let used = || {
            if group.is_spare() { usage.bytes_of(group) } else { usage.bytes_without_spares(group) }
        };
        min > 0
            && used() <= min + if self.never_evicts(group) { protection_margin_bytes } else { 0 }
    }

    pub(crate) fn never_evicts(&self, group: GroupId) -> bool {
        self.quota(group).when_full == WhenFull::Refuse && !group.is_spare()
    }

    /// The non-spare group of each namespace that exceeds its maximum.
    pub(crate) fn groups_over_max(&self, usage: &NamespaceUsage) -> impl Iterator<Item = GroupId> {
        let groups = NamespaceId::all().map(GroupId::of);
        groups.filter(|&group| self.quota(group).max.is_some_and(|max| usage.bytes_of(group) > max))
    }

    /// Caps a new expiry at the maximum TTL of its namespace.
    #[inline]
    pub(crate) fn limit_expiry(
        &self,
        namespace: NamespaceId,
        expiry: Expiry,
        now: Timestamp,
    ) -> Expiry {
        let latest =
            self.settings.table.policy(namespace).ttl_s_max.map(|ttl_s| Expiry::after(ttl_s, now));
        latest.filter(|latest| latest.is_before(expiry)).unwrap_or(expiry)
    }
}
