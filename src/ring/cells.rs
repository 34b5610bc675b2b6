//! The owners of all slots, packed tightly.
//!
//! A lookup costs as much as loading its cell into the cache, so smaller cells are worth some extra
//! instructions. With two copies on up to 256 nodes each owner takes one byte, and a table of 2^16
//! slots takes 128 KiB.

use super::owners::Owners;
use crate::KeyHash;
use crate::layout::SLOT_BITS_DEFAULT;
use crate::owners::COPIES_MAX;
use std::sync::Arc;

/// The owners of one slot while the ring is being built.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotDraft([u16; COPIES_MAX as usize]);

const NO_OWNER: u16 = u16::MAX;

impl SlotDraft {
    pub(super) const EMPTY: Self = Self([NO_OWNER; COPIES_MAX as usize]);

    pub(super) fn of(owners: impl Iterator<Item = u16>) -> Self {
        let mut draft = Self::EMPTY;
        owners.zip(0..).for_each(|(owner, rank)| draft.set(rank, owner));
        draft
    }

    /// Sets the owner of one rank; rank 0 is the primary.
    pub(super) fn set(&mut self, rank: u8, node: u16) {
        self.0[rank as usize] = node;
    }

    pub(super) fn at(self, rank: u8) -> u16 {
        self.0[rank as usize]
    }

    /// The owners found so far, primary first.
    pub(super) fn iter(self) -> impl Iterator<Item = u16> {
        self.0.into_iter().take_while(|&owner| owner != NO_OWNER)
    }

    pub(super) fn contains(self, node: u16) -> bool {
        node != NO_OWNER && self.0.contains(&node)
    }

    /// A canonical encoding, independent of how a ring packs its owners.
    pub(super) fn to_bytes(self) -> [u8; 8] {
        let mut bytes = [0; 8];
        for (pair, owner) in bytes.chunks_exact_mut(2).zip(self.0) {
            pair.copy_from_slice(&owner.to_le_bytes());
        }
        bytes
    }

    /// Packs the owners into one word of `bits` bits each, the primary lowest.
    fn word(self, bits: u8) -> u64 {
        self.iter().zip(0..).fold(0, |word, (owner, rank)| word | u64::from(owner) << (rank * bits))
    }
}

/// One word per slot, each with the same number of owners. Clones are cheap and share the words,
/// which never change.
///
/// The words are in the narrowest list that fits them, and the other two lists are empty. Unlike an
/// enum, that lets a lookup find the list with the bounds check that it needs anyway.
#[derive(Clone, Debug, Default)]
pub(super) struct Cells {
    /// Up to two owners of 8 bits.
    narrow: Arc<[u16]>,
    /// Up to three owners of 10 bits.
    medium: Arc<[u32]>,
    /// Up to four owners of 16 bits.
    wide: Arc<[u64]>,
    copies: u8,
}

impl Cells {
    /// Packs the owners of all slots, `copies` for each, in slot order.
    pub(super) fn new(nodes: usize, copies: u8, drafts: impl Iterator<Item = SlotDraft>) -> Self {
        let mut cells = Self { copies, ..Self::default() };
        match (copies, nodes) {
            (..=2, ..=256) => cells.narrow = drafts.map(|draft| draft.word(8) as u16).collect(),
            (..=3, ..=1024) => cells.medium = drafts.map(|draft| draft.word(10) as u32).collect(),
            _ => cells.wide = drafts.map(|draft| draft.word(16)).collect(),
        }
        cells
    }

    /// The owners of the slot that a hash selects. Nearly every cluster has the default number of
    /// narrow cells, and with constants its lookup needs neither a variable shift nor a bounds check.
    #[inline]
    pub(super) fn look_up(&self, hash: KeyHash, shift: u32) -> Owners {
        if self.narrow.len() == 1 << SLOT_BITS_DEFAULT {
            let word = self.narrow[hash.slot(u64::BITS - u32::from(SLOT_BITS_DEFAULT))];
            Owners::new(widen(word.into(), 8), self.copies)
        } else {
            self.at(hash.slot(shift))
        }
    }

    /// The owners of one slot.
    #[inline]
    pub(super) fn at(&self, slot: usize) -> Owners {
        let word = if let Some(&word) = self.narrow.get(slot) {
            widen(word.into(), 8)
        } else if let Some(&word) = self.medium.get(slot) {
            widen(word.into(), 10)
        } else {
            self.wide[slot]
        };
        Owners::new(word, self.copies)
    }

    pub(super) fn len(&self) -> usize {
        self.narrow.len() + self.medium.len() + self.wide.len()
    }

    /// The owners of all slots, in order.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = Owners> {
        (0..self.len()).map(|slot| self.at(slot))
    }

    pub(super) fn bytes(&self) -> usize {
        size_of_val(&*self.narrow) + size_of_val(&*self.medium) + size_of_val(&*self.wide)
    }
}

/// Spreads up to three owners of `bits` bits over 16 bits each.
#[inline]
fn widen(word: u64, bits: u32) -> u64 {
    let owner = |rank: u32| (word >> (rank * bits) & ((1 << bits) - 1)) << (rank * u16::BITS);
    owner(0) | owner(1) | owner(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packing_keeps_every_owner() {
        for (nodes, owners) in [
            (1, vec![0]),
            (256, vec![255, 254]),
            (257, vec![256, 255]),
            (1024, vec![1023, 0, 511]),
            (1025, vec![1024, 1023, 0]),
            (256, vec![255, 0, 254, 1]),
            (257, vec![256, 255, 0, 1]),
            (65_535, vec![65_534, 0]),
            (65_535, vec![65_534, 0, 65_533, 1]),
        ] {
            let drafts = [SlotDraft::of(owners.iter().copied()); 3];
            let cells = Cells::new(nodes, owners.len() as u8, drafts.into_iter());
            assert_eq!(cells.iter().len(), 3);
            for found in cells.iter() {
                assert_eq!(found.iter().collect::<Vec<_>>(), owners, "{nodes} nodes");
                assert_eq!(found.primary(), owners[0]);
                assert_eq!(found.len(), owners.len());
            }
        }
    }

    #[test]
    fn a_hash_selects_the_cell_of_its_top_bits_in_any_table() {
        for (nodes, slot_bits) in [(256, 15), (256, 16), (256, 17), (257, 16)] {
            let owners = |slot: u32| [slot % 251, slot % 241].map(|owner| owner as u16);
            let drafts = (0..1 << slot_bits).map(|slot| SlotDraft::of(owners(slot).into_iter()));
            let cells = Cells::new(nodes, 2, drafts);
            let shift = u64::BITS - slot_bits;
            for slot in 0..1 << slot_bits {
                let hash = KeyHash(u64::from(slot) << shift | u64::MAX >> slot_bits);
                assert_eq!(cells.look_up(hash, shift), Owners::of(owners(slot)));
            }
        }
    }

    #[test]
    fn small_rings_take_small_cells() {
        let bytes =
            |nodes, copies| Cells::new(nodes, copies, [SlotDraft::EMPTY; 8].into_iter()).bytes();
        assert_eq!(bytes(256, 2), 16);
        assert_eq!(bytes(257, 2), 32);
        assert_eq!(bytes(1024, 3), 32);
        assert_eq!(bytes(1025, 3), 64);
        assert_eq!(bytes(4, 4), 64);
    }
}
