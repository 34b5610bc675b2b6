//! Opens, authenticates and shares the text protocol connections to one node.

use super::ClientError;
use super::connection::PipelinedConnection;
use super::dial;
use super::reply::{MetaReply, ReplyStatus, invalid_reply};
use bytes::BytesMut;
use ringcached_protocol::memcache::text::operator_login;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls::pki_types::ServerName;

/// After a failed connection attempt, requests fail with the same error for this long instead of reconnecting.
const RECONNECT_DELAY: Duration = Duration::from_millis(100);

/// The reply to a login is one short line.
const LOGIN_REPLY_BYTES_MAX: u64 = 256;

/// A node and the connections that all requests to it share.
#[derive(Debug)]
pub(super) struct ServerNode {
    pub(super) address: String,
    /// The name in the node's certificate.
    tls_name: String,
    options: Arc<ClientOptions>,
    /// The connections for requests, plus a last one that is reserved for retries. Replies come in order, so a retry
    /// would otherwise be stuck behind the request that it repeats.
    connections: Box<[SharedConnection]>,
    /// A counter that spreads requests over the connections in round-robin order.
    next_connection: AtomicUsize,
}

/// Why a request got no reply.
#[derive(Clone, Debug)]
pub(super) struct RequestFailure {
    pub(super) cause: ClientError,
    /// Whether the node may have got the request, and executed it.
    pub(super) was_sent: bool,
}

/// A connection that is opened when it is needed.
#[derive(Debug, Default)]
struct SharedConnection {
    connection: RwLock<Option<Arc<PipelinedConnection>>>,
    /// Held by the task that is opening the connection. It stores the time and the error of the last failed attempt.
    connect_lock: Mutex<Option<(Instant, ClientError)>>,
}

impl ServerNode {
    /// A node at `host:port`. Its certificate is for the host, unless another name is given.
    pub(super) fn new(
        address: String,
        tls_name: Option<&str>,
        options: &Arc<ClientOptions>,
    ) -> Arc<Self> {
        Arc::new(Self {
            tls_name: tls_name.unwrap_or(host_of(&address)).to_owned(),
            address,
            options: Arc::clone(options),
            connections: (0..=options.connections).map(|_| SharedConnection::default()).collect(),
            next_connection: AtomicUsize::new(0),
        })
    }

    /// Sends some requests on one of the connections.
    pub(super) async fn request(
        self: &Arc<Self>,
        count: u32,
        is_repeated: bool,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<Vec<MetaReply>, RequestFailure> {
        let number = match self.options.connections {
            count if is_repeated => count,
            1 => 0,
            count => self.next_connection.fetch_add(1, Ordering::Relaxed) % count,
        };
        let connection = match self.connections[number].open_connection() {
            Some(open) => open,
            None => self
                .open(number)
                .await
                .map_err(|why| RequestFailure { cause: why, was_sent: false })?,
        };
        let replies = connection.request(count, write).await;
        replies.map_err(|why| RequestFailure { cause: why, was_sent: true })
    }

    /// Sends a line that gets one reply, and waits no longer than the timeout.
    pub(super) async fn command(self: &Arc<Self>, line: &str) -> Result<MetaReply, ClientError> {
        let write = |out: &mut Vec<u8>| out.extend([line.as_bytes(), b"\r\n"].concat());
        let replies = timeout(self.options.timeout, self.request(1, false, write)).await;
        let replies = replies.map_err(|_| ClientError::TimedOut)?;
        Ok(replies.map_err(|failure| failure.cause)?.pop().unwrap_or_default())
    }

    /// Opens a connection that is not shared, and logs in. The caller must apply a timeout.
    pub(super) async fn open_stream(&self) -> Result<Box<dyn ByteStream>, ClientError> {
        self.options.open_stream(&self.address, &self.tls_name).await
    }

    /// Opens a connection in a separate task, so that connecting continues if the request is cancelled.
    async fn open(
        self: &Arc<Self>,
        number: usize,
    ) -> Result<Arc<PipelinedConnection>, ClientError> {
        let node = Arc::clone(self);
        let opened = tokio::spawn(async move {
            let shared = &node.connections[number];
            let mut failure = shared.connect_lock.lock().await;
            // Another task may have opened the connection in the meantime, or just failed to.
            if let Some(open) = shared.open_connection() {
                return Ok(open);
            }
            if let Some((_, why)) =
                failure.as_ref().filter(|(at, _)| at.elapsed() < RECONNECT_DELAY)
            {
                return Err(why.clone());
            }
            let connected = timeout(node.options.timeout, node.connect()).await;
            match connected.unwrap_or(Err(ClientError::TimedOut)) {
                Ok(connection) => {
                    *failure = None;
                    let open = Arc::new(connection);
                    let mut place =
                        shared.connection.write().unwrap_or_else(PoisonError::into_inner);
                    *place = Some(Arc::clone(&open));
                    Ok(open)
                }
                Err(why) => {
                    *failure = Some((Instant::now(), why.clone()));
                    Err(why)
                }
            }
        });
        opened.await.map_err(|why| ClientError::disconnected(why.into()))?
    }

    async fn connect(&self) -> Result<PipelinedConnection, ClientError> {
        let stream = self.open_stream().await?;
        Ok(PipelinedConnection::start(stream, self.options.timeout))
    }
}

/// The settings that all connections of a client share.
#[derive(Clone, Debug)]
pub(super) struct ClientOptions {
    /// The number of connections to each node.
    pub(super) connections: usize,
    /// The timeout of a request, including all retries.
    pub(super) timeout: Duration,
    pub(super) credentials: Option<ClientCredentials>,
    pub(super) tls: Option<ClientTls>,
    /// The zone whose nodes are preferred for reads.
    pub(super) zone: Option<String>,
}

/// A connection with or without TLS.
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for S {}

impl ClientOptions {
    /// Connects to a server, and logs in. The caller must apply a timeout.
    pub(super) async fn open_stream(
        &self,
        address: &str,
        tls_name: &str,
    ) -> Result<Box<dyn ByteStream>, ClientError> {
        let failed = |why: io::Error| ClientError::Unreachable {
            address: address.to_owned(),
            cause: why.into(),
        };
        let tcp = dial::connect(address);
        let mut stream: Box<dyn ByteStream> = match &self.tls {
            // No server offers TLS on a Unix socket.
            #[cfg(unix)]
            None if address.starts_with('/') => {
                Box::new(tokio::net::UnixStream::connect(address).await.map_err(failed)?)
            }
            None => Box::new(tcp.await.map_err(failed)?),
            Some(tls) => {
                let stream = tls.connect(tls_name, tcp.await.map_err(failed)?).await;
                Box::new(stream.map_err(|why| ClientError::Tls(why.into()))?)
            }
        };
        if let Some(credentials) = &self.credentials {
            credentials.log_in(&mut stream).await?;
        }
        Ok(stream)
    }

