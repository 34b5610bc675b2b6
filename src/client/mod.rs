//! An asynchronous client that knows the ring. It sends each request to the node that owns the key,
//! so none is forwarded.
//!
//! ```no_run
//! use ringcached::client::{Client, ClientError};
//!
//! # async fn example() -> Result<(), ClientError> {
//! let cache = Client::connect(["127.0.0.1:11211"]).await?;
//! cache.set("greeting", "hello", None).await?;
//! assert_eq!(cache.get("greeting").await?.as_deref(), Some(&b"hello"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! One node of a cluster is enough to find the others, but name several: one may be down. The client
//! notices nodes that join or leave. It also works with several memcacheds, among which it divides
//! the keys by the same ring. An endpoint may list them by `config get cluster`.
//!
//! All requests to a node share few connections. A client is cheap to clone, and its clones share
//! everything.
//!
//! **If a node fails**, reads, `set`, `touch` and `delete` are repeated at another node until the
//! timeout. A repeated `set` may overwrite a newer value of another client. Requests whose
//! repetition would change the result, such as `increment`, fail with [`ClientError::Unconfirmed`]
//! if a node may have executed them.

/// Runs the examples of the page for users.
#[cfg(doctest)]
#[doc = include_str!("../../docs/client.md")]
mod page {}

mod builder;
mod commands;
mod connection;
mod error;
mod fetch;
#[cfg(feature = "json")]
mod json;
#[cfg(feature = "server")]
mod local;
mod lock;
mod near;
mod node;
mod reply;
mod request;
mod ring;
mod topology;

pub use builder::ClientBuilder;
pub use bytes::Bytes;
pub use commands::{Client, VersionedValue};
pub use error::ClientError;
#[cfg(feature = "server")]
pub use local::{LocalNode, LocalNodeBuilder};
pub use lock::Lock;
#[cfg(feature = "lab")]
pub(crate) use ring::ClusterRing;
