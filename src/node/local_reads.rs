//! Reads the items of a node from other threads of its process, without a connection.

use crate::authority::{Authority, Primary};
use crate::observe::namespace_counters::Counted;
use crate::shared::Shared;
use crate::shared_view::ViewReader;
use bytes::Bytes;
use ringcached_cluster::ClusterView;
use ringcached_protocol::item::{
    Get, HashedKey, Key, RecacheState, RecacheTerms, Timestamp, reads_only,
};
use ringcached_ring::KeyHash;
use ringcached_store::{ReadMode, StoredItem};
use std::ops::ControlFlow;
use std::sync::atomic::{Ordering, fence};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, Weak};

/// Reads items in the memory of a node of this process, while the node is the primary of their keys.
///
/// A read takes no system call. Only a change of the cluster view makes concurrent reads wait for
/// each other, for a moment.
#[derive(Debug)]
pub struct LocalReads {
    /// The node may stop before its readers are dropped.
    shared: Weak<Shared>,
    view: RwLock<ViewReader>,
}

impl LocalReads {
    pub(crate) fn new(shared: &Arc<Shared>) -> Self {
        Self { shared: Arc::downgrade(shared), view: RwLock::new(shared.view.reader()) }
    }

    /// Breaks with the value of an item, or with none if there is no item. Continues if the read has
    /// to be a request: another node may be the primary, or the reader may have to recache the
    /// value. That is so too if the item expires in less than `recache_s` seconds.
    ///
    /// The node is the primary before and after it looks at the item, by one and the same view. So
    /// no other node can have executed a write in between.
    pub fn get(&self, key: Key<'_>, recache_s: Option<i64>) -> ControlFlow<Option<Bytes>> {
        let shared = self.shared.upgrade();
        let reader = self.reader();
        let (Some(shared), Some(view)) = (shared, reader.view_if_current()) else {
            return ControlFlow::Continue(());
        };
        let key = HashedKey { key, hash: view.hash(key.bytes()) };
        let now = shared.now();
        if !is_primary(&shared, view, key.hash, now) {
            return ControlFlow::Continue(());
        }
        let recache = Some(RecacheTerms { recache_s, ..RecacheTerms::default() });
        let get = Get { recache, ..Get::default() };
        let found = shared.store.read(key, now, ReadMode::Counted, |found| {
            let meta = found.meta();
            let is_fresh = meta.recache == RecacheState::default();
            (is_fresh && reads_only(&get, Some(&meta), now)).then(|| value(found))
        });
        // The processor may not load the item after the checks that follow.
        fence(Ordering::Acquire);
        if reader.view_if_current().is_none()
            || !is_primary(&shared, view, key.hash, shared.now())
            || found == Some(None)
            // A miss becomes a request for the right to recache, which counts it.
            || recache_s.is_some() && found.is_none()
        {
            return ControlFlow::Continue(());
        }
        let found = found.flatten();
        let counters = &shared.local_reads;
        let outcome = if found.is_some() { &counters.get_hits } else { &counters.get_misses };
        counters.cmd_get.add_from_any_thread(1);
        outcome.add_from_any_thread(1);
        shared.namespaces.count_local_read(key.bytes(), Counted::read(found.is_some()));
        if shared.key_sample.includes(key.hash) {
            // The control thread has no clients, so no worker waits for its list.
            let sample = shared.key_sample.of_worker(shared.control_worker());
            sample.add_read(key, found.as_ref().map(Bytes::len), now);
        }
        ControlFlow::Break(found)
    }

