//! The tasks of a lane: one accepts connections, one dials each node, and one serves each link.

use crate::handshake::{self, GreetedPeer};
use crate::link::{Link, LinkParts};
use crate::purpose::LinkPurpose;
use crate::refusal::LinkRefusal;
use crate::registry::RegisteredLink;
use crate::trust;
use crate::{BULK_IN, Dial, LaneShared, PeerHandler, RunningLane};
use quinn::{Connection, Incoming, ReadError, RecvStream, SendStream, WriteError};
use ringcached_ring::NodeId;
use ringcached_wire::{FRAME_PREFIX_BYTES, FrameTooLong, Frames, Hello, NodeGeneration};
use std::convert::Infallible;
use std::error::Error;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::{JoinSet, spawn_local, yield_now};
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Maximum peer connections in their handshake. When a large cluster starts at once, all its nodes
/// get through within seconds. Unknown clients can hold only a few megabytes.
const PEER_HANDSHAKES_MAX: usize = 256;

/// Number of handshakes in progress from which a new peer must first prove its address. The proof
/// costs a round trip.
const PEER_HANDSHAKES_BEFORE_RETRY: usize = 64;

/// Milliseconds that a new peer connection may take to identify itself. An idle machine needs one
/// millisecond, and three round trips on the worst link take less than a second.
pub(crate) const PEER_HELLO_MS: u64 = 2000;

/// Shortest and longest pause in milliseconds between two dials of a node that does not answer. A
/// restarted node is found soon, and a node that is down costs almost nothing.
pub(crate) const PEER_REDIAL_MS: std::ops::RangeInclusive<u64> = 50..=2000;

/// Bytes that a link hands to its connection at a time. Larger blocks would be mapped and unmapped
/// by the system for each write.
pub const LINK_PIECE_BYTES: usize = 32 << 10;

/// The server name for TLS. The peer does not check it.
const SERVER_NAME: &str = "node.ringcached";

const HELLO: Duration = Duration::from_millis(PEER_HELLO_MS);

/// A link that lasted this long was healthy, so its node is dialled again without a long pause.
const GOOD_LINK: Duration = Duration::from_secs(1);

/// Frames of this many bytes fill the smallest packet of QUIC.
const FULL_PACKET_BYTES: usize = 1200;

/// Accepts connections until the endpoint is closed.
pub(crate) async fn accept(running: Rc<RunningLane>) {
    let handshakes = Arc::new(Semaphore::new(PEER_HANDSHAKES_MAX));
    while let Some(incoming) = running.endpoint.accept().await {
        let Ok(permit) = Arc::clone(&handshakes).try_acquire_owned() else {
            incoming.refuse();
            continue;
        };
        let in_progress = PEER_HANDSHAKES_MAX - handshakes.available_permits();
        if in_progress > PEER_HANDSHAKES_BEFORE_RETRY && incoming.may_retry() {
            // A peer that answers the retry has proven its address.
            let _ = incoming.retry();
            continue;
        }
        let running = Rc::clone(&running);
        spawn_local(async move {
            let addr = incoming.remote_address();
            let greeted = accept_handshake(&running.shared, incoming).await;
            drop(permit);
            let outcome = match greeted {
                Ok(None) => Ok(()),
                Ok(Some(greeted)) => run(Rc::clone(&running), greeted).await,
                Err(why) => Err(why),
            };
            // A connection that the other side gave up was not refused.
            if let Err(why) = outcome
                && !matches!(why, LinkRefusal::Unreachable(_))
            {
                running.handler.refused(addr, &why);
            }
        });
    }
}

/// Returns none for a connection that was only made to [confirm a link](super::trust).
async fn accept_handshake(
    shared: &LaneShared,
    incoming: Incoming,
) -> Result<Option<GreetedPeer>, LinkRefusal> {
    let proof = shared.proof();
    let greeted = timeout(HELLO, async {
        let lost = |loss| LinkRefusal::from_loss(&loss, proof);
        let connection = incoming.accept().map_err(lost)?.await.map_err(lost)?;
        let ours = shared.hello(shared.config.hello.lane);
        handshake::accepted(connection, &ours, proof, &shared.registry).await
    });
    let mut greeted = greeted.await.unwrap_or(Err(LinkRefusal::Silent))?;
    if greeted.theirs.confirms.is_some() {
        return Ok(None);
    }
    let ours = &shared.config.hello;
    let why = if LinkPurpose::of(greeted.lane) != LinkPurpose::of(ours.lane) {
        LinkRefusal::OtherLane
    } else if LinkPurpose::of(ours.lane) == LinkPurpose::Bulk {
        greeted.lane = BULK_IN;
        return Ok(Some(greeted));
    } else if greeted.theirs.node > ours.node {
        LinkRefusal::OursToDial
    } else {
        return Ok(Some(greeted));
    };
    handshake::end(&greeted.connection, &why);
    Err(why)
}

