//! The UDP socket of a lane, with the runtime that connects it to quinn.
//!
//! It replaces quinn's own socket for tokio, which makes more system calls than necessary. quinn
//! reads until the socket is empty, so it makes one extra call after each packet that arrives
//! alone. Here a read that does not fill its buffers ends the batch, and the runtime reports the
//! next packet. quinn also polls for writability before each packet. Here that poll waits only
//! after a failed send. Long runs of packets are sent as one [`Burst`], and single ones for several
//! peers as one [`Fanout`]. Those for a peer that cannot be reached directly take [`Detours`].

use crate::addresses::{AddressBook, canonical};
use crate::burst::{self, Burst, TRANSMIT_PACKETS_MAX};
use crate::detours::{Detours, is_wrapped};
use crate::fanout::{Fanout, USUAL_MARK};
use quinn::udp::{BATCH_SIZE, RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use ring::rand::{SystemRandom, generate};
use ringcached_sync::Locked;
use std::fmt;
use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::io::Interest;
use tokio::task::yield_now;

/// Tokio's runtime, with [`Datagrams`] as its UDP socket.
#[derive(Debug)]
pub(crate) struct LaneRuntime(pub(crate) AddressBook);

impl Runtime for LaneRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        TokioRuntime.new_timer(at)
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        TokioRuntime.spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Datagrams::new(socket, self.0.clone())?)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

#[derive(Debug)]
struct Datagrams {
    socket: tokio::net::UdpSocket,
    state: UdpSocketState,
    /// Whether the last send failed because the socket was full, and the socket has not been
    /// reported as writable since.
    is_full: AtomicBool,
    /// Packets that count as sent, and wait for more. Only the lane's thread takes this lock.
    burst: Mutex<Burst>,
    /// It is empty while there is a burst, so that packets stay in order.
    fanout: Mutex<Fanout>,
    detours: Mutex<Detours>,
    is_ipv6: bool,
    this: Weak<Self>,
}

impl Datagrams {
    fn new(socket: UdpSocket, book: AddressBook) -> io::Result<Arc<Self>> {
        let token =
            generate(&SystemRandom::new()).map_err(|why| io::Error::other(why.to_string()))?;
        let detours = Mutex::new(Detours::new(book, u64::from_le_bytes(token.expose())));
        let is_ipv6 = socket.local_addr()?.is_ipv6();
        let state = UdpSocketState::new((&socket).into())?;
        let fanout = Mutex::new(Fanout::new(&socket)?);
        let socket = tokio::net::UdpSocket::from_std(socket)?;
        Ok(Arc::new_cyclic(|this| Self {
            socket,
            state,
            is_full: AtomicBool::new(false),
            burst: Mutex::default(),
            fanout,
            detours,
            is_ipv6,
            this: Weak::clone(this),
        }))
    }

    /// An address in the form that this socket takes and reports.
    fn in_own_family(&self, address: SocketAddr) -> SocketAddr {
        match address.ip() {
            IpAddr::V4(ip) if self.is_ipv6 => (ip.to_ipv6_mapped(), address.port()).into(),
            _ => address,
        }
    }

    /// Returns whether the packets have been sent through a relay.
    fn divert(&self, transmit: &Transmit<'_>) -> bool {
        let detours = &mut *self.detours.locked();
        let packet_bytes = transmit.segment_size.unwrap_or(usize::MAX);
        let packets = transmit.contents.chunks(packet_bytes);
        let is_diverted = detours.divert(canonical(transmit.destination), packets, Instant::now);
        self.send_wrapped(detours);
        is_diverted
    }

    /// What does not fit into the socket is dropped, as by a router.
    #[inline]
    fn send_wrapped(&self, detours: &mut Detours) {
        for (to, contents) in detours.take_outgoing() {
            let _ = self.send(&Transmit {
                destination: self.in_own_family(to),
                ecn: Some(USUAL_MARK),
                contents: &contents,
                segment_size: None,
                src_ip: None,
            });
        }
    }

