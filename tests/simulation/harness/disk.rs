//! The flash of a node, and what its disk does over time.

use crate::harness::random::Random;
use crate::harness::world::Up;
use ringcached_flash::testing::MemoryDisk;
use ringcached_flash::{DiskPriority, Extent, Flash, PendingRead};
use ringcached_protocol::item::Timestamp;
use ringcached_store::{FlashPolicy, FlashTier, Store, StoredItem};
use std::io::ErrorKind;
use std::sync::Arc;

/// With the filler's values, the whole file is written about every ten seconds.
const FLASH_BYTES: u64 = 8 << 20;
const QUEUE_BYTES: usize = 1 << 20;

/// Every value goes to flash after a second without use, so nearly all items of a run are there.
const POLICY: FlashPolicy = FlashPolicy { item_size: 1, item_age_s: Some(1), recache_rate: 1 };

pub(crate) const TICK_MS: u64 = 100;

/// The disks that the nodes of a run have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DiskQuality {
    /// They take up to a few milliseconds, and lose nothing.
    Sound,
    /// From time to time they crawl, hang, fail or flip bits. Any item may miss then.
    Faulty,
    /// Only that of the first node does. That may cost an item only if no other owner can stand in for it.
    OneFaulty,
}

impl DiskQuality {
    pub(crate) fn of_node(self, node: usize) -> Self {
        match self {
            Self::OneFaulty if node == 0 => Self::Faulty,
            Self::OneFaulty => Self::Sound,
            alike => alike,
        }
    }
}

pub(crate) struct NodeDisk {
    pub(crate) bytes: MemoryDisk,
    flash: Arc<Flash>,
    quality: DiskQuality,
    /// Its own numbers, so that those of a seed's other events don't depend on it.
    random: Random,
    /// The disk answers nothing until then.
    pub(crate) busy_until_ms: u64,
    pause_ms_max: usize,
    spell_until_ms: u64,
}

impl NodeDisk {
    pub(crate) fn new(quality: DiskQuality, seed: u64) -> Self {
        Self {
            bytes: MemoryDisk::default(),
            flash: Arc::new(Flash::new(FLASH_BYTES, QUEUE_BYTES, seed)),
            quality,
            random: Random::new(seed),
            busy_until_ms: 0,
            pause_ms_max: 4,
            spell_until_ms: 0,
        }
    }

    pub(crate) fn tier(&self) -> FlashTier {
        FlashTier { log: Arc::clone(&self.flash), policy: POLICY }
    }

    /// Lets a millisecond pass, which is `now` by the node's clock. Returns whether a wait for the disk may have ended.
    pub(crate) fn step(&mut self, store: &Store, now_ms: u64, now: Timestamp) -> bool {
        if self.quality == DiskQuality::Faulty && now_ms >= self.spell_until_ms {
            self.begin_spell(now_ms);
        }
        let is_tick = now_ms.is_multiple_of(TICK_MS);
        if is_tick {
            store.flash().unwrap().tick(now);
        }
        if now_ms < self.busy_until_ms {
            return is_tick;
        }
        self.busy_until_ms = now_ms + self.random.below(self.pause_ms_max) as u64;
        self.bytes.serve_some(&self.flash, 64) || is_tick
    }

    /// Has the disk answer promptly from now on. What it has lost stays lost, and if it fails, it goes on failing.
    pub(crate) fn end_delays(&mut self) {
        self.spell_until_ms = u64::MAX;
        self.busy_until_ms = 0;
        self.pause_ms_max = 4;
    }

    /// Slows the disk down, and queues so many reads of a value that the next read times out in the queue.
    pub(crate) fn congest(&mut self, extent: Extent) -> Vec<PendingRead> {
        self.pause_ms_max = 150;
        let read = || self.flash.read(extent, DiskPriority::Client, || vec![0; extent.len]);
        (0..5000).map(|_| read().unwrap()).collect()
    }

    fn begin_spell(&mut self, now_ms: u64) {
        let random = &mut self.random;
        self.spell_until_ms = now_ms + 100 + random.below(4000) as u64;
        self.pause_ms_max = 4;
        self.bytes.fail(None);
        match random.below(8) {
            0 => self.pause_ms_max = 300,
            1 => self.busy_until_ms = self.spell_until_ms,
            2 => self.bytes.fail(Some([ErrorKind::Other, ErrorKind::StorageFull][random.below(2)])),
            3 => self.bytes.flip_bits(|| (random.below(2) == 0).then(|| random.word() as usize)),
            _ => {}
        }
    }
}

impl Up {
    /// Whether this node can return the value of one of its items by itself, however long that may take.
    pub(crate) fn can_read(&self, item: &StoredItem<'_>) -> bool {
        let on_disk = item.extent().zip(self.disk.as_ref());
        on_disk.is_none_or(|(extent, disk)| disk.bytes.is_sound(&disk.flash, extent))
    }

    /// The value that an item of this node was stored with. None for a tombstone, or if it is gone from flash.
    pub(crate) fn value_of(&self, item: &StoredItem<'_>) -> Option<Vec<u8>> {
        if let Some(extent) = item.extent() {
            let disk = self.disk.as_ref().unwrap();
            return disk.bytes.intact_value(&disk.flash, extent);
        }
        let mut value = Vec::new();
        item.append_value(&mut value);
        (!item.is_tombstone()).then_some(value)
    }
}
