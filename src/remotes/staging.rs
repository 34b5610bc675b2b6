//! Where workers leave their entries for the outbox, so that they need not take its lock.
//!
//! The outbox collects the entries before it does anything else. So its batches and reports are the
//! same as if each entry had gone straight into it.

use super::backlog::Invalidation;
use super::config::RemoteTarget;
use crossbeam_utils::CachePadded;
use ringcached_protocol::item::Timestamp;
use ringcached_ring::NodeId;
use ringcached_sync::Locked;
use ringcached_wire::{KeyChange, QueuedChange};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use xxhash_rust::xxh3::xxh3_64;

/// A shard is only locked for one push, and each collection has to visit all of them.
const SHARDS: usize = 16;

/// With this many entries in a shard, the relay thread is woken to collect them.
pub(super) const STAGED_HIGH: usize = 256;

/// With this many, the relay thread is not keeping up, and the worker collects them itself. That
/// limits all shards together to about 6 MiB, with keys of ordinary length.
pub(super) const STAGED_MAX: usize = 4096;

/// The entries that the outbox has yet to collect, in shards by their keys.
#[derive(Debug, Default)]
pub(super) struct OutboxStaging {
    /// A worker draws a number and adds its entry under one lock of the shard. So after reading a
    /// number here, the outbox finds all entries up to it.
    last_number: CachePadded<AtomicU64>,
    shards: [CachePadded<Mutex<StagedEntries>>; SHARDS],
}

#[derive(Debug, Default)]
struct StagedEntries {
    targets: Arc<[RemoteTarget]>,
    /// This node's changes, by number.
    own: Vec<Invalidation>,
    /// The entries that came with the copies of other nodes.
    standby: Vec<(NodeId, Invalidation)>,
}

impl OutboxStaging {
    pub(super) fn set_targets(&self, targets: &Arc<[RemoteTarget]>) {
        for shard in &self.shards {
            shard.locked().targets = Arc::clone(targets);
        }
    }

    /// Adds a change, unless no target wants it. Also returns the number of entries in its shard.
    pub(super) fn add_own(
        &self,
        key: &[u8],
        change: KeyChange,
        now: Timestamp,
    ) -> Option<(QueuedChange, usize)> {
        let mut shard = self.shard(key);
        if !shard.targets.iter().any(|target| target.wants(Some(key), change)) {
            return None;
        }
        let number = self.draw_number();
        shard.own.push(Invalidation { number, made: now, change, key: Some(key.into()) });
        Some((QueuedChange { number, change }, shard.len()))
    }

    /// Adds an entry of another node. Returns the number of entries in its shard.
    pub(super) fn add_standby(
        &self,
        from: NodeId,
        key: &[u8],
        queued: QueuedChange,
        now: Timestamp,
    ) -> usize {
        let QueuedChange { number, change } = queued;
        let entry = Invalidation { number, made: now, change, key: Some(key.into()) };
        let mut shard = self.shard(key);
        shard.standby.push((from, entry));
        shard.len()
    }

    pub(super) fn draw_number(&self) -> u64 {
        self.last_number.fetch_add(1, Ordering::SeqCst) + 1
    }

    pub(super) fn last_number(&self) -> u64 {
        self.last_number.load(Ordering::SeqCst)
    }

    /// Takes this node's changes up to a number, in order. Later ones stay, because they may have gaps.
    pub(super) fn take_own(&self, last: u64) -> Vec<Invalidation> {
        let mut entries = Vec::new();
        for shard in &self.shards {
            let own = &mut shard.locked().own;
            entries.extend(own.drain(..own.partition_point(|entry| entry.number <= last)));
        }
        entries.sort_by_key(|entry| entry.number);
        entries
    }

    /// Takes the entries of other nodes, oldest first.
    pub(super) fn take_standby(&self) -> Vec<(NodeId, Invalidation)> {
        let mut entries = Vec::new();
        for shard in &self.shards {
            entries.append(&mut shard.locked().standby);
        }
        entries.sort_by_key(|(_, entry)| (entry.made, entry.number));
        entries
    }

    fn shard(&self, key: &[u8]) -> MutexGuard<'_, StagedEntries> {
        self.shards[xxh3_64(key) as usize % SHARDS].locked()
    }
}