    /// A reader with the current view.
    fn reader(&self) -> RwLockReadGuard<'_, ViewReader> {
        let reader = self.view.read().unwrap_or_else(PoisonError::into_inner);
        if reader.view_if_current().is_some() {
            return reader;
        }
        drop(reader);
        self.view.write().unwrap_or_else(PoisonError::into_inner).view();
        self.view.read().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether this node is the primary of a key, and may answer for it alone.
fn is_primary(shared: &Shared, view: &ClusterView, hash: KeyHash, now: Timestamp) -> bool {
    shared
        .joinable_cluster()
        .is_none_or(|cluster| Authority::new(cluster, view).primary(hash, || now) == Primary::Me)
}

/// The value of an item. A large one is not copied.
fn value(found: &StoredItem<'_>) -> Bytes {
    if let Some(large) = found.large_value() {
        return Bytes::from_owner(large);
    }
    let mut value = Vec::with_capacity(found.value_len());
    found.append_value(&mut value);
    value.into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared_view::SharedView;
    use crate::test_nodes::{START_MS, node_of};
    use ringcached_protocol::item::{Expiry, Op, StoreMode, StoreOp};
    use ringcached_ring::{Layout, Node, NodeId, Ring};
    use std::sync::atomic::AtomicU64;
    use std::time::Duration;

    const ME: NodeId = NodeId(1);
    const OTHER: NodeId = NodeId(2);

    fn view_of(nodes: &[NodeId]) -> ClusterView {
        let nodes: Vec<Node> = nodes.iter().copied().map(Node::new).collect();
        let layout = Layout { copies: nodes.len() as u8, ..Layout::default() };
        ClusterView::settled(&Ring::new(&layout, &nodes).unwrap())
    }

    /// A node in a cluster of two, with a key of which it is the primary, and one of the other node.
    fn node_with_keys() -> (Arc<Shared>, [String; 2]) {
        let shared = node_of(&[ME, OTHER], &Arc::new(AtomicU64::new(START_MS)));
        let mut reader = shared.view.reader();
        let view = reader.view();
        let keys = [ME, OTHER].map(|node| {
            let mut keys = (0..1000).map(|number| format!("key-{number}"));
            keys.find(|key| view.primary(view.hash(key.as_bytes())) == Some(node)).unwrap()
        });
        for key in &keys {
            write(&shared, key, Expiry::Never);
        }
        (shared, keys)
    }

    fn write(shared: &Shared, key: &str, expiry: Expiry) {
        let set = StoreOp::new(StoreMode::Set, b"v", expiry);
        let key = Key::new(key.as_bytes()).unwrap();
        let key = HashedKey { key, hash: shared.view.reader().view().hash(key.bytes()) };
        shared.store.apply(key, shared.now(), &Op::Store(set), |_, _| ());
    }

    /// Gives the node leases from all others for this long.
    fn lease(shared: &Shared, term: Duration) {
        let cluster = &shared.cluster;
        cluster.leases.set_term(Duration::from_secs(4));
        cluster.leases.set_required(shared.view.reader().view(), ME, shared.now());
        cluster.leases.set(OTHER, shared.now() + term);
    }

    fn get(reads: &LocalReads, key: &str) -> ControlFlow<Option<Bytes>> {
        reads.get(Key::new(key.as_bytes()).unwrap(), None)
    }

    const VALUE: ControlFlow<Option<Bytes>> = ControlFlow::Break(Some(Bytes::from_static(b"v")));
    const REQUEST: ControlFlow<Option<Bytes>> = ControlFlow::Continue(());

    #[test]
    fn only_the_primary_reads_in_place() {
        let (shared, [own, others]) = node_with_keys();
        let reads = LocalReads::new(&shared);
        lease(&shared, Duration::from_secs(60));
        assert_eq!(get(&reads, &own), VALUE);
        assert_eq!(get(&reads, &others), REQUEST, "the other node may have a newer value");
        let sums = shared.sums();
        assert_eq!((sums.cmd_get, sums.get_hits, sums.get_misses), (1, 1, 0));
        shared.view.publish(view_of(&[OTHER]));
        assert_eq!(get(&reads, &own), REQUEST, "the ring has changed");
        shared.view.publish(view_of(&[ME]));
        assert_eq!(get(&reads, &others), VALUE);
        drop(shared);
        assert_eq!(get(&reads, &own), REQUEST, "the node has ended");
    }

    #[test]
    fn a_node_without_a_lease_does_not_read_in_place() {
        let (shared, [own, _]) = node_with_keys();
        let reads = LocalReads::new(&shared);
        assert_eq!(get(&reads, &own), REQUEST, "no lease was granted yet");
        lease(&shared, Duration::from_secs(60));
        assert_eq!(get(&reads, &own), VALUE);
        lease(&shared, Duration::ZERO);
        assert_eq!(get(&reads, &own), REQUEST, "the lease has ended");
        lease(&shared, Duration::from_secs(60));
        shared.cluster.step_down();
        assert_eq!(get(&reads, &own), REQUEST, "the node leaves");
    }

    #[test]
    fn a_change_during_the_read_is_noticed() {
        // The clock is read twice by `lease`, and at both ends of each read.
        type Change = fn(u64, &SharedView) -> Duration;
        let lease_ends: Change = |call, _| Duration::from_secs(if call == 5 { 61 } else { 0 });
        let owner_changes: Change = |call, view| {
            if call == 4 {
                view.publish(view_of(&[OTHER]));
            }
            Duration::ZERO
        };
        for change in [lease_ends, owner_changes] {
            let (mut shared, [own, _]) = node_with_keys();
            let start = shared.now();
            let calls = AtomicU64::new(0);
            let view = shared.view.clone();
            let clock = move || start + change(calls.fetch_add(1, Ordering::Relaxed), &view);
            Arc::get_mut(&mut shared).unwrap().ticks = Box::new(clock);
            lease(&shared, Duration::from_secs(60));
            let reads = LocalReads::new(&shared);
            assert_eq!(get(&reads, &own), VALUE);
            assert_eq!(get(&reads, &own), REQUEST);
        }
    }

    #[test]
    fn an_item_to_renew_is_left_to_a_request() {
        let (shared, [own, _]) = node_with_keys();
        let reads = LocalReads::new(&shared);
        lease(&shared, Duration::from_secs(60));
        write(&shared, &own, Expiry::from_client(10, shared.now()));
        let get = |recache_s| reads.get(Key::new(own.as_bytes()).unwrap(), Some(recache_s));
        assert_eq!((get(5), get(20)), (VALUE, REQUEST));
    }
}
