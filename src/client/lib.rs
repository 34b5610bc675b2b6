//! An asynchronous client for ringcached and memcached, on tokio.
//!
//! ```no_run
//! use ringcached_client::{Client, ClientError};
//! use std::time::Duration;
//!
//! # async fn example() -> Result<(), ClientError> {
//! let cache = Client::connect(["cache-1:11211", "cache-2:11211"]).await?;
//! cache.set("greeting", "hello", Duration::from_secs(60)).await?;
//! assert_eq!(cache.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! The client knows the cluster's ring and sends each request to the node that owns the key, which
//! saves a hop. One address is enough to find the other nodes, but give several in case one is down.
//! It also works with plain memcached servers, and then shards the keys over them itself.
//!
//! A [`Client`] is cheap to clone, and its clones share a few pipelined connections.
//!
//! | to | use |
//! |---|---|
//! | set timeouts, a login or TLS | [`Client::builder`] |
//! | read from copies in your own zone | [`ClientBuilder::zone`] |
//! | compute a missing value once, however many programs ask | [`Client::get_or_fetch`] |
//! | run a job on one machine at a time | [`Client::lock`] |
//!
//! The crate's `examples` folder has programs that you can run against a node.
//!
//! # When a node fails
//!
//! In a cluster, reads go to another node within 60 ms, and writes are finished through another node. Each takes effect
//! at most once, and none after the timeout. If a `set` or a `delete` still fails, the client removes its key as soon
//! as it can, and reads of the key miss until then. Other writes fail with [`ClientError::Unconfirmed`] if a node may
//! have executed them. An `add` or a lock that fails, or whose future is dropped, is undone.
//!
//! In a partition, the client uses the majority if it can reach it, and never reads from nodes that lack its writes. If
//! it leaves a side without a majority, it removes the keys that it has written there. It can keep about 100,000
//! pending removals, which are lost when the process exits.
//!
//! With plain memcacheds, reads, `set`, `touch` and `delete` are sent again until the timeout.
//!
//! # Features
//!
//! `json`, which is on by default, reads and writes values with serde.

mod builder;
mod cluster;
mod commands;
mod connection;
mod dial;
mod embedded;
mod error;
mod fetch;
#[cfg(feature = "json")]
mod json;
mod key_dump;
mod lock;
mod node;
mod remote;
mod reply;
mod request;
mod ring;
mod sharded;
mod topology;

pub use builder::ClientBuilder;
pub use bytes::Bytes;
pub use commands::{Client, VersionedValue};
pub use error::{ClientError, ClientOptionError, ErrorReply, ErrorReplyKind};
pub use lock::Lock;
pub use ringcached_ring::RingError;
pub use tokio_rustls::rustls;

/// For the other crates of ringcached. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::builder::as_operator;
    pub use crate::cluster::{
        ClusterClient, ClusterStatus, Dispatch, DispatchCounts, DispatchPolicy, FlushInFlight,
        FlushOutcome, JournalUpdate, LinkInput, LinkKind, PendingBatch, SavedClient, StateJournal,
        TICK_MS,
    };
    pub use crate::embedded::{EmbeddedNode, embedded_client};
    pub use crate::key_dump::{DumpedKey, KeyDump};
    pub use crate::node::{ByteStream, LoginSigner, Redacted, host_of};
    pub use crate::remote::{ImportOutcome, RemoteItem, RemoteServer, ServerSoftware};
    pub use crate::request::random;
    pub use crate::ring::{ClusterRing, RingMember, RingStatistics};
    pub use crate::topology::send_command;
}
