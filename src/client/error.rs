//! Errors of the client.

use std::{error, fmt, io};

/// Why a request failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientError {
    /// No node answered in time.
    TimedOut,
    /// No node can be reached, or the connection ended.
    Disconnected(String),
    /// The node has no valid certificate, or accepts none of the client's.
    Tls(String),
    /// No node has confirmed the request, though one may have executed it.
    Unconfirmed(String),
    /// A key has from 1 to 250 bytes.
    InvalidKey,
    /// The node refused the request, for this reason.
    Refused(String),
    /// The reply is no valid answer to the request.
    InvalidReply(String),
    /// The value is not JSON of the expected type, or has no form in JSON.
    InvalidValue(String),
    /// The client was configured wrongly.
    InvalidOption(String),
    /// The node in this process did not start, or has failed.
    NodeFailed(String),
}

impl ClientError {
    pub(super) fn disconnected(why: &io::Error) -> Self {
        match why.kind() {
            // Only TLS judges the data.
            io::ErrorKind::InvalidData => Self::Tls(why.to_string()),
            _ => Self::Disconnected(why.to_string()),
        }
    }

    /// Whether another try will fail for the same reason.
    pub(super) fn is_lasting(&self) -> bool {
        const LASTING: [&str; 3] = ["out of memory", "too large", "too many requests"];
        match self {
            Self::TimedOut | Self::Disconnected(_) | Self::Unconfirmed(_) => false,
            Self::Refused(why) if why.starts_with("SERVER_ERROR") => {
                LASTING.iter().any(|reason| why.contains(reason))
            }
            _ => true,
        }
    }

    /// Whether a node did not execute a write because it sees too few other nodes.
    pub(super) fn is_write_quorum_missing(&self) -> bool {
        matches!(self, Self::Refused(why) if why.contains("not enough live nodes"))
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("no node answered in time"),
            Self::Disconnected(why) => write!(f, "the connection ended: {why}"),
            Self::Tls(why) => write!(f, "TLS: {why}"),
            Self::Unconfirmed(why) => write!(f, "it may have been executed, but {why}"),
            Self::InvalidKey => f.write_str("a key has from 1 to 250 bytes"),
            Self::Refused(why) => write!(f, "the node refused: {why}"),
            Self::InvalidReply(reply) => write!(f, "invalid reply: {reply}"),
            Self::InvalidValue(why) => write!(f, "the value: {why}"),
            Self::InvalidOption(why) => f.write_str(why),
            Self::NodeFailed(why) => write!(f, "the node in this process: {why}"),
        }
    }
}

impl error::Error for ClientError {}
