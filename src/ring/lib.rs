//! A consistent hash ring with virtual nodes, weights, zones and bounded load.
//!
//! ```
//! use ringcached_ring::{Layout, Node, NodeId, Ring};
//!
//! let nodes = ["a", "b", "c"].map(|name| Node::new(NodeId::from_name(name)));
//! let ring = Ring::new(&Layout::default(), &nodes)?;
//!
//! // Two owners by default, the primary first.
//! let owners = ring.owners_of(b"user:17");
//! assert_eq!(owners.len(), 2);
//! assert!(nodes.contains(ring.node(owners.primary())));
//! # Ok::<(), ringcached_ring::RingError>(())
//! ```
//!
//! A lookup costs one hash, a shift and one load, however many nodes and copies there are. A
//! [`Ring`] never changes: when a node joins or leaves, you build another one, and [`Diff`]
//! tells you what moves.
//!
//! A ring depends only on its [`Layout`] and the set of its [`Node`]s, not on their order, a clock or
//! random numbers. So every machine computes the same ring, and so does every release of this crate.
//!
//! [`Batch`] looks up many keys at once, and [`analysis`] measures balance and movement. The crate's
//! `examples` folder shows zones, weights and a growing cluster.
//!
//! # How it works
//!
//! The hash of a key selects a slot, and the slot's cell lists its owners. The cells are filled once,
//! with each slot's successors among the virtual nodes. A few slots then change hands, so that every
//! node is within the [`Bound`] of its fair share:
//!
//! ```text
//! Layout, [Node] -> points and shares -> successors -> levelling -> cells -> Ring
//!                                                    key -> hash -> slot -> Owners
//! ```

pub mod analysis;
mod batch;
mod cells;
mod diff;
mod error;
mod hash;
mod layout;
mod levelling;
mod node;
mod owners;
mod placement;
mod points;
mod replacement;
mod share;
mod table;

pub use batch::{Batch, KeyOwners};
pub use diff::{Change, Diff, Move};
pub use error::RingError;
pub use hash::KeyHash;
pub use layout::{BOUND_PERMILLE_MAX, Bound, Layout, SLOT_BITS_MAX, SLOT_BITS_MIN, VNODES_MAX};
pub use node::{Node, NodeId, TOTAL_WEIGHT_MAX, WEIGHT_MAX, ZoneId};
pub use owners::{COPIES_MAX, NODES_MAX, Owners, OwnersIter};
pub use table::Table;

use cells::{Cells, SlotDraft};

use xxhash_rust::xxh3::Xxh3;

/// The owners of all slots, for one set of nodes. A ring never changes.
#[derive(Clone, Debug)]
pub struct Ring {
    table: Table,
    layout: Layout,
    nodes: Box<[Node]>,
    copies: u8,
    fingerprint: u64,
}

impl Ring {
    /// Builds the ring of these nodes. Their order does not matter.
    ///
    /// # Errors
    /// Fails if the layout or the nodes are invalid.
    pub fn new(layout: &Layout, nodes: &[Node]) -> Result<Self, RingError> {
        layout.check()?;
        let nodes = checked(nodes)?;
        let copies = layout.copies.min(nodes.len().try_into().unwrap_or(u8::MAX));
        let drafts = placement::place(layout, &nodes, copies);
        let cells = Cells::new(nodes.len(), copies, drafts.into_iter());
        let fingerprint = fingerprint(layout, &nodes, &cells);
        let table = Table::new(layout.seed, layout.slot_bits, cells);
        Ok(Self { table, layout: *layout, nodes, copies, fingerprint })
    }

    /// The owners of a key. If you need the hash for the store or for another ring too, call
    /// [`Ring::hash`] and [`Ring::owners`] instead.
    #[inline]
    #[must_use]
    pub fn owners_of(&self, key: &[u8]) -> Owners {
        self.owners(self.hash(key))
    }

    /// Hashes a key. The hash is the same for every ring of the cluster.
    #[inline]
    #[must_use]
    pub fn hash(&self, key: &[u8]) -> KeyHash {
        self.table.hash(key)
    }

    /// The owners of the key with this hash.
    #[inline]
    #[must_use]
    pub fn owners(&self, hash: KeyHash) -> Owners {
        self.table.owners(hash)
    }

    /// The slot of the key with this hash: its top bits.
    #[inline]
    #[must_use]
    pub fn slot(&self, hash: KeyHash) -> u32 {
        self.table.slot(hash)
    }

