//! Drives all QUIC connections of a lane from one task.
//!
//! quinn's own drivers pass a packet through four tasks and a channel on its way in, and through three tasks on
//! its way out. On a thread that has just woken up, each of them is a series of cache misses, and together they cost
//! more than the request in the packet. So this drives quinn's state machines directly: one turn reads the socket,
//! gives the frames to the handler, and sends what that has produced.

use crate::connection::{ConnectionState, PeerConnection};
use crate::datagrams::{LaneSocket, ReceivedPacket};
use crate::purpose::LinkPurpose;
use crate::refusal::STOPPING_REASON;
use crate::{LaneShared, PeerHandler, transport};
use quinn_proto::{ConnectError, ConnectionHandle, DatagramEvent, EndpointEvent, Incoming};
use ringcached_sync::Locked;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Instant;
use std::{io, mem};
use tokio::task::yield_now;
use tokio::time::{Sleep, sleep_until};

/// Maximum peer connections in their handshake. When a large cluster starts at once, all its nodes
/// get through within seconds. Unknown clients can hold only a few megabytes.
const PEER_HANDSHAKES_MAX: usize = 256;

/// Once this many handshakes are in progress, new peers must first validate their address with a QUIC retry, which
/// costs a round trip.
const PEER_HANDSHAKES_BEFORE_RETRY: usize = 64;

/// The maximum send calls per connection in one turn, so that a large value doesn't monopolize the thread.
const SENDS_PER_TURN_MAX: usize = 3;

/// Timeouts and new connections are normally handled only when the socket has no more input. Under constant input, they
/// are handled once in this many turns of the event loop.
const BUSY_TURNS_MAX: u32 = 16;

/// The server name for TLS. The peer does not check it.
const SERVER_NAME: &str = "node.ringcached";

/// The socket of a lane, and the connections on it.
pub(crate) struct Endpoint {
    socket: LaneSocket,
    connections: ConnectionTable,
    timer: Pin<Box<Sleep>>,
    /// When the first timeout of any connection is due.
    next_timeout: Option<Instant>,
    /// Whether the last turn yielded instead of sending, to let other tasks add frames to the outgoing packets.
    has_yielded: bool,
    /// The number of consecutive turns that left input in the socket, and therefore skipped timeouts and the backlog.
    busy_turns: u32,
}

/// A connection that a peer has opened. It counts as being in its handshake until the permit is dropped.
pub(crate) struct AcceptedPeer {
    pub(crate) connection: PeerConnection,
    pub(crate) permit: Rc<()>,
}

struct ConnectionTable {
    lane: Arc<LaneShared>,
    quic: quinn_proto::Endpoint,
    /// Indexed by quinn's handles.
    slots: Vec<Option<DrivenConnection>>,
    /// The connections that have had input or a timeout, or may have output.
    active: VecDeque<usize>,
    signals: Arc<Mutex<RaisedSignals>>,
    /// Connection attempts that have been admitted, and wait for [`Self::accept_next`].
    backlog: VecDeque<Incoming>,
    /// Each incoming handshake holds a clone, so the reference count gives the number of handshakes in progress.
    handshake_permits: Rc<()>,
    is_closed: bool,
}

struct DrivenConnection {
    state: Rc<RefCell<ConnectionState>>,
    next_timeout: Option<Instant>,
    is_active: bool,
}

#[derive(Default)]
struct RaisedSignals {
    connections: Vec<usize>,
    /// Wakes the endpoint's task. `None` while that task is running, or has already been woken.
    waker: Option<Waker>,
}

/// Tells the endpoint, from any thread, that a connection has something to send.
#[derive(Clone)]
pub(crate) struct OutputSignal {
    signals: Arc<Mutex<RaisedSignals>>,
    connection: usize,
}

impl OutputSignal {
    pub(crate) fn raise(&self) {
        let mut signals = self.signals.locked();
        signals.connections.push(self.connection);
        if let Some(waker) = signals.waker.take() {
            drop(signals);
            waker.wake();
        }
    }
}