/// Dials a node again and again until it is forgotten, and serves each link.
pub(crate) async fn dial(running: Rc<RunningLane>, dial: Dial) {
    let Dial { node, lane, wakeup } = dial;
    let mut backoff = RedialBackoff::new(running.shared.config.hello.node, node, lane);
    let mut last_failure = None;
    while let Some((target, generation)) = running.shared.registry.target(node, lane, &wakeup) {
        let dialled = Some(NodeGeneration { node, generation });
        let ours = Hello { dialled, ..running.shared.hello(lane) };
        let dialled = tokio::select! {
            biased;
            () = wakeup.notified() => {
                backoff.reset();
                continue;
            }
            dialled = connect(&running, target.addr, &ours) => dialled,
        };
        let why = match dialled {
            Ok(greeted) => {
                let began = Instant::now();
                // A panic in this separate task ends the link, but not the dialling.
                let outcome =
                    spawn_local(run(Rc::clone(&running), greeted)).await.unwrap_or(Ok(()));
                if began.elapsed() >= GOOD_LINK {
                    backoff.reset();
                }
                outcome.err()
            }
            Err(why) => Some(why),
        };
        last_failure = why.filter(|why| {
            last_failure.as_ref() == Some(why)
                || running.handler.cannot_connect(node, target.addr, why)
        });
        tokio::select! {
            () = wakeup.notified() => backoff.reset(),
            () = sleep(backoff.next()) => {}
        }
    }
}

pub(crate) async fn connect(
    running: &RunningLane,
    addr: SocketAddr,
    ours: &Hello,
) -> Result<GreetedPeer, LinkRefusal> {
    let shared = &running.shared;
    let proof = shared.proof();
    let greeted = timeout(HELLO, async {
        let unreachable = |why: &dyn ToString| LinkRefusal::Unreachable(why.to_string().into());
        let connecting = running.endpoint.connect_with(shared.client(), addr, SERVER_NAME);
        let connecting = connecting.map_err(|why| unreachable(&why))?;
        let connection = connecting.await.map_err(|loss| LinkRefusal::from_loss(&loss, proof))?;
        handshake::dialled(connection, ours, proof).await
    });
    let no_answer = || Err(LinkRefusal::Unreachable("no answer".into()));
    greeted.await.unwrap_or_else(|_| no_answer())
}

/// Registers a link and transfers frames in both directions until it ends.
async fn run(running: Rc<RunningLane>, mut greeted: GreetedPeer) -> Result<(), LinkRefusal> {
    let shared = &running.shared;
    let ready = Arc::new(Notify::new());
    let link = Arc::new(link(&running, &greeted, &ready));
    let id = trust::link_id(&greeted.connection);
    let (finished_sender, finished) = watch::channel(());
    let replaced =
        match shared.registry.register(RegisteredLink { link: Arc::clone(&link), id, finished }) {
            Ok(replaced) => replaced,
            Err(why) => {
                handshake::end(&greeted.connection, &why);
                return Err(why);
            }
        };
    // The handler learns of the end of the replaced link before it learns of the new one.
    if let Some(replaced) = replaced {
        replaced.until_finished().await;
    }
    if LinkPurpose::of(shared.config.hello.lane) == LinkPurpose::First {
        shared.config.addresses.set(link.node(), LinkPurpose::Lane, link.lanes());
        shared.config.addresses.set(link.node(), LinkPurpose::Bulk, link.bulk());
    }
    let handler = &*running.handler;
    let _guard = LinkGuard { running: &running, link: &link, _finished: finished_sender };
    handler.linked(Arc::clone(&link));
    greeted.frames.set_bytes_max(shared.config.frame_bytes_max);
    // Each direction of each stream has a task of its own, so that none polls another. They end
    // with this one.
    let mut tasks = JoinSet::new();
    let connection = greeted.connection.clone();
    tasks.spawn_local(trust::watch(Rc::clone(&running), Arc::clone(&link), connection));
    let outgoing = Arc::clone(&link);
    tasks.spawn_local(async move { outgoing.end(&write(&outgoing, &ready, greeted.send).await) });
    if LinkPurpose::of(shared.config.hello.lane) == LinkPurpose::Lane {
        let large = LargeFrames { link: Arc::clone(&link), connection: greeted.connection };
        tasks.spawn_local(large.clone().write());
        tasks.spawn_local(large.read(Rc::clone(&running)));
    }
    link.end(&read(&link, handler, greeted.recv, greeted.frames).await);
    Ok(())
}

