//! The unfinished writes whose callers have hung up. A caller may go on through another connection as if its
//! write were done, so whatever it does next has to take effect after that write.

use ringcached_protocol::item::Timestamp;
use std::collections::BTreeMap;

/// The orphans by their keys and IDs.
#[derive(Debug, Default)]
pub(super) struct Orphans(BTreeMap<(Box<[u8]>, u64), Orphan>);

#[derive(Clone, Copy, Debug)]
pub(super) struct Orphan {
    accepted: Timestamp,
    /// Whether a later flush or failed write has not waited for it, so that its value has to be removed.
    pub(super) is_overtaken: bool,
}

impl Orphans {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(super) fn add(&mut self, key: &[u8], write: u64, accepted: Timestamp) {
        self.0.entry((key.into(), write)).or_insert(Orphan { accepted, is_overtaken: false });
    }

    /// When the last orphan of a key was accepted, among those that a request has to follow.
    pub(super) fn last_before(
        &self,
        key: &[u8],
        write: u64,
        accepted: Timestamp,
    ) -> Option<Timestamp> {
        if self.is_empty() {
            return None;
        }
        let of_key = self.0.range((key.into(), 0)..=(key.into(), u64::MAX));
        let all = of_key.map(|(&(_, other), orphan)| (orphan.accepted, other));
        all.filter(|&other| other < (accepted, write)).max().map(|(at, _)| at)
    }

    /// Records that a write of this key has failed. The orphans that it had to follow are outdated by it.
    pub(super) fn overtake(&mut self, key: &[u8], write: u64, accepted: Timestamp) {
        for (&(_, other), orphan) in self.0.range_mut((key.into(), 0)..=(key.into(), u64::MAX)) {
            orphan.is_overtaken |= (orphan.accepted, other) < (accepted, write);
        }
    }

    /// Records a flush of the keys with this prefix.
    pub(super) fn overtake_all(&mut self, prefix: &[u8]) {
        let later = self.0.range_mut((prefix.into(), 0)..);
        for (_, orphan) in later.take_while(|((key, _), _)| key.starts_with(prefix)) {
            orphan.is_overtaken = true;
        }
    }

    /// Forgets a write that has ended, and returns it if it was an orphan.
    pub(super) fn end(&mut self, key: &[u8], write: u64) -> Option<Orphan> {
        self.0.remove(&(key.into(), write))
    }
}