    /// Leaves only the packets for QUIC in the buffers. The kernel may have joined them with wrapped ones.
    fn sort_out_wrapped(&self, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) {
        let detours = &mut *self.detours.locked();
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            let from = canonical(meta.addr);
            let mut kept = 0;
            for start in (0..meta.len).step_by(meta.stride.max(1)) {
                let datagram = start..meta.len.min(start + meta.stride);
                if is_wrapped(&buffer[datagram.clone()]) {
                    detours.handle_datagram(from, &buffer[datagram], Instant::now());
                    continue;
                }
                if kept < start {
                    buffer.copy_within(datagram.clone(), kept);
                }
                kept += datagram.len();
            }
            meta.len = kept;
            if kept > 0 {
                detours.record_received(from);
            }
        }
        self.send_wrapped(detours);
    }

    /// Fills the buffers with the packets that have come through a relay, and returns how many there are.
    fn receive_unwrapped(&self, buffers: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> usize {
        let detours = &mut *self.detours.locked();
        let mut count = 0;
        for (buffer, meta) in buffers.iter_mut().zip(metas) {
            let Some((from, packet)) = detours.take_unwrapped() else { break };
            let len = packet.len().min(buffer.len());
            buffer[..len].copy_from_slice(&packet[..len]);
            let addr = self.in_own_family(from);
            *meta = RecvMeta { addr, len, stride: len, ecn: Some(USUAL_MARK), dst_ip: None };
            count += 1;
        }
        count
    }

    fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.write(|| self.state.send((&self.socket).into(), transmit))
    }

    fn send_fanout(&self, fanout: &mut Fanout) -> io::Result<()> {
        if fanout.is_empty() { Ok(()) } else { self.write(|| fanout.send(self.socket.as_fd())) }
    }

    /// As a new task, this runs after those of the other connections that are about to send.
    async fn send_fanout_soon(self: Arc<Self>) {
        while self.send_fanout(&mut self.fanout.locked()).is_err() {
            if self.socket.writable().await.is_err() {
                return;
            }
        }
    }

    fn write(&self, attempt: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let sent = self.socket.try_io(Interest::WRITABLE, attempt);
        if sent.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            self.is_full.store(true, Ordering::Relaxed);
        }
        sent
    }

    /// Sends a burst and empties it. If the socket is full, the burst stays as it is.
    fn send_burst(&self, burst: &mut Burst) -> io::Result<()> {
        if let Some(transmit) = burst.transmit() {
            self.send(&transmit)?;
            burst.clear();
        }
        Ok(())
    }

    /// Sends the burst once quinn has had its turn, in case nothing else has sent it by then.
    async fn send_burst_soon(self: Arc<Self>) {
        yield_now().await;
        while self.send_burst(&mut self.burst.locked()).is_err() {
            if self.socket.writable().await.is_err() {
                return;
            }
        }
    }
}

impl AsyncUdpSocket for Datagrams {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritableWaiter { socket: self, writable: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if self.divert(transmit) {
            return Ok(());
        }
        let burst = &mut *self.burst.locked();
        if burst.transmit().is_some() && burst.try_add(transmit) {
            if !burst::is_full(transmit) {
                // If the socket is full, the burst's task tries again.
                let _ = self.send_burst(burst);
            }
            return Ok(());
        }
        self.send_burst(burst)?;
        let fanout = &mut *self.fanout.locked();
        let is_first = fanout.is_empty();
        if fanout.try_add(transmit) {
            if is_first && let Some(this) = self.this.upgrade() {
                tokio::spawn(this.send_fanout_soon());
            }
            return Ok(());
        }
        self.send_fanout(fanout)?;
        match self.this.upgrade() {
            Some(this) if burst.try_add(transmit) => {
                tokio::spawn(this.send_burst_soon());
                Ok(())
            }
            _ => self.send(transmit),
        }
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        metas: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let unwrapped = self.receive_unwrapped(buffers, metas);
        if unwrapped > 0 {
            return Poll::Ready(Ok(unwrapped));
        }
        let capacity = buffers.len().min(metas.len()).min(BATCH_SIZE);
        loop {
            ready!(self.socket.poll_recv_ready(cx))?;
            let mut received = None;
            // Receive errors are ignored: they only report that an earlier packet was
            // undeliverable.
            let _ = self.socket.try_io(Interest::READABLE, || {
                let count = self.state.recv((&self.socket).into(), buffers, metas)?;
                received = Some(count);
                // `WouldBlock` makes the runtime wait until more packets are reported.
                if count < capacity { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
            });
            if let Some(count) = received {
                self.sort_out_wrapped(buffers, &mut metas[..count]);
                return Poll::Ready(Ok(count));
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments().min(TRANSMIT_PACKETS_MAX)
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }
}

type WritableFuture = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

/// Waits until the socket can send again, for one connection.
struct WritableWaiter {
    socket: Arc<Datagrams>,
    writable: Option<WritableFuture>,
}

impl UdpPoller for WritableWaiter {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, writable } = &mut *self;
        // quinn asks before each packet, and usually the socket has room.
        if writable.is_none() && !socket.is_full.load(Ordering::Relaxed) {
            return Poll::Ready(Ok(()));
        }
        let future = writable.get_or_insert_with(|| {
            let socket = Arc::clone(socket);
            Box::pin(async move { socket.socket.writable().await })
        });
        let result = ready!(future.as_mut().poll(cx));
        *writable = None;
        socket.is_full.store(false, Ordering::Relaxed);
        Poll::Ready(result)
    }
}

impl fmt::Debug for WritableWaiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WritableWaiter")
            .field("is_waiting", &self.writable.is_some())
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quinn::udp::EcnCodepoint;
    use std::future::poll_fn;
    use std::net::Ipv4Addr;
    use std::time::Duration;
    use tokio::time::timeout;

