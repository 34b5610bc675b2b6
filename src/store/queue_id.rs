//! The names of a stripe's queues.

use ringcached_namespace::NamespaceId;

/// One queue of a stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct QueueId {
    pub(super) group: GroupId,
    pub(super) kind: QueueKind,
}

impl QueueId {
    /// The tombstones of all namespaces share a queue, and count towards none of them.
    pub(super) const TOMBSTONES: Self = GroupId::DEFAULT.queue(QueueKind::Tombstones);
}

/// The queues of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum QueueKind {
    /// New items.
    #[default]
    Small,
    /// Items that were read while in the small queue.
    Main,
    /// Tombstones. They make room first, so that deletes evict no items.
    Tombstones,
}

impl QueueKind {
    pub(super) const ALL: [Self; 3] = [Self::Small, Self::Main, Self::Tombstones];
}

/// One of the two groups of a namespace. The spare one has the replicas, if the namespace does not ask
/// for all copies. Its own group has everything else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct GroupId(u16);

impl GroupId {
    /// The only group of a store without namespaces.
    pub(super) const DEFAULT: Self = Self(0);

    #[inline]
    pub(super) fn of(namespace: NamespaceId) -> Self {
        Self::at(2 * namespace.index())
    }

    #[inline]
    pub(super) fn at(index: usize) -> Self {
        Self(index as u16)
    }

    #[inline]
    pub(super) fn index(self) -> usize {
        self.0.into()
    }

    /// The index of the namespace.
    #[inline]
    pub(super) fn namespace(self) -> usize {
        self.index() / 2
    }

    pub(super) fn own(self) -> Self {
        Self(self.0 & !1)
    }

    pub(super) fn spare(self) -> Self {
        Self(self.0 | 1)
    }

    pub(super) fn is_spare(self) -> bool {
        self == self.spare()
    }

    pub(super) const fn queue(self, kind: QueueKind) -> QueueId {
        QueueId { group: self, kind }
    }
}
