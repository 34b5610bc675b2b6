//! The handshake of a new connection: both nodes exchange their [`Hello`].

use crate::PEER_CLOSE_MS;
use crate::certificate::Proof;
use crate::link::ENDED;
use crate::refusal::LinkRefusal;
use crate::registry::PeerRegistry;
use quinn::{Connection, ReadError, RecvStream, SendStream, WriteError};
use ringcached_wire::{Frames, HELLO_BYTES_MAX, Hello, append_frame};
use std::time::Duration;
use tokio::time::timeout;

/// A connection after a successful handshake.
pub(crate) struct GreetedPeer {
    pub(crate) connection: Connection,
    pub(crate) send: SendStream,
    pub(crate) recv: RecvStream,
    /// Frames that arrived after the hello.
    pub(crate) frames: Frames,
    pub(crate) theirs: Hello,
    /// The lane number that the dialling node requested.
    pub(crate) lane: u16,
    pub(crate) version: u16,
}

/// The handshake of the dialling node, which sends its hello first.
pub(crate) async fn dialled(
    connection: Connection,
    ours: &Hello,
    proof: Proof,
) -> Result<GreetedPeer, LinkRefusal> {
    let greeted = async {
        let opened = connection.open_bi().await;
        let (mut send, mut recv) = opened.map_err(|loss| LinkRefusal::from_loss(&loss, proof))?;
        send_hello(&mut send, ours).await.map_err(|error| write_refusal(error, proof))?;
        let (theirs, frames) = receive_hello(&mut recv, proof).await?;
        if ours.dialled.is_some_and(|dialled| dialled.node != theirs.node) {
            return Err(LinkRefusal::OtherNode { name: theirs.name });
        }
        let version = if ours.is_for(&theirs) { negotiate(ours, &theirs) } else { misdialled() }?;
        let lane = ours.lane;
        Ok(GreetedPeer {
            connection: connection.clone(),
            send,
            recv,
            frames,
            theirs,
            lane,
            version,
        })
    };
    greeted.await.inspect_err(|why| end(&connection, why))
}

/// The handshake of the accepting node, which answers a hello. A refused peer gets this node's
/// hello as well, so that it finds the difference itself and logs it.
pub(crate) async fn accepted(
    connection: Connection,
    ours: &Hello,
    proof: Proof,
    registry: &PeerRegistry,
) -> Result<GreetedPeer, LinkRefusal> {
    let greeted = async {
        let accepted = connection.accept_bi().await;
        let (mut send, mut recv) = accepted.map_err(|loss| LinkRefusal::from_loss(&loss, proof))?;
        let (theirs, frames) = receive_hello(&mut recv, proof).await?;
        let confirms = theirs.confirms.filter(|&link| registry.has_link(theirs.node, link));
        let answer = Hello { confirms, ..ours.clone() };
        send_hello(&mut send, &answer).await.map_err(|error| write_refusal(error, proof))?;
        let negotiated = if theirs.is_for(ours) { negotiate(ours, &theirs) } else { misdialled() };
        if negotiated.is_err() || theirs.confirms.is_some() {
            let _ = timeout(Duration::from_millis(PEER_CLOSE_MS), connection.closed()).await;
        }
        let version = negotiated?;
        let lane = theirs.lane;
        Ok(GreetedPeer {
            connection: connection.clone(),
            send,
            recv,
            frames,
            theirs,
            lane,
            version,
        })
    };
    greeted.await.inspect_err(|why| end(&connection, why))
}

fn negotiate(ours: &Hello, theirs: &Hello) -> Result<u16, LinkRefusal> {
    ours.negotiate(theirs).map_err(LinkRefusal::Hello)
}

/// The dialled process is gone, which is no fault of the one that has its address now. If that is the
/// same node after a restart, gossip reports it in a moment.
fn misdialled() -> Result<u16, LinkRefusal> {
    Err(LinkRefusal::Unreachable("another process has the address now".into()))
}

/// Closes a connection whose handshake failed, and tells the peer the reason.
pub(crate) fn end(connection: &Connection, why: &LinkRefusal) {
    connection.close(ENDED, why.to_string().as_bytes());
}

async fn send_hello(send: &mut SendStream, hello: &Hello) -> Result<(), WriteError> {
    let mut bytes = Vec::new();
    append_frame(&mut bytes, |into| hello.encode(into));
    send.write_all(&bytes).await
}

async fn receive_hello(
    recv: &mut RecvStream,
    proof: Proof,
) -> Result<(Hello, Frames), LinkRefusal> {
    let mut frames = Frames::new(HELLO_BYTES_MAX);
    loop {
        if let Some(frame) = frames.next_frame()? {
            let hello = Hello::decode(frame)?;
            return Ok((hello, frames));
        }
        match recv.read(frames.read_buffer()).await {
            Ok(Some(bytes)) => frames.advance(bytes),
            Ok(None) => return Err(LinkRefusal::Foreign),
            Err(error) => return Err(read_refusal(error, proof)),
        }
    }
}

fn write_refusal(error: WriteError, proof: Proof) -> LinkRefusal {
    match error {
        WriteError::ConnectionLost(loss) => LinkRefusal::from_loss(&loss, proof),
        error => LinkRefusal::Unreachable(error.to_string().into()),
    }
}

fn read_refusal(error: ReadError, proof: Proof) -> LinkRefusal {
    match error {
        ReadError::ConnectionLost(loss) => LinkRefusal::from_loss(&loss, proof),
        error => LinkRefusal::Unreachable(error.to_string().into()),
    }
}
