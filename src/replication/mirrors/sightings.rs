//! Notices which values this node fetches again and again. Keys that are rarely read, or that change
//! between any two reads, never get further than this.

use ringcached_ring::KeyHash;
use std::sync::atomic::{AtomicU32, Ordering};

/// The last forwarded reads, one word for each. A key replaces whichever other key has its place.
#[derive(Debug)]
pub(super) struct Sightings(Box<[AtomicU32]>);

/// The bits of a word that tell keys apart. All others but one tell their values apart.
const KEY_BITS: u32 = 0xffff_0000;

/// Set if the last two reads of a key have found the same value.
const REPEATED: u32 = 1;

impl Sightings {
    /// `places` is a power of two.
    pub(super) fn new(places: usize) -> Self {
        Self((0..places).map(|_| AtomicU32::new(0)).collect())
    }

    /// Records that a forwarded read has found an item with this CAS token.
    #[inline]
    pub(super) fn record(&self, hash: KeyHash, cas: u64) {
        // Tokens of one key differ in their middle bits, which the multiplication spreads upwards.
        let value_bits = (cas.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 49) as u32;
        let word = key_bits(hash) | value_bits << 1;
        let place = self.place(hash);
        let is_repeated = place.load(Ordering::Relaxed) & !REPEATED == word;
        place.store(word | u32::from(is_repeated), Ordering::Relaxed);
    }

    /// Whether the last two forwarded reads of a key have found the same value.
    #[inline]
    pub(super) fn is_repeated(&self, hash: KeyHash) -> bool {
        let word = self.place(hash).load(Ordering::Relaxed);
        word & (KEY_BITS | REPEATED) == key_bits(hash) | REPEATED
    }

    /// Makes a key start over.
    pub(super) fn forget(&self, hash: KeyHash) {
        self.place(hash).store(0, Ordering::Relaxed);
    }

    #[inline]
    fn place(&self, hash: KeyHash) -> &AtomicU32 {
        &self.0[hash.0 as usize & (self.0.len() - 1)]
    }
}

#[inline]
fn key_bits(hash: KeyHash) -> u32 {
    (hash.0 >> 16) as u32 & KEY_BITS
}
