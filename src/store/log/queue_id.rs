//! The names of a stripe's queues.

use ringcached_namespace::NamespaceId;

/// One queue of a stripe.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueueId {
    pub(crate) group: GroupId,
    pub(crate) kind: QueueKind,
}

impl QueueId {
    /// The tombstones of all namespaces share a queue, and count towards none of them.
    pub(crate) const TOMBSTONES: Self = GroupId::DEFAULT.queue(QueueKind::Tombstones);
}

/// The queues of a group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum QueueKind {
    /// New items.
    #[default]
    Small,
    /// Items that were read while in the small queue.
    Main,
    /// Items whose values are on flash, nearly in the order of the file.
    Stubs,
    /// Tombstones. They make room first, so that deletes evict no items.
    Tombstones,
}

impl QueueKind {
    pub(crate) const ALL: [Self; 4] = [Self::Small, Self::Main, Self::Stubs, Self::Tombstones];
    pub(crate) const OF_ITEMS: [Self; 3] = [Self::Small, Self::Main, Self::Stubs];
}

/// One of the two groups of a namespace. The spare one has the replicas that memory can do without, because
/// the namespace does not ask for all copies or because they can go to flash. Its own group has everything
/// else.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupId(u16);

impl GroupId {
    /// The only group of a store without namespaces.
    pub(crate) const DEFAULT: Self = Self(0);

    #[inline]
    pub(crate) fn of(namespace: NamespaceId) -> Self {
        Self::at(2 * namespace.index())
    }

    #[inline]
    pub(crate) fn at(index: usize) -> Self {
        Self(index as u16)
    }

    #[inline]
    pub(crate) fn index(self) -> usize {
        self.0.into()
    }

    /// The index of the namespace.
    #[inline]
    pub(crate) fn namespace(self) -> usize {
        self.index() / 2
    }

    pub(crate) fn own(self) -> Self {
        Self(self.0 & !1)
    }

    pub(crate) fn spare(self) -> Self {
        Self(self.0 | 1)
    }

    pub(crate) fn is_spare(self) -> bool {
        self == self.spare()
    }

    pub(crate) const fn queue(self, kind: QueueKind) -> QueueId {
        QueueId { group: self, kind }
    }
}
