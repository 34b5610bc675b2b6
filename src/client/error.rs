//! Errors of the client.

use bytes::Bytes;
use ringcached_ring::RingError;
use std::sync::Arc;
use std::{error, fmt, io};

/// Why a request failed.
///
/// A write that fails with [`TimedOut`](Self::TimedOut), [`Disconnected`](Self::Disconnected) or
/// [`Unconfirmed`](Self::Unconfirmed) may have been executed. Errors can be cloned, because all
/// requests on a connection share its end.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum ClientError {
    /// No node answered in time.
    TimedOut,
    /// No connection to a node could be opened.
    Unreachable {
        /// The address of the last node that was tried.
        address: String,
        /// What the operating system said.
        cause: Arc<io::Error>,
    },
    /// The connection ended before the reply arrived.
    Disconnected(Arc<io::Error>),
    /// The node has no valid certificate, or accepts none of the client's.
    Tls(Arc<io::Error>),
    /// The node accepts only TLS: see [`ClientBuilder::tls`](crate::ClientBuilder::tls).
    TlsRequired,
    /// A request that is not safe to repeat, such as `increment`, failed with this error after it was
    /// sent. A node may have executed it.
    Unconfirmed(Box<ClientError>),
    /// The key is empty or longer than 250 bytes. Nothing was sent.
    InvalidKey,
    /// The node answered with an error.
    Refused(ErrorReply),
    /// These bytes are not a valid reply to the request.
    InvalidReply(Bytes),
    /// The node sent a reply to no request, or none to a request.
    UnmatchedReply,
    /// The value is not JSON of the expected type, or cannot be written as JSON.
    #[cfg(feature = "json")]
    InvalidValue(Arc<serde_json::Error>),
    /// The client cannot work with its options.
    InvalidOption(ClientOptionError),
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
    /// The node has stalled, and refuses the writes that waited for it. Nothing was written.
    Stalled,
    /// The cluster cannot answer right now, for example during a failover.
    Unavailable,
    /// The node requires a login: see [`ClientBuilder::user`](crate::ClientBuilder::user).
    Unauthenticated,
    /// The request is wrong or not allowed, such as an increment of something that is no number.
    InvalidRequest,
}

/// A mistake in the options of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClientOptionError {
    /// No node was given.
    NoNodes,
    /// The timeout is zero.
    ZeroTimeout,
    /// The servers cannot share keys, for example because one is listed twice.
    Servers(RingError),
    /// A near cache needs servers that announce changes, and this one does not.
    NearCacheUnsupported {
        /// The address of the server.
        address: String,
        /// Its reply when it was asked to.
        reply: ErrorReply,
    },
}

impl ClientError {
    pub(crate) fn disconnected(why: io::Error) -> Self {
        match why.kind() {
            // Only TLS judges the data.
            io::ErrorKind::InvalidData => Self::Tls(why.into()),
            _ => Self::Disconnected(why.into()),
        }
    }

    pub(crate) fn refused(line: String) -> Self {
        Self::Refused(ErrorReply(line))
    }

    /// Whether another try will fail for the same reason.
    pub(crate) fn is_lasting(&self) -> bool {
        match self {
            Self::TimedOut
            | Self::Unreachable { .. }
            | Self::Disconnected(_)
            | Self::Unconfirmed(_) => false,
            Self::Refused(reply) => {
                !self.is_write_refused() && reply.kind() != ErrorReplyKind::Unavailable
            }
            _ => true,
        }
    }

    /// Whether a node did not execute a write because it accepts none at the moment.
    pub(crate) fn is_write_refused(&self) -> bool {
        let Self::Refused(reply) = self else { return false };
        matches!(reply.kind(), ErrorReplyKind::TooFewNodes | ErrorReplyKind::Stalled)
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
            Some(why) if why.contains("the node stalled") => ErrorReplyKind::Stalled,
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

impl From<ClientOptionError> for ClientError {
    fn from(why: ClientOptionError) -> Self {
        Self::InvalidOption(why)
    }
}

impl fmt::Display for ClientError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TimedOut => f.write_str("no node answered in time"),
            Self::Unreachable { address, cause } => {
                write!(f, "cannot connect to {address}: {cause}")
            }
            Self::Disconnected(why) => write!(f, "the connection ended: {why}"),
            Self::Tls(why) => write!(f, "TLS: {why}"),
            Self::TlsRequired => f.write_str("the node accepts only TLS"),
            Self::Unconfirmed(why) => write!(f, "it may have been executed, but {why}"),
            Self::InvalidKey => f.write_str("a key has from 1 to 250 bytes"),
            Self::Refused(reply) => write!(f, "the node refused: {reply}"),
            Self::InvalidReply(bytes) => write!(f, "invalid reply: {}", bytes.escape_ascii()),
            Self::UnmatchedReply => f.write_str("the replies do not match the requests"),
            #[cfg(feature = "json")]
            Self::InvalidValue(why) => write!(f, "invalid value: {why}"),
            Self::InvalidOption(why) => why.fmt(f),
        }
    }
}

impl fmt::Display for ErrorReply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Display for ClientOptionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NoNodes => f.write_str("no node was given"),
            Self::ZeroTimeout => f.write_str("the timeout is zero"),
            Self::Servers(why) => why.fmt(f),
            Self::NearCacheUnsupported { address, reply } => {
                write!(f, "{address} cannot announce changes for a near cache: {reply}")
            }
        }
    }
}

// The messages include their causes, so neither has a `source`.
impl error::Error for ClientError {}
impl error::Error for ClientOptionError {}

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
            ("SERVER_ERROR write refused because the node stalled", ErrorReplyKind::Stalled, false),
            ("SERVER_ERROR timed out", ErrorReplyKind::Unavailable, false),
            ("CLIENT_ERROR unauthenticated", ErrorReplyKind::Unauthenticated, true),
            ("CLIENT_ERROR bad command line format", ErrorReplyKind::InvalidRequest, true),
            ("ERROR", ErrorReplyKind::InvalidRequest, true),
        ];
        for (line, kind, is_lasting) in replies {
            assert_eq!(ErrorReply(line.to_owned()).kind(), kind, "{line}");
            assert_eq!(ClientError::refused(line.to_owned()).is_lasting(), is_lasting, "{line}");
        }
    }
}
