//! A running cache node: its clients, its peers and its store.

mod clock;
mod command;
mod control;
mod local_reads;
mod observe;
mod peer_server;
mod peers;
mod rate_limit;
mod replication;
mod router;
mod server;
mod session;
mod settings;
mod shared;
mod shared_view;
mod statistics;
#[cfg(test)]
mod test_nodes;
mod users;
mod warm;

pub use crate::node::control::config::ClusterConfig;
pub use crate::node::control::controller::coordinating::{HAND_OVER_MS, PHASE_WAIT_LOG_MS};
pub use crate::node::control::controller::coordinator::PhaseWait;
pub use crate::node::control::controller::{ControlEffect, Controller, ControllerConfig};
pub use crate::node::control::stop_risk::StopRisk;
pub use crate::node::local_reads::LocalReads;
pub use crate::node::observe::counters::{Counter, Counters, Sums};
pub use crate::node::observe::log::{Log, LogFormat};
pub use crate::node::observe::prefixes::{Counts, Prefixes};
pub use crate::node::observe::watch::{Topic, Topics, WatchCount, Watcher, Watchers};
pub use crate::node::peers::batch::{BATCH_BYTES_HIGH, BULK_TURN_ROOM_BYTES};
pub use crate::node::peers::draining::{DrainHandle, DrainOutcome, HandOverScope};
pub use crate::node::peers::reply_memory::REPLY_BYTES_HIGH;
pub use crate::node::peers::transfers::{TransferProgress, Transfers};
pub use crate::node::rate_limit::RequestsPerS;
pub use crate::node::replication::transfer::{NextStep, SlotTransfer};
pub use crate::node::server::bind::PORTS_TRIED;
pub use crate::node::server::panel::{NoDrain, NodeStatus, NotReady};
pub use crate::node::server::{
    GRACE, ListenAt, ListenerTls, Running, ServerConfig, Serving, StartError, TakenPort,
};
pub use crate::node::session::auth::CREDENTIALS_BYTES_MAX;
pub use crate::node::session::item_dump::CACHEDUMP_BYTES_MAX;
pub use crate::node::session::{OUTPUT_BYTES_HIGH, Session};
pub use crate::node::settings::transfer_limit::TransferLimit;
pub use crate::node::settings::write_ack::WriteAck;
pub use crate::node::settings::{Binding, MEMORY_BYTES_MAX, Settings, VERSION, random_id};
pub use crate::node::shared::{
    Elapsed, RefreshCertificates, Shared, ShutdownMode, Ticks, WallClock,
};
pub use crate::node::shared_view::{SharedView, ViewReader};
pub use crate::node::users::{
    CommandGroup, CommandGroups, DEFAULT_USER, KeyPrefixes, Password, PasswordHashError, Rights,
    User, Users, hash_password,
};
pub use crate::node::warm::WarmFile;
