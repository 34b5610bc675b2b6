//! The tasks of a lane: one dials each node, and one takes each connection through its handshake and its life as a link.

use crate::connection::INTERNAL_ERROR_REASON;
use crate::endpoint::AcceptedPeer;
use crate::handshake::{self, EstablishedPeer};
use crate::link::{Link, LinkParameters};
use crate::purpose::LinkPurpose;
use crate::refusal::LinkRefusal;
use crate::registry::RegisteredLink;
use crate::trust;
use crate::{DialRequest, INCOMING_BULK_LANE, LaneShared, RunningLane};
use ringcached_ring::NodeId;
use ringcached_wire::{Hello, NodeGeneration};
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::task::spawn_local;
use tokio::time::{sleep, timeout};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// Milliseconds that a new peer connection may take to identify itself. An idle machine needs one
/// millisecond, and three round trips on the worst link take less than a second.
pub(crate) const PEER_HELLO_TIMEOUT_MS: u64 = 2000;

/// Shortest and longest pause in milliseconds between two dials of a node that does not answer. A
/// restarted node is found soon, and a node that is down costs almost nothing.
pub(crate) const REDIAL_BACKOFF_MS: std::ops::RangeInclusive<u64> = 50..=2000;

const HELLO_TIMEOUT: Duration = Duration::from_millis(PEER_HELLO_TIMEOUT_MS);

/// A link that lasted this long was healthy, so its node is dialled again without a long pause.
const STABLE_LINK_AGE: Duration = Duration::from_secs(1);

/// Serves a connection that a peer has opened.
pub(crate) async fn accept(running: Rc<RunningLane>, accepted: AcceptedPeer) {
    let addr = accepted.connection.remote_address();
    let outcome = match accept_handshake(&running.shared, accepted).await {
        Ok(None) => Ok(()),
        Ok(Some(greeted)) => serve_link(Rc::clone(&running), greeted).await,
        Err(why) => Err(why),
    };
    // Don't report a connection that the peer abandoned as refused.
    if let Err(why) = outcome
        && !matches!(why, LinkRefusal::Unreachable(_))
    {
        running.handler.on_refused(addr, &why);
    }
}

/// Performs the handshake of an incoming connection. Returns `None` if the connection was only made to [confirm a
/// link](super::trust).
async fn accept_handshake(
    shared: &LaneShared,
    AcceptedPeer { connection, permit: _permit }: AcceptedPeer,
) -> Result<Option<EstablishedPeer>, LinkRefusal> {
    let ours = || shared.hello(shared.config.hello.lane);
    let greeted = timeout(
        HELLO_TIMEOUT,
        handshake::perform_as_acceptor(connection, ours, shared.auth_method(), &shared.registry),
    );
    let mut greeted = greeted.await.unwrap_or(Err(LinkRefusal::HandshakeTimeout))?;
    if greeted.peer_hello.link_to_verify.is_some() {
        return Ok(None);
    }
    let ours = &shared.config.hello;
    let why = if LinkPurpose::of(greeted.lane) != LinkPurpose::of(ours.lane) {
        LinkRefusal::WrongLane
    } else if LinkPurpose::of(ours.lane) == LinkPurpose::Bulk {
        greeted.lane = INCOMING_BULK_LANE;
        return Ok(Some(greeted));
    } else if greeted.peer_hello.node > ours.node {
        LinkRefusal::WrongDialler
    } else {
        return Ok(Some(greeted));
    };
    handshake::close_with_reason(&greeted.connection, &why);
    Err(why)
}

