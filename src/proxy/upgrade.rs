//! Hands a running proxy over to a new process: its listening sockets, its connections with whatever they
//! have half received or half sent, and its pending removals.
//!
//! The two processes talk over a Unix socket. The old one stops serving first, and makes the final decision, so they
//! never both serve. If the new one fails at any point, the old one resumes.
//!
//! | new process | old process |
//! |---|---|
//! | asks to take over, with its version of this exchange | |
//! | | checks the version, finishes the requests under way, and sends its state and descriptors |
//! | confirms that it has them, and could listen where it has to | |
//! | | tells it to go ahead, and exits |

use crate::serving::{Proxy, ServingProxy};
use bincode::config::standard;
use bincode::{Decode, Encode};
use ringcached_client::internal::SavedClient;
use ringcached_connections::SuspendedConnection;
use ringcached_os::{receive_descriptors, send_descriptors};
use ringcached_sync::Locked;
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, SystemTime};

/// What a new process sends first. Its last byte is the version of the exchange.
const TAKE_OVER_REQUEST: &[u8; TAKE_OVER_REQUEST_BYTES] = b"take over\x01";

/// The length of the request with which a new process asks to take over.
pub const TAKE_OVER_REQUEST_BYTES: usize = 10;

const SUCCESSOR_READY: u8 = b'C';
const GO_AHEAD: u8 = b'G';
const HANDOVER_CANCELLED: u8 = b'X';

/// How long the old process waits for its successor. It is short, because applications are blocked meanwhile.
const SUCCESSOR_TIMEOUT: Duration = Duration::from_millis(500);

/// How long the new process waits for the old one, which first finishes its requests. That can take as long as
/// its `--deadline`, which is at most a minute.
const PREDECESSOR_TIMEOUT: Duration = Duration::from_secs(90);

/// The maximum size of the transferred state. It is several times what all buffers and removals can take.
const STATE_BYTES_MAX: usize = 1 << 30;

/// The listening sockets of a process, keyed by a name that is derived from the option that configured them.
pub type NamedSockets = BTreeMap<String, OwnedFd>;

#[derive(Encode, Decode)]
struct HandoverState {
    /// The ID under which the proxy reports to the nodes, which the new process keeps.
    id: u64,
    suspended_at: Option<SystemTime>,
    client: SavedClient,
    /// The names of the listening sockets. The file descriptors are sent after this state, first for `sockets` and then
    /// for `connections`.
    sockets: Vec<String>,
    /// The unprocessed input, the unsent output and the saved session of each connection.
    connections: Vec<[Vec<u8>; 3]>,
}

/// The sockets that a new process has taken over from its predecessor.
#[derive(Debug, Default)]
pub struct InheritedSockets {
    /// The listening sockets.
    pub sockets: NamedSockets,
    /// The connections of applications.
    pub connections: Vec<SuspendedConnection>,
}

/// The old process, which has stopped serving, and waits for its successor to confirm that it is ready.
#[derive(Debug)]
pub struct Predecessor(UnixStream);

/// A new process's request to take over, with a handover protocol version that this process supports.
#[derive(Debug)]
pub struct TakeOverRequest(UnixStream);

impl TakeOverRequest {
    /// Checks the first bytes that a process has sent. The proxy keeps serving meanwhile.
    ///
    /// # Errors
    /// If that process cannot take over from this one.
    pub fn check(request: [u8; TAKE_OVER_REQUEST_BYTES], stream: UnixStream) -> io::Result<Self> {
        if &request == TAKE_OVER_REQUEST {
            Ok(Self(stream))
        } else {
            Err(io::Error::other(
                "the new process is of a release that cannot take over from this one, so restart the \
                 proxy instead",
            ))
        }
    }
}

/// Hands the sockets, connections and pending removals to the process that has asked to take over.
///
/// # Errors
/// If the handover fails. The error includes the connections, which this process then has to keep serving.
pub fn hand_over(
    serving: ServingProxy,
    sockets: &NamedSockets,
    TakeOverRequest(mut stream): TakeOverRequest,
) -> Result<(), (io::Error, Vec<SuspendedConnection>)> {
    let proxy = serving.proxy().clone();
    let connections = serving.suspend().map_err(|why| (why, Vec::new()))?;
    let mut exchange = || {
        stream.set_nonblocking(false)?;
        stream.set_read_timeout(Some(SUCCESSOR_TIMEOUT))?;
        stream.set_write_timeout(Some(SUCCESSOR_TIMEOUT))?;
        send_state(&proxy, sockets, &connections, &mut stream)?;
        if read_byte(&mut stream)? != SUCCESSOR_READY {
            return Err(io::ErrorKind::InvalidData.into());
        }
        stream.write_all(&[GO_AHEAD])
    };
    exchange().map_err(|why| {
        // If the successor is still alive, it has to know that this process keeps serving.
        let _ = stream.write_all(&[HANDOVER_CANCELLED]);
        (why, connections)
    })
}

