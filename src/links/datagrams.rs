//! The UDP socket of a lane.
//!
//! A system call costs more than processing a small packet, so calls are batched. After a read that doesn't fill its
//! buffers, the socket isn't read again until the runtime reports another packet. Consecutive packets for one peer are
//! sent in one call, and so are single packets for several peers ([`Fanout`]). Packets for a peer that can't be reached
//! directly take [`Detours`].

use crate::addresses::{AddressBook, canonical};
use crate::detours::{Detours, is_wrapped};
use crate::fanout::{DEFAULT_ECN, Fanout};
use bytes::BytesMut;
use quinn::udp::{self, BATCH_SIZE, RecvMeta, UdpSocketState};
use quinn_proto::{EcnCodepoint, Transmit};
use ring::rand::{SystemRandom, generate};
use std::array;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd;
use std::task::{Context, Poll, ready};
use std::time::Instant;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

/// The maximum bytes that Linux sends in one call. It may also coalesce this many on receipt.
const SYSCALL_BYTES_MAX: usize = 65_507;

/// The maximum number of datagrams that one system call receives.
const RECEIVE_BATCH_MAX: usize = if BATCH_SIZE < 16 { BATCH_SIZE } else { 16 };
/// The size of the buffer for each received datagram.
const RECEIVE_BUFFER_BYTES: usize = 64 << 10;

#[derive(Debug)]
pub(crate) struct LaneSocket {
    socket: OffloadSocket,
    detours: Detours,
    receive_buffer: Box<[u8]>,
    fanout: Fanout,
    /// A transmit that couldn't join the fanout, and is sent after the fanout's packets. It only stays here while the
    /// socket is full. Its contents are in `transmit_buffer`.
    pending_transmit: Option<Transmit>,
    transmit_buffer: Vec<u8>,
    /// Reports when a full socket becomes writable. It is only registered then, because otherwise every sent packet
    /// would wake the thread.
    writable: Option<AsyncFd<UdpSocket>>,
}

/// A socket with the offloads that the kernel offers.
#[derive(Debug)]
struct OffloadSocket {
    socket: AsyncFd<UdpSocket>,
    state: UdpSocketState,
    is_ipv6: bool,
}

/// A packet for QUIC.
pub(crate) struct ReceivedPacket<'a> {
    pub(crate) from: SocketAddr,
    pub(crate) local_ip: Option<IpAddr>,
    pub(crate) ecn: Option<EcnCodepoint>,
    pub(crate) bytes: BytesMut,
    /// The buffer for a stateless response, which belongs to no connection.
    pub(crate) response: &'a mut Vec<u8>,
}

impl LaneSocket {
    pub(crate) fn new(socket: UdpSocket, book: AddressBook) -> io::Result<Self> {
        let token =
            generate(&SystemRandom::new()).map_err(|why| io::Error::other(why.to_string()))?;
        let is_ipv6 = socket.local_addr()?.is_ipv6();
        let state = UdpSocketState::new((&socket).into())?;
        Ok(Self {
            fanout: Fanout::new(&socket)?,
            socket: OffloadSocket {
                socket: register_with_runtime(socket, Interest::READABLE)?,
                state,
                is_ipv6,
            },
            detours: Detours::new(book, u64::from_le_bytes(token.expose())),
            receive_buffer: vec![0; RECEIVE_BATCH_MAX * RECEIVE_BUFFER_BYTES].into(),
            pending_transmit: None,
            transmit_buffer: Vec::new(),
            writable: None,
        })
    }

    pub(crate) fn may_fragment(&self) -> bool {
        self.socket.state.may_fragment()
    }

    /// Converts an address to this socket's address family. `None` for an IPv6 address on an IPv4 socket.
    pub(crate) fn to_socket_family(&self, address: SocketAddr) -> Option<SocketAddr> {
        (address.is_ipv4() || self.socket.is_ipv6).then(|| self.socket.to_socket_family(address))
    }

    /// How many packets of this size can be sent in one call.
    #[inline]
    pub(crate) fn packets_per_call(&self, packet_bytes: u16) -> usize {
        self.socket.state.max_gso_segments().min(SYSCALL_BYTES_MAX / usize::from(packet_bytes))
    }

