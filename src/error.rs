//! Errors of a node in this process.

use std::error::Error;
use std::{fmt, io};

/// Why a [`LocalNode`](crate::LocalNode) did not start, or did not stop well. In every case the node
/// has been stopped.
#[derive(Debug)]
#[non_exhaustive]
pub enum NodeError {
    /// An option is wrong. Nothing was started.
    InvalidOption(NodeOptionError),
    /// The node could not open a port or start a thread.
    Start(Box<dyn Error + Send + Sync>),
    /// None of the nodes to join answered in time.
    NoSeedAnswered,
    /// The node found its cluster, but did not finish joining in time.
    JoinTimedOut {
        /// The names of the nodes that it was still waiting for.
        waiting_for: Vec<String>,
    },
    /// The cluster does not accept the node, for example because its name is in use.
    JoinRefused {
        /// A sentence for the operator.
        reason: String,
    },
    /// The node was told to stop before it served.
    Stopped,
    /// The node has stopped before other nodes had all its items, because the hand-over was stuck.
    HandOverStuck,
    /// A thread of the node failed.
    Failed(io::Error),
}

/// A mistake in the options of a [`LocalNodeBuilder`](crate::LocalNodeBuilder).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum NodeOptionError {
    /// A node to join is not an address with a port.
    JoinAddress,
    /// A node to join is on another machine, but `peer_listen` is a loopback address.
    UnreachablePeerAddress,
    /// `peer_listen` is a wildcard address, so other nodes would not know where to connect.
    UnspecifiedPeerAddress,
    /// Other machines can reach `peer_listen`, but there is no secret.
    SecretRequired,
    /// The secret has fewer than 16 bytes or more than 4096, or its text has a wrong line.
    InvalidSecret,
    /// The number of copies is not from 1 to 4.
    Copies,
    /// The memory is less than 2 MiB, or more than any machine has.
    Memory,
    /// The name of the node or of the cluster is empty or too long.
    NameLength,
}

impl From<NodeOptionError> for NodeError {
    fn from(why: NodeOptionError) -> Self {
        Self::InvalidOption(why)
    }
}

impl fmt::Display for NodeError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::InvalidOption(why) => why.fmt(f),
            Self::Start(why) => write!(f, "the node cannot start: {why}"),
            Self::NoSeedAnswered => f.write_str("none of the nodes to join answers"),
            Self::JoinTimedOut { waiting_for } => {
                write!(f, "the node is still waiting for {}", waiting_for.join(", "))
            }
            Self::JoinRefused { reason } => write!(f, "the node cannot join: {reason}"),
            Self::Stopped => f.write_str("the node was stopped before it served"),
            Self::HandOverStuck => {
                f.write_str("the node has stopped before other nodes had all its items")
            }
            Self::Failed(why) => write!(f, "the node has failed: {why}"),
        }
    }
}

impl fmt::Display for NodeOptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::JoinAddress => "join: each node needs an address with a port",
            Self::UnreachablePeerAddress => "join: other machines need a peer_listen to reach",
            Self::UnspecifiedPeerAddress => {
                "peer_listen: other nodes need the address of one interface"
            }
            Self::SecretRequired => "peer_listen: other machines can reach it, so set a secret",
            Self::InvalidSecret => {
                "secret: what `ringcached secret new` prints, or 16 to 4096 bytes"
            }
            Self::Copies => "copies: from 1 to 4",
            Self::Memory => "memory: at least 2 MiB, and no more than any machine has",
            Self::NameLength => "a name is empty or too long",
        })
    }
}

// The messages include their causes, so neither has a `source`.
impl Error for NodeError {}
impl Error for NodeOptionError {}
