//! The limits of gossip, each with its reason.

/// Bytes of an encrypted datagram, at most: less than the MTU of any network in use, including
/// tunnels.
pub(super) const DATAGRAM_BYTES_MAX: usize = 1400;

/// Datagrams that may wait to be sent. More are dropped, as on the network. All information is sent
/// repeatedly.
pub(super) const TRANSMITS_MAX: usize = 8192;

/// Events that may wait for the caller. Beyond this limit packets are dropped until events are
/// taken. A packet causes some tens of events.
pub(super) const EVENTS_MAX: usize = 4096;

/// Seeds, at most. One that answers is enough.
pub(super) const SEEDS_MAX: usize = 64;

/// Datagrams of versions in one answer, at most. They cover about 1800 node infos. With more, each
/// exchange compares another part.
pub(super) const VERSION_DATAGRAMS_MAX: usize = 32;

/// Datagrams of node infos in one answer, at most. They hold about 130 node infos. The rest is sent
/// in later exchanges.
pub(super) const INFO_DATAGRAMS_MAX: usize = 16;

/// Nonces remembered against replay, at most, in each of two sets. Even in a cluster of a thousand
/// nodes, a node receives fewer in the time they are remembered.
pub(super) const REPLAYS_MAX: usize = 1 << 16;

/// Commands of the node that may wait for the gossip task.
pub(super) const COMMANDS_MAX: usize = 64;

/// Datagrams read from the socket before timers are checked: as many as the kernel's buffer may
/// hold after a stall.
pub(super) const RECEIVE_BATCH: usize = 2048;