    /// Reads once from the socket, and calls `handle` for each packet. Returns true if more packets may be waiting.
    /// Otherwise the task is woken when the next one arrives.
    pub(crate) fn receive(
        &mut self,
        context: &mut Context<'_>,
        mut handle: impl FnMut(ReceivedPacket<'_>) -> Option<Transmit>,
    ) -> bool {
        let Self { socket, detours, receive_buffer, .. } = self;
        if !matches!(socket.socket.poll_read_ready(context), Poll::Ready(Ok(_))) {
            return false;
        }
        let mut metas = [RecvMeta::default(); RECEIVE_BATCH_MAX];
        let count = socket.receive(receive_buffer, &mut metas);
        let mut pass_on = |from, local_ip, ecn: Option<udp::EcnCodepoint>, bytes| {
            let ecn = ecn.and_then(|ecn| EcnCodepoint::from_bits(ecn as u8));
            socket.respond(|response| {
                handle(ReceivedPacket { from, local_ip, ecn, bytes, response })
            });
        };
        for (buffer, meta) in receive_buffer.chunks(RECEIVE_BUFFER_BYTES).zip(&metas[..count]) {
            let from = canonical(meta.addr);
            let mut packets = BytesMut::from(&buffer[..meta.len]);
            let mut has_direct = false;
            while !packets.is_empty() {
                // The kernel may have coalesced several datagrams (GRO), including wrapped ones.
                let is_last = meta.stride == 0 || packets.len() <= meta.stride;
                let packet = if is_last {
                    std::mem::take(&mut packets)
                } else {
                    packets.split_to(meta.stride)
                };
                if is_wrapped(&packet) {
                    detours.handle_datagram(from, &packet, Instant::now());
                } else {
                    has_direct = true;
                    pass_on(meta.addr, meta.dst_ip, meta.ecn, packet);
                }
            }
            if has_direct {
                detours.record_received(from);
            }
        }
        while let Some((from, packet)) = detours.take_unwrapped() {
            pass_on(socket.to_socket_family(from), None, Some(DEFAULT_ECN), packet[..].into());
        }
        socket.send_wrapped(detours);
        matches!(socket.socket.poll_read_ready(context), Poll::Ready(Ok(_)))
    }

    /// Sends the stateless response that `write` puts into a buffer, if there is one and the socket has room for it.
    pub(crate) fn respond(&self, write: impl FnOnce(&mut Vec<u8>) -> Option<Transmit>) {
        self.socket.respond(write);
    }

    /// Whether the socket is full, so that no more packets are accepted until it becomes writable.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.pending_transmit.is_some()
    }

    #[inline]
    pub(crate) fn poll_writable(&mut self, context: &mut Context<'_>) -> Poll<()> {
        if self.is_full() { self.poll_flush(context) } else { Poll::Ready(()) }
    }

    /// Sends the packets that `write` puts into a buffer, and returns their total size. The socket has to be
    /// [writable](Self::poll_writable). A single packet is held back until the next [flush](Self::poll_flush).
    #[inline]
    pub(crate) fn send(
        &mut self,
        context: &mut Context<'_>,
        write: impl FnOnce(&mut Vec<u8>) -> Option<Transmit>,
    ) -> usize {
        self.transmit_buffer.clear();
        let Some(transmit) = write(&mut self.transmit_buffer) else { return 0 };
        let run = to_udp_transmit(&transmit, &self.transmit_buffer);
        let bytes = transmit.size;
        let packets = run.contents.chunks(run.segment_size.unwrap_or(usize::MAX));
        let is_diverted =
            self.detours.divert_if_relayed(canonical(run.destination), packets, Instant::now);
        self.socket.send_wrapped(&mut self.detours);
        if !is_diverted && !self.fanout.try_add(&run) {
            self.pending_transmit = Some(transmit);
            let _ = self.poll_flush(context);
        }
        bytes
    }

    /// Hands all packets to the kernel.
    pub(crate) fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<()> {
        while !self.fanout.is_empty() || self.pending_transmit.is_some() {
            if let Some(writable) = &self.writable {
                _ = ready!(writable.poll_write_ready(context));
                self.writable = None;
            }
            if self.flush().is_err() {
                let copy = self.socket.socket.get_ref().try_clone();
                self.writable =
                    copy.and_then(|copy| register_with_runtime(copy, Interest::WRITABLE)).ok();
                // If no file descriptor is free, the flush is retried after the next packet or timeout.
                if self.writable.is_none() {
                    return Poll::Pending;
                }
            }
        }
        Poll::Ready(())
    }

    /// Sends the waiting packets. Fails only if the socket is full.
    fn flush(&mut self) -> io::Result<()> {
        let OffloadSocket { socket, state, .. } = &self.socket;
        self.fanout.send(socket.as_fd())?;
        if let Some(transmit) = &self.pending_transmit {
            state.send(socket.into(), &to_udp_transmit(transmit, &self.transmit_buffer))?;
        }
        self.pending_transmit = None;
        Ok(())
    }
}

impl OffloadSocket {
    fn to_socket_family(&self, address: SocketAddr) -> SocketAddr {
        match address.ip() {
            IpAddr::V4(ip) if self.is_ipv6 => (ip.to_ipv6_mapped(), address.port()).into(),
            _ => address,
        }
    }