impl Endpoint {
    pub(crate) fn new(lane: &Arc<LaneShared>, socket: UdpSocket) -> io::Result<Self> {
        let socket = LaneSocket::new(socket, lane.config.addresses.clone())?;
        let config = Arc::new(transport::endpoint_config(&lane.config)?);
        let quic = quinn_proto::Endpoint::new(
            config,
            Some(lane.server_config()),
            !socket.may_fragment(),
            None,
        );
        let connections = ConnectionTable {
            lane: Arc::clone(lane),
            quic,
            slots: Vec::new(),
            active: VecDeque::new(),
            signals: Arc::default(),
            backlog: VecDeque::new(),
            handshake_permits: Rc::default(),
            is_closed: false,
        };
        let timer = Box::pin(sleep_until(Instant::now().into()));
        Ok(Self {
            socket,
            connections,
            timer,
            next_timeout: None,
            has_yielded: false,
            busy_turns: 0,
        })
    }

    /// Begins the handshake with a peer.
    pub(crate) fn connect(&mut self, to: SocketAddr) -> Result<PeerConnection, ConnectError> {
        let table = &mut self.connections;
        if table.is_closed {
            return Err(ConnectError::EndpointStopping);
        }
        let to = self.socket.to_socket_family(to).ok_or(ConnectError::InvalidRemoteAddress(to))?;
        let (handle, quic) =
            table.quic.connect(Instant::now(), table.lane.client_config(), to, SERVER_NAME)?;
        Ok(table.insert(handle, quic))
    }

    /// Closes all connections, and refuses new ones.
    pub(crate) fn close(&mut self) {
        self.connections.is_closed = true;
        for slot in self.connections.slots.iter().flatten() {
            slot.state.borrow_mut().close(STOPPING_REASON);
        }
        self.connections.signals.locked().waker.take().into_iter().for_each(Waker::wake);
    }

    /// Runs one turn of the event loop. Returns `Ready` once the endpoint is closed and its connections have drained.
    pub(crate) fn poll(
        &mut self,
        context: &mut Context<'_>,
        handler: &dyn PeerHandler,
        accept: impl FnOnce(AcceptedPeer),
    ) -> Poll<()> {
        let table = &mut self.connections;
        let mut has_output = table.take_signals();
        let now = Instant::now();
        // Input comes before timeouts, so that a pause of this thread doesn't look like lost packets.
        let mut has_more = self.socket.receive(context, |packet| table.receive(packet, now));
        self.busy_turns = if has_more { (self.busy_turns + 1) % BUSY_TURNS_MAX } else { 0 };
        if self.busy_turns == 0 && !table.backlog.is_empty() {
            self.socket.respond(|response| table.accept_next(now, response, accept));
            has_more = true;
        }
        if self.busy_turns == 0 && self.next_timeout.take_if(|timeout| now >= *timeout).is_some() {
            table.handle_timeouts(now);
        }
        let mut has_events = false;
        for slot in table.active.iter().filter_map(|&number| table.slots.get(number)?.as_ref()) {
            has_events |= slot.state.borrow_mut().handle_input(handler);
        }
        has_output |= table.take_signals();

        // A packet costs several times as much as a request, so yield once before sending, to let other tasks add their
        // frames. No timer is involved, so an idle thread continues at once. On the control lane, the controller
        // already sends its messages together, so that lane only yields after input, which lets the replies share a
        // packet with the acknowledgement.
        let is_control = LinkPurpose::of(table.lane.config.hello.lane) == LinkPurpose::Control;
        self.has_yielded = !self.has_yielded && if is_control { has_events } else { has_output };
        if !self.has_yielded {
            has_more |= self.send(context).is_ready() && !self.connections.active.is_empty();
            has_more |= self.poll_timer(context).is_ready();
        }
        let table = &self.connections;
        if table.is_closed && table.quic.open_connections() == 0 && table.backlog.is_empty() {
            return Poll::Ready(());
        }
        let mut signals = table.signals.locked();
        if !self.has_yielded && !has_more && signals.connections.is_empty() {
            signals.waker = Some(context.waker().clone());
            return Poll::Pending;
        }
        drop(signals);
        // After a yield, tokio runs all other ready tasks and polls for I/O before it resumes this task.
        pin!(yield_now()).poll(context)
    }

