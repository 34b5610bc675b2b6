//! Moves the frames of one link between its socket and the [`Dispatch`](super::dispatch::Dispatch).

use super::ClusterClient;
use super::peer::{LinkKind, NodeCluster};
use crate::ClientError;
use crate::node::{ByteStream, ServerNode};
use crate::reply::{MetaReply, invalid_reply};
use crate::ring::parse_ring_seed;
use bytes::{Buf, BytesMut};
use ringcached_protocol::mux::{InvalidFrame, MUX_VERSION};
use ringcached_sync::Locked;
use std::future::poll_fn;
use std::io::ErrorKind;
use std::sync::Arc;
use std::task::Poll;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, split};
use tokio::task::yield_now;

/// The buffer space that is reserved for each read from the socket.
const READ_BUFFER_BYTES: usize = 16 << 10;

/// The input buffer grows by at most this much at a time while a large value arrives.
const BUFFER_GROWTH_BYTES_MAX: usize = 2 << 20;

/// The replies of the handshake are a few short lines.
const HANDSHAKE_BYTES_MAX: usize = 4096;

/// A connection that has switched to the multiplexed protocol.
pub(super) struct OpenLink {
    stream: Box<dyn ByteStream>,
    input: BytesMut,
}

impl OpenLink {
    /// Connects, logs in, and asks which cluster the node belongs to, which it may not reveal to this user. The caller
    /// must apply a timeout.
    pub(super) async fn open(
        server: &ServerNode,
    ) -> Result<(Self, Option<NodeCluster>), ClientError> {
        let mut link = Self { stream: server.open_stream().await?, input: BytesMut::new() };
        let lines = format!("stats ring seed\r\nmultiplex {MUX_VERSION}\r\n");
        link.stream.write_all(lines.as_bytes()).await.map_err(ClientError::disconnected)?;
        link.stream.flush().await.map_err(ClientError::disconnected)?;
        let answer = link.next_reply().await?.into_statistics()?;
        link.next_reply().await?.into_result()?;
        let cluster = parse_ring_seed(&answer).map_or(NodeCluster::Standalone, NodeCluster::Seed);
        Ok((link, (!answer.is_empty()).then_some(cluster)))
    }

    async fn next_reply(&mut self) -> Result<MetaReply, ClientError> {
        loop {
            if let Some(reply) = MetaReply::parse_next(&mut self.input)? {
                return Ok(reply);
            }
            if self.input.len() > HANDSHAKE_BYTES_MAX {
                return Err(invalid_reply(&self.input[..100]));
            }
            match self.stream.read_buf(&mut self.input).await.map_err(ClientError::disconnected)? {
                0 if self.input.is_empty() => return Err(eof_error()),
                0 => return Err(invalid_reply(&self.input)),
                _ => {}
            }
        }
    }

    /// Carries the requests of a peer's link until the connection fails, and returns why.
    pub(super) async fn run(
        self,
        client: &ClusterClient,
        peer: usize,
        kind: LinkKind,
    ) -> ClientError {
        let link = LinkDriver { client, peer, kind };
        let (reader, writer) = split(self.stream);
        tokio::select! {
            biased;
            why = link.receive(reader, self.input) => why,
            why = link.send(writer) => why,
        }
    }
}

struct LinkDriver<'a> {
    client: &'a ClusterClient,
    peer: usize,
    kind: LinkKind,
}

impl LinkDriver<'_> {
    async fn send(&self, mut stream: impl AsyncWrite + Unpin) -> ClientError {
        let Self { client, peer, kind } = *self;
        let mut out = Vec::new();
        let mut reported = Arc::default();
        loop {
            let (pings, long_value) = {
                let mut dispatch = client.dispatch();
                let pings = dispatch.peer_mut(peer).link(kind).is_ping_due();
                (pings, dispatch.encode_output(peer, kind, client.now(), &mut out))
            };
            if out.is_empty() {
                self.wait_for_output().await;
                continue;
            }
            if pings && long_value.is_none() {
                let report = Arc::clone(&client.0.report.locked());
                if !Arc::ptr_eq(&report, &reported) {
                    out.extend_from_slice(&report);
                    reported = report;
                }
            }
            let sent = async {
                match long_value {
                    Some(value) => stream.write_all_buf(&mut Buf::chain(&out[..], value)).await?,
                    None => stream.write_all(&out).await?,
                }
                // The TLS layer buffers output until it is flushed.
                stream.flush().await
            };
            if let Err(why) = sent.await {
                return ClientError::disconnected(why);
            }
            out.clear();
        }
    }

    /// Waits for something to send, and then yields so that the other tasks of this thread can add requests to the same
    /// packet. A packet costs a node several times as much as a request. No timer is involved, so an idle thread
    /// continues at once.
    async fn wait_for_output(&self) {
        poll_fn(|context| {
            self.client.with_peer(self.peer, |node| {
                let link = node.link(self.kind);
                if link.is_ping_due() || link.has_unsent() && link.has_received_hello() {
                    return Poll::Ready(());
                }
                link.set_writer_waker(context.waker());
                Poll::Pending
            })
        })
        .await;
        // Before tokio resumes this task, it runs the other tasks that are ready or whose sockets have input.
        yield_now().await;
    }

    async fn receive(
        &self,
        mut stream: impl AsyncRead + Unpin,
        mut input: BytesMut,
    ) -> ClientError {
        loop {
            let Ok(missing_bytes) = self.dispatch_frames(&mut input) else {
                return invalid_reply(&input[..input.len().min(100)]);
            };
            // Only reserve when space is short. Otherwise every read would reallocate a buffer that is shared with a
            // large value.
            if input.capacity() - input.len()
                < missing_bytes.clamp(READ_BUFFER_BYTES / 4, BUFFER_GROWTH_BYTES_MAX)
            {
                input.reserve(missing_bytes.min(BUFFER_GROWTH_BYTES_MAX) + READ_BUFFER_BYTES);
            }
            match stream.read_buf(&mut input).await {
                Ok(0) => return eof_error(),
                Ok(_) => {}
                Err(why) => return ClientError::disconnected(why),
            }
        }
    }

    /// Dispatches the complete frames in the input. Returns how many more bytes the next frame needs, if that is known.
    fn dispatch_frames(&self, input: &mut BytesMut) -> Result<usize, InvalidFrame> {
        let Self { client, peer, kind } = *self;
        if input.is_empty() {
            return Ok(0);
        }
        let taken = client.dispatch().handle_input(peer, kind, input, client.now())?;
        if taken.has_view_changed {
            client.0.view_changed.notify_one();
            client.0.peers_changed.notify_one();
            if client.dispatch().peers().awaits_lookup() {
                client.0.lookup_needed.notify_one();
            }
        }
        Ok(taken.missing_bytes)
    }
}

fn eof_error() -> ClientError {
    ClientError::disconnected(ErrorKind::UnexpectedEof.into())
}