/// A link in use. Dropping it reports the end of the link, also after a panic.
struct LinkGuard<'a> {
    running: &'a RunningLane,
    link: &'a Arc<Link>,
    _finished: watch::Sender<()>,
}

impl Drop for LinkGuard<'_> {
    fn drop(&mut self) {
        self.link.end("internal error on this node");
        self.running.shared.registry.unregister(self.link);
        self.running.handler.unlinked(self.link);
    }
}

fn link(running: &RunningLane, greeted: &GreetedPeer, ready: &Arc<Notify>) -> Link {
    let shared = &running.shared;
    let ready = Arc::clone(ready);
    Link::new(LinkParts {
        node: greeted.theirs.node,
        name: greeted.theirs.name.clone(),
        generation: greeted.theirs.generation,
        version: greeted.version,
        lane: greeted.lane,
        lanes: greeted.theirs.lanes.clone(),
        bulk: greeted.theirs.bulk,
        outbox_bytes_max: shared.config.outbox_bytes_max,
        frame_bytes_max: shared.config.frame_bytes_max,
        on_ready: Box::new(move || ready.notify_one()),
        connection: Some(greeted.connection.clone()),
    })
}

async fn read(
    link: &Arc<Link>,
    handler: &dyn PeerHandler,
    mut recv: RecvStream,
    mut frames: Frames,
) -> String {
    loop {
        let mut has_frames = false;
        while !link.is_ended() {
            match frames.next_frame() {
                Ok(Some(frame)) => handler.frame(link, frame),
                Ok(None) => break,
                Err(too_long) => return too_long.to_string(),
            }
            has_frames = true;
        }
        if !has_frames {
            handler.partial_frame(link);
        }
        match recv.read(frames.read_buffer()).await {
            Ok(Some(bytes)) => frames.advance(bytes),
            Ok(None) => return "closed by peer".to_owned(),
            Err(ReadError::ConnectionLost(loss)) => return loss.to_string(),
            Err(error) => return error.to_string(),
        }
    }
}

async fn write(link: &Link, ready: &Notify, mut send: SendStream) -> String {
    let mut bytes = Vec::new();
    loop {
        link.swap_outgoing(&mut bytes);
        if bytes.is_empty() {
            ready.notified().await;
            // The controller sends all that it has in one go.
            if LinkPurpose::of(link.lane()) != LinkPurpose::First {
                coalesce(link).await;
            }
            continue;
        }
        // quinn copies each piece and keeps the copy until the peer acknowledges it.
        for piece in bytes.chunks(LINK_PIECE_BYTES) {
            match send.write_all(piece).await {
                Ok(()) => {}
                Err(WriteError::ConnectionLost(loss)) => return loss.to_string(),
                Err(error) => return error.to_string(),
            }
        }
    }
}

/// The streams for frames with large values, one in each direction.
#[derive(Clone)]
struct LargeFrames {
    link: Arc<Link>,
    connection: Connection,
}

impl LargeFrames {
    async fn write(self) {
        let Err(error) = self.write_until_error().await;
        self.link.end(&error.to_string());
    }

    async fn write_until_error(&self) -> Result<Infallible, Box<dyn Error>> {
        let mut pieces = self.link.next_large().await;
        let mut stream = self.connection.open_uni().await?;
        stream.set_priority(-1)?;
        loop {
            while !pieces.is_empty() {
                let written = stream.write_chunks(&mut pieces).await?;
                pieces.drain(..written.chunks);
                self.link.large_sent(written.bytes);
            }
            pieces = self.link.next_large().await;
        }
    }

