//! The proxy: a local address through which an unmodified memcached client gets all of the cluster's guarantees.
//!
//! The proxy is mostly built from other crates. `ringcached-connections` manages the applications' sockets,
//! `ringcached-protocol` parses their requests and writes the replies, and `ringcached-client` routes and retries each
//! request. This crate connects them, and owns the [`ProxySession`] of each connection, the proxy's metrics, its
//! [`StateFile`], and the [upgrade](take_over) to a new process.
//!
//! This crate must not depend on how nodes store items or talk to each other. A proxy is not a member of the cluster.

mod latency;
mod serving;
mod session;
mod stalls;
mod state_file;
mod state_writer;
mod stats;
mod thread;
mod upgrade;

pub use serving::{Proxy, ProxyConfig, ServingProxy};
pub use session::ProxySession;
pub use state_file::StateFile;
pub use thread::ProxyThread;
pub use upgrade::{
    InheritedSockets, NamedSockets, Predecessor, TAKE_OVER_REQUEST_BYTES, TakeOverRequest,
    hand_over, take_over,
};