fn send_state(
    proxy: &Proxy,
    sockets: &NamedSockets,
    connections: &[SuspendedConnection],
    stream: &mut UnixStream,
) -> io::Result<()> {
    let buffers =
        |one: &SuspendedConnection| [&one.input, &one.unsent, &one.session].map(Clone::clone);
    let state = HandoverState {
        id: proxy.0.recent_stats.locked().id,
        suspended_at: *proxy.0.suspended_at.locked(),
        client: proxy.0.client.save(),
        sockets: sockets.keys().cloned().collect(),
        connections: connections.iter().map(buffers).collect(),
    };
    let state = bincode::encode_to_vec(state, standard()).map_err(io::Error::other)?;
    stream.write_all(&(state.len() as u64).to_le_bytes())?;
    stream.write_all(&state)?;
    let descriptors = sockets.values().chain(connections.iter().map(|one| &one.socket));
    send_descriptors(stream, &descriptors.map(AsFd::as_fd).collect::<Vec<_>>())
}

/// Takes over from the process at the other end of a stream. Nothing may be served before
/// [`Predecessor::retire`] has succeeded.
///
/// # Errors
/// If that process does not hand over. It then goes on serving.
pub fn take_over(
    proxy: &Proxy,
    mut stream: UnixStream,
) -> io::Result<(InheritedSockets, Predecessor)> {
    stream.set_read_timeout(Some(PREDECESSOR_TIMEOUT))?;
    stream.write_all(TAKE_OVER_REQUEST)?;
    let mut len = [0; 8];
    stream.read_exact(&mut len).map_err(|why| match why.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::other("it has refused, and its log says why"),
        _ => why,
    })?;
    let mut state = Vec::new();
    (&mut stream)
        .take(u64::from_le_bytes(len).min(STATE_BYTES_MAX as u64))
        .read_to_end(&mut state)?;
    let config = standard().with_limit::<STATE_BYTES_MAX>();
    let (state, _): (HandoverState, _) =
        bincode::decode_from_slice(&state, config).map_err(io::Error::other)?;
    let count = state.sockets.len() + state.connections.len();
    let mut descriptors = receive_descriptors(&stream, count)?.into_iter();
    let sockets = state.sockets.into_iter().zip(&mut descriptors).collect();
    let resumed = |([input, unsent, session], socket): ([Vec<u8>; 3], OwnedFd)| {
        SuspendedConnection { socket, input, unsent, session }
    };
    let connections = state.connections.into_iter().zip(descriptors).map(resumed).collect();
    proxy.0.recent_stats.locked().id = state.id;
    *proxy.0.suspended_at.locked() = state.suspended_at;
    proxy.0.client.restore(state.client);
    Ok((InheritedSockets { sockets, connections }, Predecessor(stream)))
}

impl Predecessor {
    /// Tells the old process that this one is ready to serve.
    ///
    /// # Errors
    /// If the old process has stopped waiting for the confirmation, and has resumed serving.
    pub fn retire(mut self) -> io::Result<()> {
        // Ignore a write error, because the old process's final byte tells what has happened.
        let _ = self.0.write_all(&[SUCCESSOR_READY]);
        match read_byte(&mut self.0) {
            Ok(GO_AHEAD) => Ok(()),
            Ok(_) => Err(io::Error::other("it has stopped waiting for this process")),
            Err(why) if why.kind() == io::ErrorKind::WouldBlock => Err(why),
            // The old process has died, so nobody else is going to serve these connections.
            Err(_) => Ok(()),
        }
    }
}

fn read_byte(stream: &mut UnixStream) -> io::Result<u8> {
    let mut byte = [0];
    stream.read_exact(&mut byte)?;
    Ok(byte[0])
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A successor only checks the version in its request, so a change of these bytes needs a new one.
    #[test]
    fn the_bytes_of_a_handover_never_change() {
        assert_eq!(TAKE_OVER_REQUEST, b"take over\x01");
        let golden = b"\x07\x01\x08\x09\x01r\x01t\x01b\x01\x01s\x01\x01i\x01u\x01e";
        let (state, len): (HandoverState, _) =
            bincode::decode_from_slice(golden, standard()).unwrap();
        assert_eq!(len, golden.len());
        assert_eq!(state.id, 7);
        assert_eq!(state.suspended_at, Some(SystemTime::UNIX_EPOCH + Duration::new(8, 9)));
        assert_eq!(
            format!("{:?}", state.client),
            r#"SavedClient { records: [114], ring_text: "t", ring_bytes: [98] }"#
        );
        assert_eq!(state.sockets, ["s"]);
        assert_eq!(state.connections, [[b"i", b"u", b"e"].map(Vec::from)]);
    }
}