    /// Connects to a server whose certificate has this name, within the timeout.
    pub(super) async fn open_with_timeout(
        &self,
        address: &str,
        tls_name: &str,
    ) -> Result<Box<dyn ByteStream>, ClientError> {
        let stream = self.open_stream(address, tls_name);
        timeout(self.timeout, stream).await.map_err(|_| ClientError::TimedOut)?
    }
}

/// What a client logs in with.
#[derive(Clone, Debug)]
pub(super) enum ClientCredentials {
    Password { name: String, password: Redacted },
    Operator(Arc<dyn LoginSigner>),
}

/// Signs the login challenges of nodes with the cluster's secret.
pub trait LoginSigner: std::fmt::Debug + Send + Sync {
    /// The password that answers this challenge.
    fn sign(&self, challenge: &str) -> String;
}

impl ClientCredentials {
    async fn log_in(&self, stream: &mut impl ByteStream) -> Result<(), ClientError> {
        let reply = match self {
            Self::Password { name, password } => send_login(stream, name, &password.0).await?,
            Self::Operator(signer) => {
                let refusal = send_login(stream, operator_login::USER, "").await?.status;
                // A node that sends no challenge may still let a client in without a login.
                let ReplyStatus::Refused(line) = refusal else { return Ok(()) };
                let Some(challenge) = line.strip_prefix(operator_login::CHALLENGE) else {
                    return Ok(());
                };
                send_login(stream, operator_login::USER, &signer.sign(challenge)).await?
            }
        };
        reply.into_result().map(drop)
    }
}

async fn send_login(
    stream: &mut impl ByteStream,
    name: &str,
    password: &str,
) -> Result<MetaReply, ClientError> {
    let credentials = format!("{name} {password}");
    // A node without authentication executes this as a normal `set`. The TTL of -1 makes the item expire at once.
    let login = format!("set auth 0 -1 {}\r\n{credentials}\r\n", credentials.len());
    stream.write_all(login.as_bytes()).await.map_err(ClientError::disconnected)?;
    stream.flush().await.map_err(ClientError::disconnected)?;
    let mut input = BytesMut::new();
    let mut stream = stream.take(LOGIN_REPLY_BYTES_MAX);
    loop {
        if let Some(reply) = MetaReply::parse_next(&mut input)? {
            return Ok(reply);
        }
        match stream.read_buf(&mut input).await.map_err(ClientError::disconnected)? {
            0 if input.is_empty() => {
                return Err(ClientError::disconnected(io::ErrorKind::UnexpectedEof.into()));
            }
            0 => return Err(invalid_reply(&input)),
            _ => {}
        }
    }
}

/// The host of a `host:port`.
#[must_use]
pub fn host_of(address: &str) -> &str {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    host.trim_start_matches('[').trim_end_matches(']')
}

/// A password or secret, which debug output does not show.
#[derive(Clone)]
pub struct Redacted(pub String);

impl std::fmt::Debug for Redacted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("<redacted>")
    }
}

/// Encrypts connections to nodes.
#[derive(Clone)]
pub(super) struct ClientTls(pub(super) TlsConnector);

impl ClientTls {
    async fn connect(&self, name: &str, stream: TcpStream) -> io::Result<TlsStream<TcpStream>> {
        let name = ServerName::try_from(name.to_owned()).map_err(io::Error::other)?;
        self.0.connect(name, stream).await
    }
}

impl std::fmt::Debug for ClientTls {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("ClientTls")
    }
}

impl SharedConnection {
    fn open_connection(&self) -> Option<Arc<PipelinedConnection>> {
        let open = self.connection.read().unwrap_or_else(PoisonError::into_inner);
        open.as_ref().filter(|connection| connection.close_reason().is_none()).cloned()
    }
}