/// Dials a node again and again until it is forgotten, and serves each link.
pub(crate) async fn dial(running: Rc<RunningLane>, dial: DialRequest) {
    let DialRequest { node, lane, wakeup } = dial;
    let mut backoff = RedialBackoff::new(running.shared.config.hello.node, node, lane);
    let mut last_failure = None;
    while let Some((target, generation)) = running.shared.registry.target(node, lane, &wakeup) {
        let expected_peer = Some(NodeGeneration { node, generation });
        let ours = Hello { expected_peer, ..running.shared.hello(lane) };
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
                    spawn_local(serve_link(Rc::clone(&running), greeted)).await.unwrap_or(Ok(()));
                if began.elapsed() >= STABLE_LINK_AGE {
                    backoff.reset();
                }
                outcome.err()
            }
            Err(why) => Some(why),
        };
        last_failure = why.filter(|why| {
            last_failure.as_ref() == Some(why)
                || running.handler.on_connect_failed(node, target.addr, why)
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
) -> Result<EstablishedPeer, LinkRefusal> {
    let connection = running.endpoint.borrow_mut().connect(addr);
    let connection = connection.map_err(|why| LinkRefusal::Unreachable(why.to_string().into()))?;
    let greeted = timeout(
        HELLO_TIMEOUT,
        handshake::perform_as_dialler(connection, ours, running.shared.auth_method()),
    );
    let no_answer = || Err(LinkRefusal::Unreachable("no answer".into()));
    greeted.await.unwrap_or_else(|_| no_answer())
}

/// Registers a link and keeps it until it ends.
async fn serve_link(running: Rc<RunningLane>, greeted: EstablishedPeer) -> Result<(), LinkRefusal> {
    let shared = &running.shared;
    let link = Arc::new(build_link(&running, &greeted));
    let id = trust::link_id(&greeted.connection);
    let (finished_sender, finished) = watch::channel(());
    let replaced =
        match shared.registry.register(RegisteredLink { link: Arc::clone(&link), id, finished }) {
            Ok(replaced) => replaced,
            Err(why) => {
                handshake::close_with_reason(&greeted.connection, &why);
                return Err(why);
            }
        };
    // The handler learns of the end of the replaced link before it learns of the new one.
    if let Some(replaced) = replaced {
        replaced.until_finished().await;
    }
    if LinkPurpose::of(shared.config.hello.lane) == LinkPurpose::Control {
        shared.config.addresses.set(link.node(), LinkPurpose::Worker, link.lane_addresses());
        shared.config.addresses.set(link.node(), LinkPurpose::Bulk, link.bulk_address());
    }
    let _guard = LinkGuard { running: &running, link: &link, _finished: finished_sender };
    // The endpoint runs on this thread too, so it can't deliver a frame before the handler has been told of the link.
    greeted.connection.attach(&link);
    running.handler.on_link_up(Arc::clone(&link));
    let why = tokio::select! {
        loss = greeted.connection.closed() => loss.to_string(),
        why = trust::until_distrusted(&running, &link, &greeted.connection) => why.to_owned(),
    };
    link.end(&why);
    greeted.connection.close(&why);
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
        self.link.end(INTERNAL_ERROR_REASON);
        self.running.shared.registry.unregister(self.link);
        self.running.handler.on_link_down(self.link);
    }
}

fn build_link(running: &RunningLane, greeted: &EstablishedPeer) -> Link {
    let shared = &running.shared;
    let signal = greeted.connection.signal();
    Link::new(LinkParameters {
        node: greeted.peer_hello.node,
        name: greeted.peer_hello.name.clone(),
        generation: greeted.peer_hello.generation,
        version: greeted.version,
        lane: greeted.lane,
        lane_ports: greeted.peer_hello.lanes.clone(),
        bulk_port: greeted.peer_hello.bulk_port,
        outbox_bytes_max: shared.config.outbox_bytes_max,
        frame_bytes_max: shared.config.frame_bytes_max,
        on_ready: Box::new(move || signal.raise()),
        ip: Some(greeted.connection.remote_address().ip()),
    })
}

/// The pause before the next dial. It doubles each time, with random variation so that not all
/// nodes dial one node at once.
struct RedialBackoff {
    delay_us: u64,
    random_state: u64,
}

impl RedialBackoff {
    fn new(ours: NodeId, theirs: NodeId, lane: u16) -> Self {
        let seed = theirs.0.wrapping_add(lane.into());
        let random_state = xxh3_64_with_seed(&ours.0.to_le_bytes(), seed);
        Self { delay_us: *REDIAL_BACKOFF_MS.start() * 1000, random_state }
    }

    fn reset(&mut self) {
        self.delay_us = *REDIAL_BACKOFF_MS.start() * 1000;
    }

    fn next(&mut self) -> Duration {
        self.random_state = xxh3_64_with_seed(&self.random_state.to_le_bytes(), 0);
        let pause_us = self.delay_us - self.random_state % (self.delay_us / 2);
        self.delay_us = (2 * self.delay_us).min(*REDIAL_BACKOFF_MS.end() * 1000);
        Duration::from_micros(pause_us)
    }
}