    const PATIENCE: Duration = Duration::from_secs(20);

    /// The number of packets that one receive call returns, with buffers for `capacity` packets.
    async fn received(socket: &dyn AsyncUdpSocket, capacity: usize) -> usize {
        let mut bytes = vec![[0; 64]; capacity];
        let mut metas = vec![RecvMeta::default(); capacity];
        let receive = poll_fn(|cx| {
            let mut buffers: Vec<_> = bytes.iter_mut().map(|one| IoSliceMut::new(one)).collect();
            socket.poll_recv(cx, &mut buffers, &mut metas)
        });
        timeout(PATIENCE, receive).await.expect("packets are reported").unwrap()
    }

    #[tokio::test]
    async fn all_packets_are_received() {
        let [ours, theirs] = [0, 1].map(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        let at = ours.local_addr().unwrap();
        ours.set_nonblocking(true).unwrap();
        let socket = LaneRuntime(AddressBook::default()).wrap_udp_socket(ours).unwrap();
        for _ in 0..3 {
            // More packets than one call can return, followed by one that arrives alone.
            for packet in 0..7_u8 {
                theirs.send_to(&[packet; 9], at).unwrap();
            }
            let mut found = 0;
            while found < 7 {
                found += received(&*socket, 4).await;
            }
            theirs.send_to(b"alone", at).unwrap();
            assert_eq!((found, received(&*socket, 4).await), (7, 1));
        }
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs segmentation offload")]
    async fn packets_arrive_in_order_even_if_none_follow_a_burst_on_linux() {
        let [ours, theirs] = [0, 1].map(|_| UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap());
        theirs.set_nonblocking(true).unwrap();
        let theirs = tokio::net::UdpSocket::from_std(theirs).unwrap();
        let socket = Datagrams::new(ours, AddressBook::default()).unwrap();
        socket.socket.writable().await.unwrap();
        let destination = theirs.local_addr().unwrap();
        let mut packets = Vec::new();
        let full = TRANSMIT_PACKETS_MAX;
        for (number, (count, bytes)) in
            (0..).zip([(full, 90), (1, 95), (full, 90), (1, 9), (full, 90)])
        {
            let contents = &vec![number; count * bytes];
            let segment_size = (count > 1).then_some(bytes);
            let transmit = Transmit {
                destination,
                ecn: Some(EcnCodepoint::Ect0),
                src_ip: None,
                contents,
                segment_size,
            };
            socket.try_send(&transmit).unwrap();
            packets.extend(contents.chunks(bytes).map(<[u8]>::to_vec));
        }
        for packet in packets {
            let mut buffer = [0; 100];
            let bytes = timeout(PATIENCE, theirs.recv(&mut buffer)).await.expect("it is sent");
            assert_eq!(buffer[..bytes.unwrap()], packet);
        }
    }

    #[tokio::test]
    async fn a_full_socket_is_waited_for_once() {
        let ours = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        ours.set_nonblocking(true).unwrap();
        let socket = Datagrams::new(ours, AddressBook::default()).unwrap();
        socket.is_full.store(true, Ordering::Relaxed);
        let mut pollers = [0, 1].map(|_| Arc::clone(&socket).create_io_poller());
        for poller in &mut pollers {
            let writable = poll_fn(|cx| poller.as_mut().poll_writable(cx));
            timeout(PATIENCE, writable).await.expect("the socket is writable").unwrap();
            assert!(!socket.is_full.load(Ordering::Relaxed));
        }
    }
}