    /// The owners of a slot.
    ///
    /// # Panics
    /// Panics if the ring has no such slot.
    #[must_use]
    pub fn slot_owners(&self, slot: u32) -> Owners {
        self.table.cells.at(slot as usize)
    }

    /// The owners of all slots, in order.
    #[must_use]
    pub fn slots(&self) -> impl ExactSizeIterator<Item = Owners> {
        self.table.slots()
    }

    /// The node with an owner's index.
    ///
    /// # Panics
    /// Panics if the index does not belong to this ring.
    #[must_use]
    pub fn node(&self, owner: u16) -> &Node {
        &self.nodes[owner as usize]
    }

    /// All nodes, sorted by identity. Owners are indexes into this list.
    #[must_use]
    pub fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// The index of a node, if it is in this ring.
    #[must_use]
    pub fn index_of(&self, id: NodeId) -> Option<u16> {
        self.nodes.binary_search_by_key(&id, |node| node.id).ok().map(|index| index as u16)
    }

    /// The parameters of the ring.
    #[must_use]
    pub fn layout(&self) -> &Layout {
        &self.layout
    }

    /// Owners per slot: the layout's copies, or the number of nodes if that is smaller.
    #[must_use]
    pub fn copies(&self) -> u8 {
        self.copies
    }

    /// A hash of seed, nodes and all slot owners. Two nodes with equal fingerprints route every key
    /// to the same owners.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Bytes of memory that the ring takes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.nodes) + self.table.cells.bytes()
    }

    /// The owners of all slots as indexes into `ids`, which may list more nodes than this ring has.
    /// With a common list, owners of two rings can be compared by index.
    ///
    /// The result is a [`Table`] and not a ring, because the additional nodes own no slots.
    ///
    /// # Errors
    /// Fails if `ids` is not ascending, is too long for an index, or lacks a node of this ring.
    pub fn table_for(&self, ids: &[NodeId]) -> Result<Table, RingError> {
        if ids.len() > NODES_MAX {
            return Err(RingError::TooManyNodes(ids.len()));
        }
        if let Some(pair) = ids.windows(2).find(|pair| pair[0] >= pair[1]) {
            return Err(RingError::DuplicateNode(pair[1]));
        }
        let place = |node: &Node| {
            let found = ids.binary_search(&node.id);
            found.map(|index| index as u16).map_err(|_| RingError::MissingNode(node.id))
        };
        let places = self.nodes.iter().map(place).collect::<Result<Vec<u16>, _>>()?;
        let renumbered =
            |owners: Owners| SlotDraft::of(owners.iter().map(|owner| places[owner as usize]));
        let cells = Cells::new(ids.len(), self.copies, self.slots().map(renumbered));
        Ok(self.table.with(cells))
    }

    /// The table for lookups, with owners as indexes into [`Ring::nodes`].
    #[must_use]
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// Whether both rings assign every key to the same slot.
    #[must_use]
    pub fn same_slots(&self, other: &Self) -> bool {
        (self.layout.seed, self.layout.slot_bits) == (other.layout.seed, other.layout.slot_bits)
    }
}

/// Sorts the nodes by identity and checks them.
fn checked(nodes: &[Node]) -> Result<Box<[Node]>, RingError> {
    if nodes.is_empty() {
        return Err(RingError::NoNodes);
    }
    if nodes.len() > NODES_MAX {
        return Err(RingError::TooManyNodes(nodes.len()));
    }
    let mut nodes: Box<[Node]> = nodes.into();
    nodes.sort_unstable_by_key(|node| node.id);
    if let Some(duplicates) = nodes.windows(2).find(|pair| pair[0].id == pair[1].id) {
        return Err(RingError::DuplicateNode(duplicates[0].id));
    }
    if let Some(node) = nodes.iter().find(|node| !(1..=WEIGHT_MAX).contains(&node.weight)) {
        return Err(RingError::Weight(node.id, node.weight));
    }
    let weight: u64 = nodes.iter().map(|node| u64::from(node.weight)).sum();
    if weight > TOTAL_WEIGHT_MAX {
        return Err(RingError::TotalWeight(weight));
    }
    Ok(nodes)
}

fn fingerprint(layout: &Layout, nodes: &[Node], cells: &Cells) -> u64 {
    let mut hasher = Xxh3::new();
    hasher.update(&layout.seed.to_le_bytes());
    hasher.update(&(nodes.len() as u64).to_le_bytes());
    for node in nodes {
        hasher.update(&node.id.0.to_le_bytes());
    }
    for owners in cells.iter() {
        hasher.update(&SlotDraft::of(owners.iter()).to_bytes());
    }
    hasher.digest()
}
