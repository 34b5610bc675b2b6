//! Wires the parts of a node together, and runs them on threads.
//!
//! [`Running`] starts one from a [`ServerConfig`]. To embed a node in a program, use `LocalNode` of
//! the crate `ringcached` instead. This crate owns the threads and their sockets, the warm file, and
//! the statistics, which read every part.
//!
//! It must not decide where a request goes, which copies a write needs, or when the ring changes.
//! `docs/architecture.md` shows the crates that do.

mod commands;
mod forecast;
mod local_reads;
mod relay;
mod server;
mod settings;
mod shutdown;
mod statistics;
#[cfg(test)]
mod tests;
mod threads;
mod warm;
mod wiring;

pub use crate::local_reads::LocalReads;
pub use crate::relay::Relay;
pub use crate::server::GRACE;
pub use crate::server::ListenAt;
pub use crate::server::ListenerTls;
pub use crate::server::PrefixAddress;
pub use crate::server::PrefixListener;
pub use crate::server::Running;
pub use crate::server::ServerConfig;
pub use crate::server::Serving;
pub use crate::server::StartError;
pub use crate::server::TakenPort;
pub use crate::server::bind::PORTS_TRIED;
pub use crate::server::cluster_config::ClusterConfig;
pub use crate::server::hand_over::RunningHandOver;
pub use crate::server::panel::NodeStatus;
pub use crate::server::panel::NotReady;
pub use crate::settings::Settings;
pub use crate::settings::random_id;
pub use crate::warm::WarmFile;
pub use ringcached_access::CommandGroup;
pub use ringcached_access::CommandGroups;
pub use ringcached_access::DEFAULT_USER;
pub use ringcached_access::KeyPrefixes;
pub use ringcached_access::Password;
pub use ringcached_access::RequestsPerS;
pub use ringcached_access::Rights;
pub use ringcached_access::User;
pub use ringcached_access::Users;
pub use ringcached_access::hash_password;
pub use ringcached_control::ClusterOptions;
pub use ringcached_control::DiscoveryScope;
pub use ringcached_control::DrainHandle;
pub use ringcached_control::DrainOutcome;
pub use ringcached_control::HandOverScope;
pub use ringcached_control::StopRisk;
pub use ringcached_frontend::Binding;
pub use ringcached_frontend::CREDENTIALS_BYTES_MAX;
pub use ringcached_frontend::MEMORY_BYTES_MAX;
pub use ringcached_frontend::VERSION;
pub use ringcached_remotes::InvalidateOn;
pub use ringcached_remotes::QUEUE_BYTES;
pub use ringcached_remotes::Remote;
pub use ringcached_remotes::RemoteKind;
pub use ringcached_remotes::RemotesConfig;
pub use ringcached_replication::BULK_TURN_ROOM_BYTES;
pub use ringcached_replication::TransferLimit;
pub use ringcached_replication::Transfers;
pub use ringcached_replication::WriteAck;
pub use ringcached_telemetry::Log;
pub use ringcached_telemetry::LogFormat;

/// What the simulation and the benchmarks need to drive a node without sockets or threads.
#[doc(hidden)]
pub mod testing {
    pub use crate::relay::reporter::OutboxReporter;
    pub use crate::wiring::{NodeHost, NodeParts};
}
