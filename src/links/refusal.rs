//! The reasons why two nodes cannot connect, worded for the log.

use crate::certificate::Proof;
use quinn::{ConnectionClose, ConnectionError, TransportErrorCode};
use ringcached_wire::{FrameTooLong, HandshakeError, HandshakeRefusal};
use std::fmt;
use tokio_rustls::rustls::AlertDescription;

/// The reason that a node gives for closing connections while it stops.
pub(crate) const STOPPING: &str = "this node is shutting down";

/// The reason why two nodes could not connect.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkRefusal {
    /// The nodes have different cluster secrets.
    Secret,
    /// One node's certificate is not signed by the other node's certificate authority.
    Authority,
    /// The certificate of one of the nodes is out of date.
    Expired,
    /// The handshake messages do not match, for example in cluster name or version.
    Hello(HandshakeRefusal),
    /// The peer did not send a handshake message of a node.
    Foreign,
    /// The peer did not complete the handshake in time.
    Silent,
    /// Another node than the expected one answered.
    OtherNode {
        /// The name of the node that answered.
        name: Box<str>,
    },
    /// The peer is an earlier generation of a node that has restarted.
    Outdated {
        /// The peer's generation.
        generation: u64,
        /// The newer generation that is known.
        known: u64,
    },
    /// The peer dialled although this node has the smaller id, and therefore dials.
    OursToDial,
    /// The peer dialled a port that serves another kind of link.
    OtherLane,
    /// The peer refused this node, for the given reason.
    ByPeer(Box<str>),
    /// The peer does not answer, or the connection broke.
    Unreachable(Box<str>),
}

impl fmt::Display for LinkRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Secret => f.write_str("the secret differs"),
            Self::Authority => f.write_str("the certificate authority differs"),
            Self::Expired => f.write_str("a certificate is out of date"),
            Self::Hello(refusal) => refusal.fmt(f),
            Self::Foreign => f.write_str("not a ringcached node"),
            Self::Silent => f.write_str("handshake timed out"),
            Self::OtherNode { name } => write!(f, "another node answered: {name:?}"),
            Self::Outdated { generation, known } => {
                write!(f, "outdated generation {generation}; the current one is {known}")
            }
            Self::OursToDial => f.write_str(
                "unexpected connection: this node has the lower ID, so it should be the one to \
                 connect",
            ),
            Self::OtherLane => f.write_str("wrong port for this kind of link"),
            Self::ByPeer(why) => write!(f, "refused by the peer: {why}"),
            Self::Unreachable(why) => write!(f, "unreachable: {why}"),
        }
    }
}

impl std::error::Error for LinkRefusal {}

impl From<HandshakeError> for LinkRefusal {
    fn from(_: HandshakeError) -> Self {
        Self::Foreign
    }
}

impl From<FrameTooLong> for LinkRefusal {
    fn from(_: FrameTooLong) -> Self {
        Self::Foreign
    }
}

impl LinkRefusal {
    /// Interprets a connection lost during the handshake. The node that rejects a certificate sends
    /// a TLS alert, so both nodes learn the reason.
    pub(crate) fn from_loss(loss: &ConnectionError, proof: Proof) -> Self {
        match loss {
            ConnectionError::TransportError(error) => Self::from_code(error.code, proof, loss),
            ConnectionError::ConnectionClosed(ConnectionClose { error_code, .. }) => {
                Self::from_code(*error_code, proof, loss)
            }
            ConnectionError::ApplicationClosed(closed) if !closed.reason.is_empty() => {
                match String::from_utf8_lossy(&closed.reason) {
                    why if why.ends_with(STOPPING) => Self::Unreachable(STOPPING.into()),
                    why => Self::ByPeer(why.into()),
                }
            }
            loss => Self::Unreachable(loss.to_string().into()),
        }
    }

    fn from_code(code: TransportErrorCode, proof: Proof, loss: &ConnectionError) -> Self {
        let is = |alerts: &[AlertDescription]| {
            alerts.iter().any(|alert| code == TransportErrorCode::crypto(u8::from(*alert)))
        };
        if is(&WRONG_SIGNATURE) {
            return match proof {
                Proof::Secret => Self::Secret,
                Proof::Files => Self::Authority,
            };
        }
        if is(&[AlertDescription::CertificateExpired]) {
            return Self::Expired;
        }
        Self::Unreachable(loss.to_string().into())
    }
}

/// The TLS alerts for a certificate of another authority. Authorities made from different secrets
/// have one name and different keys. So the signature is reported as wrong, and not the authority
/// as unknown.
const WRONG_SIGNATURE: [AlertDescription; 4] = [
    AlertDescription::UnknownCA,
    AlertDescription::DecryptError,
    AlertDescription::BadCertificate,
    AlertDescription::CertificateRequired,
];