    /// Sends packets for each active connection, round-robin. Returns `Pending` while the socket is full.
    fn send(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let Self { socket, connections: table, .. } = self;
        let now = Instant::now();
        let mut waiting = 0;
        for _ in 0..table.active.len() {
            let Some(number) = table.active.pop_front() else { break };
            let Some(Some(slot)) = table.slots.get_mut(number) else { continue };
            let mut state = slot.state.borrow_mut();
            if !state.poll_endpoint_events(&mut table.quic, ConnectionHandle(number)) {
                drop(state);
                table.remove(number);
                continue;
            }
            state.fill_streams();
            // A full socket only delays packets. Links can still end, and timeouts still fire.
            let has_capacity = waiting == 0 && socket.poll_writable(context).is_ready();
            let is_done =
                has_capacity && (0..SENDS_PER_TURN_MAX).any(|_| !state.send(socket, context, now));
            waiting += usize::from(!has_capacity);
            slot.next_timeout = state.timeout();
            slot.is_active = !is_done || socket.is_full() || state.is_drained();
            table.active.extend(slot.is_active.then_some(number));
        }
        // The connections that found the socket full go first in the next turn.
        table.active.rotate_right(waiting);
        socket.poll_flush(context)
    }

    fn poll_timer(&mut self, context: &mut Context<'_>) -> Poll<()> {
        let slots = self.connections.slots.iter().flatten();
        let timeout = slots.filter_map(|slot| slot.next_timeout).min();
        if mem::replace(&mut self.next_timeout, timeout) != timeout {
            // A timer that is merely reset to a later time would still wake the thread at the earlier one.
            self.timer.set(sleep_until(timeout.unwrap_or_else(Instant::now).into()));
        }
        match timeout {
            // The runtime's timers only fire once a millisecond, and pacing asks for shorter waits.
            Some(timeout) if timeout <= Instant::now() => Poll::Ready(()),
            Some(_) => self.timer.as_mut().poll(context),
            None => Poll::Pending,
        }
    }
}

impl ConnectionTable {
    fn insert(
        &mut self,
        handle: ConnectionHandle,
        quic: quinn_proto::Connection,
    ) -> PeerConnection {
        let signal = OutputSignal { signals: Arc::clone(&self.signals), connection: handle.0 };
        signal.raise();
        let state = Rc::new(RefCell::new(ConnectionState::new(quic, signal)));
        self.slots.resize_with(self.slots.len().max(handle.0 + 1), || None);
        self.slots[handle.0] = Some(DrivenConnection {
            state: Rc::clone(&state),
            next_timeout: None,
            is_active: false,
        });
        PeerConnection::new(state)
    }

    /// Removes a connection and trims the empty entries at the end of the table, because every turn scans the whole
    /// table.
    fn remove(&mut self, number: usize) {
        self.slots[number] = None;
        while self.slots.pop_if(|slot| slot.is_none()).is_some() {}
    }

    #[inline]
    fn activate(&mut self, number: usize) -> Option<&mut DrivenConnection> {
        let slot = self.slots.get_mut(number)?.as_mut()?;
        if !mem::replace(&mut slot.is_active, true) {
            self.active.push_back(number);
        }
        Some(slot)
    }

    /// Activates the connections that have signalled, and returns whether there were any.
    fn take_signals(&mut self) -> bool {
        let mut signals = self.signals.locked();
        signals.waker = None;
        let has_any = !signals.connections.is_empty();
        for number in signals.connections.drain(..) {
            // The connection may be gone, or its handle may have been reused. Activating the wrong connection is
            // harmless.
            let slot = self.slots.get_mut(number).and_then(Option::as_mut);
            let is_new = slot.is_some_and(|slot| !mem::replace(&mut slot.is_active, true));
            self.active.extend(is_new.then_some(number));
        }
        has_any
    }

    /// Passes a packet to its connection. If it belongs to none, this may return a stateless response to send.
    fn receive(
        &mut self,
        packet: ReceivedPacket<'_>,
        now: Instant,
    ) -> Option<quinn_proto::Transmit> {
        let ReceivedPacket { from, local_ip, ecn, bytes, response } = packet;
        match self.quic.handle(now, from, local_ip, ecn, bytes, response)? {
            DatagramEvent::ConnectionEvent(handle, event) => {
                self.activate(handle.0)?.state.borrow_mut().handle_event(event);
                None
            }
            DatagramEvent::NewConnection(incoming) => self.admit(incoming, response),
            DatagramEvent::Response(transmit) => Some(transmit),
        }
    }

    #[cold]
    fn admit(
        &mut self,
        incoming: Incoming,
        response: &mut Vec<u8>,
    ) -> Option<quinn_proto::Transmit> {
        let handshakes = self.backlog.len() + Rc::strong_count(&self.handshake_permits) - 1;
        if self.is_closed || handshakes >= PEER_HANDSHAKES_MAX {
            return Some(self.quic.refuse(incoming, response));
        }
        if handshakes >= PEER_HANDSHAKES_BEFORE_RETRY && incoming.may_retry() {
            // A peer that answers the retry has proven its address.
            return self.quic.retry(incoming, response).ok();
        }
        self.backlog.push_back(incoming);
        None
    }

