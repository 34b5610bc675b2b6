//! The namespaces that this node follows, and their figures.
//!
//! A namespace only decides what a node keeps, never which value is current. So the nodes need not
//! switch at the same moment: each follows the list with the greatest version that it has heard of.

use crate::observe::namespace_counters::{Counted, NamespaceCounters, NamespaceTotals};
use ringcached_namespace::{
    NAMESPACE_IDS, NamespaceError, NamespaceId, NamespaceList, NamespaceTable,
};
use ringcached_protocol::item::{Timestamp, Version};
use ringcached_ring::NodeId;
use ringcached_store::Store;
use ringcached_sync::{Locked, Published, Subscriber};
use ringcached_wire::NamespacesVersion;
use std::cell::{Cell, RefCell};
use std::sync::{Arc, Mutex};

/// The namespaces of this node.
#[derive(Debug)]
pub(crate) struct Namespaces {
    table: Published<NamespaceTable>,
    /// Its lock is held for the whole of a change.
    state: Mutex<NamespacesState>,
    workers: Box<[Arc<NamespaceCounters>]>,
    /// Counts the reads that this process answers without a connection.
    local_reads: NamespaceCounters,
}

#[derive(Debug)]
struct NamespacesState {
    version: NamespacesVersion,
    /// What had been counted under each number when its present namespace got it.
    inherited: Vec<NamespaceTotals>,
    copies_added_at: Version,
}

impl Namespaces {
    /// Starts with the namespaces of the store: those of its warm file, or else those in the options.
    pub(crate) fn new(store: &Store, workers: usize) -> Self {
        let table = store.namespaces();
        let inherited = vec![NamespaceTotals::default(); NAMESPACE_IDS];
        Self {
            table: Published::new(table),
            state: Mutex::new(NamespacesState {
                version: NamespacesVersion::default(),
                inherited,
                copies_added_at: Version::ZERO,
            }),
            workers: (0..workers).map(|_| Arc::default()).collect(),
            local_reads: NamespaceCounters::default(),
        }
    }

    pub(crate) fn table(&self) -> Arc<NamespaceTable> {
        Arc::clone(&self.table.load())
    }

    pub(crate) fn version(&self) -> NamespacesVersion {
        self.state.locked().version
    }

    /// The table together with its version.
    pub(crate) fn versioned(&self) -> (NamespacesVersion, Arc<NamespaceTable>) {
        let state = self.state.locked();
        (state.version, self.table())
    }

    /// The version up to which this node may lack replicas because their namespace did without them then.
    pub(crate) fn copies_added_at(&self) -> Version {
        self.state.locked().copies_added_at
    }

    /// Makes this node's options those of its cluster, unless it has heard of any others.
    pub(crate) fn found(
        &self,
        store: &Store,
        options: &NamespaceList,
        me: NodeId,
        time: Timestamp,
    ) {
        let mut state = self.state.locked();
        if state.version == NamespacesVersion::default() {
            self.switch(
                &mut state,
                store,
                NamespacesVersion::of_founder(me, time),
                options.clone(),
            );
        }
    }

    /// Follows another node's list, if that is newer. Returns whether this changes anything.
    pub(crate) fn adopt(
        &self,
        store: &Store,
        version: NamespacesVersion,
        list: NamespaceList,
    ) -> bool {
        let mut state = self.state.locked();
        version > state.version && self.switch(&mut state, store, version, list)
    }

    /// Makes an operator's change, and returns the new list.
    pub(crate) fn change(
        &self,
        store: &Store,
        me: NodeId,
        time: Timestamp,
        change: impl FnOnce(&mut NamespaceList) -> Result<(), NamespaceError>,
    ) -> Result<NamespaceList, NamespaceError> {
        let mut state = self.state.locked();
        let mut list = self.table().list().clone();
        change(&mut list)?;
        let version = state.version.changed_by(me, time);
        self.switch(&mut state, store, version, list.clone());
        Ok(list)
    }

    fn switch(
        &self,
        state: &mut NamespacesState,
        store: &Store,
        version: NamespacesVersion,
        list: NamespaceList,
    ) -> bool {
        state.version = version;
        let before = self.table();
        if *before.list() == list {
            return false;
        }
        let table = before.changed_to(list);
        let totals = self.totals_by_number(store);
        for (id, _) in table.iter().filter(|&(id, it)| before.id_of(it.name()) != Some(id)) {
            state.inherited[id.index()] = totals[id.index()];
        }
        if table.adds_copies_to(&before) {
            state.copies_added_at = store.last_version();
        }
        store.set_namespaces(&table);
        self.table.publish(table);
        true
    }

    /// The table, and the figures of each namespace since it was made, by the index of its number.
    pub(crate) fn totals(&self, store: &Store) -> (Arc<NamespaceTable>, Vec<NamespaceTotals>) {
        let all = self.totals_by_number(store);
        let state = self.state.locked();
        (
            self.table(),
            all.iter().zip(&state.inherited).map(|(all, inherited)| all.since(inherited)).collect(),
        )
    }

    /// All that was ever counted under each number.
    pub(crate) fn totals_by_number(&self, store: &Store) -> Vec<NamespaceTotals> {
        let totals = |(id, stored)| {
            let all = || self.workers.iter().map(|worker| &**worker).chain([&self.local_reads]);
            let sum = |counted| all().map(|counters| counters.of(id, counted).count()).sum();
            let [hits, misses, writes, errors] =
                [Counted::Hit, Counted::Miss, Counted::Write, Counted::Error].map(sum);
            NamespaceTotals { hits, misses, writes, errors, stored }
        };
        NamespaceId::all().zip(store.namespace_stats()).map(totals).collect()
    }

    pub(crate) fn count_local_read(&self, key: &[u8], counted: Counted) {
        self.local_reads.of(self.table.load().of_key(key), counted).add_from_any_thread(1);
    }

    pub(crate) fn for_worker(&self, worker: usize) -> WorkerNamespaces {
        WorkerNamespaces {
            table: RefCell::new(self.table.reader()),
            has_prefixes: Cell::new(true),
            counters: Arc::clone(&self.workers[worker]),
        }
    }
}

/// One thread's access to the namespaces.
#[derive(Debug)]
pub(crate) struct WorkerNamespaces {
    table: RefCell<Subscriber<NamespaceTable>>,
    /// If it is false, requests are counted without a look at the table.
    has_prefixes: Cell<bool>,
    counters: Arc<NamespaceCounters>,
}

impl WorkerNamespaces {
    /// Catches up with changes, for the counts of a batch.
    #[inline]
    pub(crate) fn refresh(&self) {
        self.has_prefixes.set(self.table(NamespaceTable::has_prefixes));
    }

    #[inline]
    pub(crate) fn table<R>(&self, look: impl FnOnce(&NamespaceTable) -> R) -> R {
        look(self.table.borrow_mut().view())
    }

    #[inline]
    pub(crate) fn count(&self, key: &[u8], counted: Counted) {
        if self.has_prefixes.get() {
            self.count_by_prefix(key, counted);
        } else {
            self.counters.of(NamespaceId::DEFAULT, counted).add(1);
        }
    }

    #[inline(never)]
    fn count_by_prefix(&self, key: &[u8], counted: Counted) {
        let id = self.table.borrow().last_view().of_key(key);
        self.counters.of(id, counted).add(1);
    }
}