    async fn read(self, running: Rc<RunningLane>) {
        let guard = EndOnPanic(&self.link);
        let bytes_max = running.shared.config.frame_bytes_max;
        let Err(error) = self.read_until_error(&*running.handler, bytes_max).await;
        guard.0.end(&error.to_string());
    }

    async fn read_until_error(
        &self,
        handler: &dyn PeerHandler,
        bytes_max: usize,
    ) -> Result<Infallible, Box<dyn Error>> {
        let mut stream = self.connection.accept_uni().await?;
        loop {
            let mut prefix = [0; FRAME_PREFIX_BYTES];
            stream.read_exact(&mut prefix).await?;
            let bytes = u32::from_le_bytes(prefix) as usize;
            if bytes > bytes_max {
                return Err(FrameTooLong { bytes, bytes_max }.into());
            }
            // The peer has proved to be a node, so its word is good for one frame.
            let mut frame = handler.large_buffer(bytes);
            let mut received = 0;
            while received < bytes {
                received += stream.read(&mut frame[received..]).await?.ok_or("closed by peer")?;
                handler.partial_frame(&self.link);
            }
            if self.link.is_ended() {
                return Err("the link has ended".into());
            }
            handler.large_frame(&self.link, frame);
        }
    }
}

/// Ends a link whose frames are no longer read, because its handler has panicked.
struct EndOnPanic<'a>(&'a Link);

impl Drop for EndOnPanic<'_> {
    fn drop(&mut self) {
        self.0.end("internal error on this node");
    }
}

/// Lets the other tasks of this thread add frames to a packet that has room. A packet costs several
/// times as much as a request. No timer is involved, so an idle thread goes on at once.
async fn coalesce(link: &Link) {
    // The first yield ends the tasks that are ready, and polls the sockets. The second one handles
    // the input that this poll found.
    for _ in 0..2 {
        if link.bytes_waiting() < FULL_PACKET_BYTES {
            yield_now().await;
        }
    }
}

/// The pause before the next dial. It doubles each time, with random variation so that not all
/// nodes dial one node at once.
struct RedialBackoff {
    us: u64,
    random: u64,
}

impl RedialBackoff {
    fn new(ours: NodeId, theirs: NodeId, lane: u16) -> Self {
        let seed = theirs.0.wrapping_add(lane.into());
        let random = xxh3_64_with_seed(&ours.0.to_le_bytes(), seed);
        Self { us: *PEER_REDIAL_MS.start() * 1000, random }
    }

    fn reset(&mut self) {
        self.us = *PEER_REDIAL_MS.start() * 1000;
    }

    fn next(&mut self) -> Duration {
        self.random = xxh3_64_with_seed(&self.random.to_le_bytes(), 0);
        let pause_us = self.us - self.random % (self.us / 2);
        self.us = (2 * self.us).min(*PEER_REDIAL_MS.end() * 1000);
        Duration::from_micros(pause_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use ringcached_wire::append_frame;
    use tokio::net::UnixDatagram;

    fn send(link: &Link, bytes: usize) {
        link.send(|into| append_frame(into, |into| into.resize(into.len() + bytes, 0))).unwrap();
    }

    #[tokio::test]
    async fn waiting_input_shares_the_packet() {
        let link = Arc::new(Link::detached(NodeId(1), 1, 1 << 20, || {}));
        let (client, server) = UnixDatagram::pair().unwrap();
        let replies = Arc::clone(&link);
        tokio::spawn(async move {
            server.recv(&mut [0]).await.unwrap();
            // Input passes through several tasks, as in quinn.
            tokio::spawn(async move { send(&replies, 6) });
        });
        let writer = tokio::spawn(async move {
            client.send(b"x").await.unwrap();
            send(&link, 6);
            coalesce(&link).await;
            assert_eq!(link.bytes_waiting(), 20);
            send(&link, FULL_PACKET_BYTES);
            assert!(coalesce(&link).now_or_never().is_some(), "a full packet does not wait");
        });
        writer.await.unwrap();
    }
}
