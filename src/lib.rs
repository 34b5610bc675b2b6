//! A memcached-compatible cache that scales when another node starts.
//!
//! The crate contains nodes that any memcached client can use and that act as one cache. It also
//! has the hash ring that assigns keys to nodes, a laboratory that measures the ring, and the
//! command line. The modules form layers: each may use only those above it in this table.
//!
//! | module | purpose |
//! |---|---|
//! | [`ring`] | the hash ring: which nodes own a key; pure |
//! | [`item`] | keys, expiry, versions, and the effect of an operation on an item; pure |
//! | [`memcache`] | the client protocols: text, meta and binary; pure |
//! | [`cluster`] | cluster state: node infos, members, ring changes and the view; pure |
//! | [`wire`] | the protocol between nodes; pure |
//! | [`report`] | the reports of a node and its cluster for operators; pure |
//! | [`store`] | the memory of one node: items, eviction, expiry, digests |
//! | [`net`] | client connections, gossip and links between nodes; no decisions |
//! | [`node`] | the server: sessions, statistics, forwarding, replication, repair |
//! | [`admin`] | the HTTP interface for operators: health, cluster status, leaving |
//! | [`client`] | an asynchronous client that sends each key to its owner |
//! | [`lab`] | comparison of the ring with other algorithms, and the load generator |
//! | [`cli`] | the command line |
//!
//! A pure module performs no input or output. With the feature `client` alone there are only
//! [`client`] and the pure modules that it needs.
//!
//! A request takes this path:
//!
//! - A connection in [`net`] passes its bytes to a [`node::Session`], which parses them with
//!   [`memcache`].
//! - [`node::ViewReader::view`] returns the current view, and [`cluster::ClusterView::hash`] hashes
//!   the key once.
//! - [`cluster::ClusterView::primary`] names the node that executes the request. If it is another
//!   node, the request is forwarded as a [`wire::Message`].
//! - On the primary, [`store::Store::get`] or [`store::Store::apply`] executes the request by the
//!   rules of [`item`].
//! - A write is replicated to the other owners ([`cluster::ClusterView::owners_for_write`]) before it is
//!   acknowledged.
//!
//! [`node::Running`] is a whole node in a process.

#[cfg(feature = "server")]
pub mod admin;
#[cfg(feature = "server")]
pub mod cli;
#[cfg(feature = "client")]
pub mod client;
pub mod cluster;
pub mod item;
#[cfg(feature = "lab")]
pub mod lab;
#[cfg(feature = "client")]
mod lock;
pub mod memcache;
#[cfg(feature = "server")]
pub mod net;
#[cfg(feature = "server")]
pub mod node;
#[cfg(feature = "server")]
pub mod report;
pub mod ring;
#[cfg(feature = "server")]
pub mod store;
#[cfg(feature = "server")]
pub mod wire;