    /// Returns the number of datagrams. Errors are ignored: they only report that an earlier packet was
    /// undeliverable.
    #[inline]
    fn receive(&self, bytes: &mut [u8], metas: &mut [RecvMeta; RECEIVE_BATCH_MAX]) -> usize {
        let mut chunks = bytes.chunks_mut(RECEIVE_BUFFER_BYTES);
        let mut buffers: [_; RECEIVE_BATCH_MAX] =
            array::from_fn(|_| IoSliceMut::new(chunks.next().unwrap_or_default()));
        let mut count = 0;
        let _ = self.socket.try_io(Interest::READABLE, |socket| {
            count = self.state.recv(socket.into(), &mut buffers, metas)?;
            // `WouldBlock` makes the runtime wait until more packets are reported.
            if count < RECEIVE_BATCH_MAX { Err(io::ErrorKind::WouldBlock.into()) } else { Ok(()) }
        });
        count
    }

    #[inline]
    fn send_wrapped(&self, detours: &mut Detours) {
        for (to, contents) in detours.take_outgoing() {
            self.send_or_drop(&udp::Transmit {
                destination: self.to_socket_family(to),
                ecn: Some(DEFAULT_ECN),
                contents: &contents,
                segment_size: None,
                src_ip: None,
            });
        }
    }

    #[inline]
    fn respond(&self, write: impl FnOnce(&mut Vec<u8>) -> Option<Transmit>) {
        let mut response = Vec::new();
        if let Some(transmit) = write(&mut response) {
            self.send_or_drop(&to_udp_transmit(&transmit, &response));
        }
    }

    /// Sends a datagram, or drops it if the socket is full, as a router would.
    fn send_or_drop(&self, transmit: &udp::Transmit<'_>) {
        let _ = self.state.send((&self.socket).into(), transmit);
    }
}

/// Registers a socket with the runtime for these events only.
#[expect(
    deprecated,
    reason = "its successor is unsafe, because of descriptors that close early, and this one is owned"
)]
fn register_with_runtime(socket: UdpSocket, events: Interest) -> io::Result<AsyncFd<UdpSocket>> {
    AsyncFd::with_interest(socket, events)
}

#[inline]
fn to_udp_transmit<'a>(transmit: &Transmit, bytes: &'a [u8]) -> udp::Transmit<'a> {
    udp::Transmit {
        destination: transmit.destination,
        ecn: transmit.ecn.and_then(|ecn| udp::EcnCodepoint::from_bits(ecn as u8)),
        contents: &bytes[..transmit.size],
        segment_size: transmit.segment_size,
        src_ip: transmit.src_ip,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::poll_fn;
    use std::net::Ipv4Addr;
    use std::time::Duration;
    use tokio::time::timeout;

    fn open() -> (LaneSocket, SocketAddr) {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = socket.local_addr().unwrap();
        (LaneSocket::new(socket, AddressBook::default()).unwrap(), address)
    }

    async fn receive(socket: &mut LaneSocket, count: usize) -> Vec<Vec<u8>> {
        let mut packets = Vec::new();
        let all = poll_fn(|context| {
            let mut keep = |packet: ReceivedPacket<'_>| {
                packets.push(packet.bytes.to_vec());
                None
            };
            while socket.receive(context, &mut keep) {}
            if packets.len() < count { Poll::Pending } else { Poll::Ready(()) }
        });
        timeout(Duration::from_secs(20), all).await.expect("all packets are reported");
        packets
    }

    #[tokio::test]
    async fn all_packets_are_received() {
        let (mut ours, at) = open();
        let theirs = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        // More than one call can return, and then one that arrives alone.
        for count in [RECEIVE_BATCH_MAX + 3, 1, RECEIVE_BATCH_MAX, 1] {
            let packets: Vec<_> = (0..count).map(|number| vec![number as u8; 9]).collect();
            for packet in &packets {
                theirs.send_to(packet, at).unwrap();
            }
            assert_eq!(receive(&mut ours, count).await, packets);
        }
    }

    #[tokio::test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs segmentation offload")]
    async fn single_packets_and_runs_arrive_in_order_on_linux() {
        let [(mut ours, _), (mut theirs, destination)] = [open(), open()];
        let longest = ours.packets_per_call(1400);
        let mut packets = Vec::new();
        for (number, (count, bytes)) in
            (0..).zip([(1, 95), (longest, 1400), (1, 9), (2, 90), (1, 5)])
        {
            let contents = vec![number; count * bytes];
            packets.extend(contents.chunks(bytes).map(<[u8]>::to_vec));
            let transmit = Transmit {
                destination,
                ecn: Some(EcnCodepoint::Ect0),
                size: contents.len(),
                segment_size: (count > 1).then_some(bytes),
                src_ip: None,
            };
            poll_fn(|context| ours.poll_writable(context)).await;
            let write = |buffer: &mut Vec<u8>| {
                *buffer = contents;
                Some(transmit)
            };
            ours.send(&mut Context::from_waker(std::task::Waker::noop()), write);
        }
        poll_fn(|context| ours.poll_flush(context)).await;
        assert_eq!(receive(&mut theirs, packets.len()).await, packets);
    }
}