    /// Begins the handshake of the oldest attempt in the backlog. Returns the response to send if that fails.
    ///
    /// A key exchange and a signature take as long as hundreds of packets, and anybody can ask for them. If they were
    /// computed on receipt, a burst of attempts would hold up the lease renewals behind it in the socket, and the
    /// node would be fenced. So a turn first reads the socket, and then begins at most one handshake. Later packets of
    /// a handshake are still processed on receipt, but only [`PEER_HANDSHAKES_MAX`] can have got that far.
    #[cold]
    fn accept_next(
        &mut self,
        now: Instant,
        response: &mut Vec<u8>,
        accept: impl FnOnce(AcceptedPeer),
    ) -> Option<quinn_proto::Transmit> {
        let incoming = self.backlog.pop_front()?;
        if self.is_closed {
            return Some(self.quic.refuse(incoming, response));
        }
        // The certificate may have been renewed since the endpoint was created.
        match self.quic.accept(incoming, now, response, Some(self.lane.server_config())) {
            // The first packet has already closed the connection. QUIC would keep its state until the idle timeout,
            // without counting it against the handshake limit.
            Ok((handle, quic)) if quic.is_closed() => {
                self.quic.handle_event(handle, EndpointEvent::drained());
                None
            }
            Ok((handle, quic)) => {
                let connection = self.insert(handle, quic);
                accept(AcceptedPeer { connection, permit: Rc::clone(&self.handshake_permits) });
                None
            }
            Err(error) => error.response,
        }
    }

    fn handle_timeouts(&mut self, now: Instant) {
        for number in 0..self.slots.len() {
            let slot = self.slots[number].as_mut();
            if slot
                .is_some_and(|slot| slot.next_timeout.take_if(|timeout| now >= *timeout).is_some())
                && let Some(slot) = self.activate(number)
            {
                slot.state.borrow_mut().handle_timeout(now);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LaneLinks;
    use bytes::{Bytes, BytesMut};

    fn endpoint() -> Endpoint {
        let (_, lane) = LaneLinks::bind(transport::tests::config(1)).unwrap();
        Endpoint::new(&lane.shared, lane.socket).unwrap()
    }

    /// Passes the first packet of a new client to `server`. Returns whether it is answered at once.
    fn receive_attempt(server: &mut ConnectionTable, is_closed: bool) -> bool {
        let mut client = endpoint().connections;
        let now = Instant::now();
        let from = server.lane.address;
        let config = client.lane.client_config();
        let (_, mut quic) = client.quic.connect(now, config, from, SERVER_NAME).unwrap();
        if is_closed {
            quic.close(now, 0_u32.into(), Bytes::new());
        }
        let mut packet = Vec::new();
        assert!(quic.poll_transmit(now, 1, &mut packet).is_some());
        let bytes = BytesMut::from(&packet[..]);
        let response = &mut Vec::new();
        let packet = ReceivedPacket { from, local_ip: None, ecn: None, bytes, response };
        server.receive(packet, now).is_some()
    }

    /// Accepts the next attempt, and returns the number of connections.
    fn accept_next(server: &mut ConnectionTable) -> usize {
        server.accept_next(Instant::now(), &mut Vec::new(), drop);
        server.quic.open_connections()
    }

    #[tokio::test]
    async fn a_connection_that_its_first_packet_closes_is_not_kept() {
        let kept = [false, true].map(|is_closed| {
            let mut server = endpoint().connections;
            receive_attempt(&mut server, is_closed);
            accept_next(&mut server)
        });
        assert_eq!(kept, [1, 0]);
    }

    #[tokio::test]
    async fn handshakes_begin_one_at_a_time_and_not_on_receipt() {
        let mut server = endpoint().connections;
        (0..3).for_each(|_| assert!(!receive_attempt(&mut server, false)));
        assert_eq!(server.quic.open_connections(), 0);
        assert_eq!([(); 4].map(|()| accept_next(&mut server)), [1, 2, 3, 3]);
    }

    #[tokio::test]
    async fn attempts_in_the_backlog_count_as_handshakes() {
        let mut server = endpoint().connections;
        let retried = (0..100).position(|_| receive_attempt(&mut server, false));
        assert_eq!(retried, Some(PEER_HANDSHAKES_BEFORE_RETRY));
    }
}