impl StagedEntries {
    fn len(&self) -> usize {
        self.own.len() + self.standby.len()
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::{Remote, RemoteKind, RemotesConfig};
    use super::super::{ClusterFacts, LOOKUP_BYTES_MAX, Remotes};
    use super::*;
    use futures_util::FutureExt;
    use ringcached_client::ClientBuilder;
    use std::pin::pin;
    use std::sync::mpsc;
    use std::thread;
    use std::time::Duration;

    const NOW: Timestamp = Timestamp::from_unix_ms(1_800_000_000_000);
    const COPY: QueuedChange = QueuedChange { number: 1, change: KeyChange::Delete };

    fn fleet() -> u64 {
        RemoteTarget::id_of(b"old:11211")
    }

    fn remotes() -> Remotes {
        let remote = Remote {
            name: "old".to_owned(),
            servers: vec!["old:11211".to_owned()],
            access: ClientBuilder::default(),
            kind: RemoteKind::Fleet { read_through: Some(Duration::from_secs(1)) },
        };
        let remotes = Remotes::new(NOW);
        remotes
            .configure(&RemotesConfig { remotes: vec![remote], ..RemotesConfig::default() }, NOW);
        remotes
    }

    #[test]
    fn writes_copies_and_lookups_do_not_wait_for_the_outbox() {
        let remotes = remotes();
        let (ended, has_ended) = mpsc::channel();
        thread::scope(|scope| {
            let _state = remotes.state();
            scope.spawn(|| {
                remotes.queue(b"k", KeyChange::Delete, NOW).unwrap();
                remotes.keep(NodeId(2), b"k", COPY, NOW);
                ended.send(remotes.lookup_version(fleet(), NOW)).unwrap();
            });
            has_ended.recv_timeout(Duration::from_secs(10)).unwrap();
        });
        assert_eq!(remotes.reports(NOW)[0].backlog, 1);
    }

    #[test]
    fn the_changes_of_many_threads_are_sent_in_order_and_settled_only_then() {
        const EACH: u64 = 5000;
        let remotes = remotes();
        thread::scope(|scope| {
            let write = || {
                for number in 0..EACH {
                    remotes.queue(&number.to_le_bytes(), KeyChange::Delete, NOW).unwrap();
                }
            };
            let writers = [(); 4].map(|()| scope.spawn(write));
            let mut sent = 0;
            while !writers.iter().all(thread::ScopedJoinHandle::is_finished)
                || !remotes.is_delivered()
            {
                assert_eq!(remotes.report(NOW).targets[0].settled, sent);
                let batch =
                    remotes.next_batch(fleet(), sent, 999).now_or_never().unwrap_or_default();
                for entry in &batch {
                    sent += 1;
                    assert_eq!(entry.number, sent);
                }
                if let Some(last) = batch.last() {
                    remotes.acknowledge(fleet(), last);
                }
            }
            assert_eq!(sent, 4 * EACH);
        });
    }

    #[test]
    fn a_flush_follows_the_changes_that_were_staged_while_the_outbox_was_locked() {
        let remotes = remotes();
        let outbox = &mut remotes.state().outbox;
        remotes.staging.add_own(b"k", KeyChange::Delete, NOW);
        outbox.push_flush(KeyChange::Delete, NOW);
        assert_eq!([0, 1].map(|sent| outbox.batch_after(fleet(), sent, 1)[0].number), [1, 2]);
    }

    #[test]
    fn a_change_wakes_a_waiting_sender() {
        let remotes = remotes();
        let mut batch = pin!(remotes.next_batch(fleet(), 0, 1));
        assert!(batch.as_mut().now_or_never().is_none());
        remotes.queue(b"k", KeyChange::Delete, NOW).unwrap();
        assert!(batch.now_or_never().is_some());
    }

    #[test]
    fn staged_entries_are_bounded_with_or_without_the_relay_thread() {
        let remotes = remotes();
        let keep = |count| (0..count).for_each(|_| remotes.keep(NodeId(2), b"k", COPY, NOW));
        keep(STAGED_HIGH);
        remotes.keep_collecting().now_or_never();
        assert_eq!(remotes.staging.shard(b"k").len(), 0);
        keep(STAGED_MAX + 1);
        assert_eq!(remotes.staging.shard(b"k").len(), 1);
    }

    #[test]
    fn a_lookup_never_trusts_a_server_more_than_an_import_does() {
        let remotes = remotes();
        let tick = |ms| {
            remotes.tick(
                ClusterFacts { is_in_touch: true, ..ClusterFacts::default() },
                NOW.after_ms(ms),
            )
        };
        let lookup = |ms| remotes.lookup_version(fleet(), NOW.after_ms(ms));
        let import = |ms| remotes.import_version(fleet(), NOW.after_ms(ms));
        tick(500);
        assert_eq!(lookup(600), import(600));
        remotes.queue(b"k", KeyChange::Delete, NOW.after_ms(700)).unwrap();
        assert!(lookup(900) <= import(900));
        tick(1000);
        assert_eq!(lookup(1100), import(1100));
    }

    #[test]
    fn memory_for_lookups_is_bounded_and_given_back() {
        let remotes = remotes();
        let all = remotes.reserve_lookup_memory(LOOKUP_BYTES_MAX).unwrap();
        assert!(remotes.reserve_lookup_memory(1).is_none());
        drop(all);
        assert!(remotes.reserve_lookup_memory(1).is_some());
    }
}
