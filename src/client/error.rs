//! Errors of the client.

use bytes::Bytes;
use ringcached_ring::RingError;
use std::sync::Arc;
use std::{fmt, io};

/// Why a request failed.
///
/// A write that fails with [`TimedOut`](Self::TimedOut), [`Disconnected`](Self::Disconnected) or
/// [`Unconfirmed`](Self::Unconfirmed) may have been executed. Errors can be cloned, because a failed connection reports
/// the same error to all its requests.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// No node answered in time.
    #[error("no node answered in time")]
    TimedOut,
    /// No connection to a node could be opened.
    #[error("cannot connect to {address}: {cause}")]
    #[non_exhaustive]
    Unreachable {
        /// The address of the last node that was tried.
        address: String,
        /// The I/O error from the connection attempt.
        cause: Arc<io::Error>,
    },
    /// A node does not belong to the cluster that the client has been using, for example because it has another
    /// secret.
    #[error("it belongs to another cluster; to switch to that one, restart the client")]
    OtherCluster,
    /// The connection ended before the reply arrived.
    #[error("the connection ended: {0}")]
    Disconnected(Arc<io::Error>),
    /// The node has no valid certificate, or accepts none of the client's.
    #[error("TLS: {0}")]
    Tls(Arc<io::Error>),
    /// The node accepts only TLS: see [`ClientBuilder::tls`](crate::ClientBuilder::tls).
    #[error("the node accepts only TLS")]
    TlsRequired,
    /// A request that is not safe to repeat, such as `increment`, failed with this error after it was
    /// sent. A node may have executed it.
    #[error("it may have been executed, but {0}")]
    Unconfirmed(Box<ClientError>),
    /// The key is empty or longer than 250 bytes. Nothing was sent.
    #[error("a key must be 1 to 250 bytes long")]
    InvalidKey,
    /// The node answered with an error.
    #[error("the node refused: {0}")]
    Refused(ErrorReply),
    /// These bytes are not a valid reply to the request.
    #[error("invalid reply: {}", .0.escape_ascii())]
    InvalidReply(Bytes),
    /// The node sent a reply without a matching request, or left a request without a reply.
    #[error("the replies do not match the requests")]
    UnmatchedReply,
    /// The value is not JSON of the expected type, or cannot be written as JSON.
    #[cfg(feature = "json")]
    #[error("invalid value: {0}")]
    InvalidValue(Arc<serde_json::Error>),
    /// The client's options are invalid.
    #[error(transparent)]
    InvalidOption(#[from] ClientOptionError),
}

/// An error that a node sent instead of a result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ErrorReply(String);

/// What an [`ErrorReply`] means for the caller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ErrorReplyKind {
    /// The node has no memory for the item.
    OutOfMemory,
    /// The value is larger than the node allows.
    TooLarge,
    /// The client has exceeded a rate limit.
    RateLimited,
    /// The node sees too few other nodes to accept writes. Nothing was written.
    TooFewNodes,
    /// The node cannot serve this key for the moment, as when its owners are down. Nothing was written.
    KeyUnavailable,
    /// The cluster has not answered in time. A write may have been executed.
    Unavailable,
    /// The node requires a login: see [`ClientBuilder::user`](crate::ClientBuilder::user).
    Unauthenticated,
    /// The request is wrong or not allowed, such as an increment of something that is no number.
    InvalidRequest,
}

/// A mistake in the options of a client.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ClientOptionError {
    /// No node was given.
    #[error("no node was given")]
    NoNodes,
    /// The timeout is zero.
    #[error("the timeout is zero")]
    ZeroTimeout,
    /// The keys can't be sharded over the servers, for example because one is listed twice.
    #[error(transparent)]
    Servers(RingError),
}

impl ClientError {
    pub(crate) fn disconnected(why: io::Error) -> Self {
        match why.kind() {
            // Only the TLS layer reports `InvalidData`.
            io::ErrorKind::InvalidData => Self::Tls(why.into()),
            _ => Self::Disconnected(why.into()),
        }
    }

    pub(crate) fn refused(line: String) -> Self {
        Self::Refused(ErrorReply(line))
    }

    /// Whether the error is permanent, so that a retry would fail for the same reason.
    pub(crate) fn is_permanent(&self) -> bool {
        match self {
            Self::TimedOut
            | Self::Unreachable { .. }
            | Self::OtherCluster
            | Self::Disconnected(_)
            | Self::Unconfirmed(_) => false,
            Self::Refused(reply) => {
                !self.is_write_refused() && reply.kind() != ErrorReplyKind::Unavailable
            }
            _ => true,
        }
    }

    /// Whether the node refused a write, without executing it, because it is temporarily unable to accept it.
    pub(crate) fn is_write_refused(&self) -> bool {
        let Self::Refused(reply) = self else { return false };
        matches!(reply.kind(), ErrorReplyKind::TooFewNodes | ErrorReplyKind::KeyUnavailable)
    }
}

impl ErrorReply {
    /// What the error means.
    #[must_use]
    pub fn kind(&self) -> ErrorReplyKind {
        match self.0.strip_prefix("SERVER_ERROR") {
            Some(why) if why.contains("out of memory") => ErrorReplyKind::OutOfMemory,
            Some(why) if why.contains("too large") => ErrorReplyKind::TooLarge,
            Some(why) if why.contains("too many requests") => ErrorReplyKind::RateLimited,
            Some(why) if why.contains("not enough live nodes") => ErrorReplyKind::TooFewNodes,
            Some(why) if why.contains("key temporarily") => ErrorReplyKind::KeyUnavailable,
            Some(_) => ErrorReplyKind::Unavailable,
            None if self.0.ends_with("unauthenticated") => ErrorReplyKind::Unauthenticated,
            None => ErrorReplyKind::InvalidRequest,
        }
    }

    /// The line that the node sent, such as `SERVER_ERROR object too large for cache`.
    #[must_use]
    pub fn line(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

// The messages already include their causes, so the errors must not also report them as a `source`.

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_replies_have_a_kind_that_decides_about_retries() {
        let replies = [
            ("SERVER_ERROR out of memory storing object", ErrorReplyKind::OutOfMemory, true),
            ("SERVER_ERROR object too large for cache", ErrorReplyKind::TooLarge, true),
            ("SERVER_ERROR too many requests", ErrorReplyKind::RateLimited, true),
            ("SERVER_ERROR not enough live nodes for writes", ErrorReplyKind::TooFewNodes, false),
            ("SERVER_ERROR key temporarily unavailable", ErrorReplyKind::KeyUnavailable, false),
            ("SERVER_ERROR timed out", ErrorReplyKind::Unavailable, false),
            ("CLIENT_ERROR unauthenticated", ErrorReplyKind::Unauthenticated, true),
            ("CLIENT_ERROR bad command line format", ErrorReplyKind::InvalidRequest, true),
            ("ERROR", ErrorReplyKind::InvalidRequest, true),
        ];
        for (line, kind, is_permanent) in replies {
            assert_eq!(ErrorReply(line.to_owned()).kind(), kind, "{line}");
            assert_eq!(
                ClientError::refused(line.to_owned()).is_permanent(),
                is_permanent,
                "{line}"
            );
        }
    }
}
