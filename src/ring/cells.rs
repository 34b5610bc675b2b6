//! The owners of all slots, packed tightly.
//!
//! A lookup costs as much as loading its cell into the cache, so smaller cells are worth some extra
//! instructions. With three copies on up to 1,024 nodes each owner takes ten bits, and a table of
//! 2^16 slots takes 256 KiB.

use super::owners::Owners;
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
#[derive(Clone, Debug)]
pub(super) struct Cells {
    words: SlotWords,
    /// Bits per owner.
    bits: u8,
    copies: u8,
}

#[derive(Clone, Debug)]
enum SlotWords {
    Narrow(Arc<[u32]>),
    Wide(Arc<[u64]>),
}

/// Bits per owner in a wide word.
const WIDE_BITS: u8 = 16;

impl Cells {
    /// Packs the owners of all slots, `copies` for each, in slot order.
    pub(super) fn new(nodes: usize, copies: u8, drafts: impl Iterator<Item = SlotDraft>) -> Self {
        let bits = narrow_bits(copies);
        if nodes <= 1 << bits {
            let words = SlotWords::Narrow(drafts.map(|draft| draft.word(bits) as u32).collect());
            Self { words, bits, copies }
        } else {
            let words = SlotWords::Wide(drafts.map(|draft| draft.word(WIDE_BITS)).collect());
            Self { words, bits: WIDE_BITS, copies }
        }
    }

    /// The owners of one slot.
    #[inline]
    pub(super) fn at(&self, slot: usize) -> Owners {
        let word = match &self.words {
            SlotWords::Narrow(words) => u64::from(words[slot]),
            SlotWords::Wide(words) => words[slot],
        };
        Owners::new(word, self.bits, self.copies)
    }

    pub(super) fn len(&self) -> usize {
        match &self.words {
            SlotWords::Narrow(words) => words.len(),
            SlotWords::Wide(words) => words.len(),
        }
    }

    /// The owners of all slots, in order.
    pub(super) fn iter(&self) -> impl ExactSizeIterator<Item = Owners> {
        (0..self.len()).map(|slot| self.at(slot))
    }

    pub(super) fn bytes(&self) -> usize {
        match &self.words {
            SlotWords::Narrow(words) => size_of_val(&**words),
            SlotWords::Wide(words) => size_of_val(&**words),
        }
    }
}

/// Bits per owner if all copies share a word of 32 bits.
fn narrow_bits(copies: u8) -> u8 {
    match copies {
        1 | 2 => 16,
        3 => 10,
        _ => 8,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packing_keeps_every_owner() {
        for (nodes, owners) in [
            (1, vec![0]),
            (9, vec![8, 0]),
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
    fn small_rings_take_half() {
        let bytes =
            |nodes, copies| Cells::new(nodes, copies, [SlotDraft::EMPTY; 8].into_iter()).bytes();
        assert_eq!(bytes(1024, 3), 32);
        assert_eq!(bytes(1025, 3), 64);
        assert_eq!(bytes(65_535, 2), 32);
        assert_eq!(bytes(256, 4), 32);
        assert_eq!(bytes(257, 4), 64);
    }
}
