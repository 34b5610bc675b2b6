//! A running cache node: its clients, its peers and its store.
//!
//! [`Running`] starts one from a [`ServerConfig`]. To embed a node in a program, use `LocalNode` of
//! the crate `ringcached` instead. `docs/architecture.md` follows a request through the modules.

mod authority;
mod clock;
mod command;
mod control;
mod flushes;
mod forecast;
mod forward;
mod heartbeats;
mod local_reads;
mod mirrors;
mod namespaces;
mod observe;
mod peer_server;
mod peers;
mod rate_limit;
mod relay;
mod remotes;
mod replication;
mod router;
mod rpc;
mod server;
mod session;
mod settings;
mod shared;
mod shared_view;
mod statistics;
#[cfg(test)]
mod test_nodes;
#[cfg(test)]
mod tests;
mod users;
mod warm;

pub use crate::control::config::ClusterConfig;
pub use crate::control::stop_risk::StopRisk;
pub use crate::local_reads::LocalReads;
pub use crate::observe::log::{Log, LogFormat};
pub use crate::peers::copies::BULK_TURN_ROOM_BYTES;
pub use crate::peers::draining::{DrainHandle, DrainOutcome, HandOverScope};
pub use crate::peers::transfers::Transfers;
pub use crate::rate_limit::RequestsPerS;
pub use crate::relay::Relay;
pub use crate::remotes::config::{InvalidateOn, QUEUE_BYTES, Remote, RemoteKind, RemotesConfig};
pub use crate::server::bind::PORTS_TRIED;
pub use crate::server::hand_over::RunningHandOver;
pub use crate::server::panel::{NodeStatus, NotReady};
pub use crate::server::{
    GRACE, ListenAt, ListenerTls, PrefixAddress, PrefixListener, Running, ServerConfig, Serving,
    StartError, TakenPort,
};
pub use crate::session::CREDENTIALS_BYTES_MAX;
pub use crate::settings::cluster_options::ClusterOptions;
pub use crate::settings::discovery::DiscoveryScope;
pub use crate::settings::transfer_limit::TransferLimit;
pub use crate::settings::write_ack::WriteAck;
pub use crate::settings::{Binding, MEMORY_BYTES_MAX, Settings, VERSION, random_id};
pub use crate::users::{
    CommandGroup, CommandGroups, DEFAULT_USER, KeyPrefixes, Password, Rights, User, Users,
    hash_password,
};
pub use crate::warm::WarmFile;

/// The parts of a node that the simulation and the benchmarks drive without sockets or threads.
#[doc(hidden)]
pub mod testing {
    pub use crate::control::controller::coordinator::PHASE_WAIT_LOG_MS;
    pub use crate::control::controller::ring_follower::HAND_OVER_MS;
    pub use crate::control::controller::{ControlEffect, Controller, ControllerConfig, Transmit};
    pub use crate::observe::counters::Sums;
    pub use crate::peers::copies::BATCH_BYTES_HIGH;
    pub use crate::relay::reporter::OutboxReporter;
    pub use crate::remotes::{Invalidation, Remotes};
    pub use crate::replication::transfer::SlotTransfer;
    pub use crate::rpc::reply_memory::REPLY_BYTES_HIGH;
    pub use crate::session::Session;
    pub use crate::shared::Shared;
    pub use crate::shared_view::SharedView;
}
