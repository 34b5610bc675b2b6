//! The throughput between two processes on this machine: over one stream of bare quinn, over TLS on
//! TCP, and over plain TCP. `benches/compare/links.py` compares forwarded values with these numbers.
//!
//! The receiver is a second process of this program. Each process has a single-threaded runtime, as
//! a node has for its links. The socket buffers are those of a node; all other settings of quinn
//! are defaults. The data consists of records of 1 KiB, written many at a time and discarded by the
//! receiver. `--json` prints JSON, and `--only NAME,...` selects transports.

use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{ClientConfig, Endpoint, EndpointConfig, ServerConfig, TokioRuntime};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use ringcached_credentials::crypto_provider;
use rustix::time::{ClockId, clock_gettime};
use socket2::{Domain, Socket, Type};
use std::error::Error;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName};
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{self, RootCertStore};
use tokio_rustls::{TlsAcceptor, TlsConnector};

type Failed = Box<dyn Error>;

const RECORD_BYTES: usize = 1 << 10;
const WRITE_BYTES: usize = 256 << 10;
const READ_BYTES: usize = 64 << 10;
const SOCKET_BYTES: usize = 4 << 20;
const NAME: &str = "receiver";
const RECEIVE: &str = "--receive";

#[derive(Clone, Copy, PartialEq)]
enum Transport {
    Quic,
    Tls,
    Tcp,
}

impl Transport {
    const ALL: [Self; 3] = [Self::Quic, Self::Tls, Self::Tcp];

    fn name(self) -> &'static str {
        match self {
            Self::Quic => "quic",
            Self::Tls => "tls",
            Self::Tcp => "tcp",
        }
    }

    fn description(self) -> &'static str {
        match self {
            Self::Quic => "a bare QUIC stream",
            Self::Tls => "TLS over TCP",
            Self::Tcp => "TCP",
        }
    }

    fn named(name: &str) -> Result<Self, Failed> {
        let transport = Self::ALL.into_iter().find(|transport| transport.name() == name);
        transport
            .ok_or_else(|| format!("unknown transport {name}; choose from quic, tls, tcp").into())
    }
}

/// The cost of moving some bytes.
struct Measurement {
    bytes: u64,
    took: Duration,
    /// CPU time of each of the two processes.
    sender: Duration,
    receiver: Duration,
}

impl Measurement {
    fn bytes_per_s(&self) -> f64 {
        self.bytes as f64 / self.took.as_secs_f64()
    }

    fn cpu_us_per_gib(&self, cpu: Duration) -> f64 {
        cpu.as_secs_f64() * 1e6 * f64::from(1 << 30) / self.bytes as f64
    }

    fn json(&self) -> serde_json::Value {
        serde_json::json!({
            "bytes": self.bytes,
            "seconds": self.took.as_secs_f64(),
            "bytes_per_s": self.bytes_per_s(),
            "sender_cpu_us_per_gib": self.cpu_us_per_gib(self.sender),
            "receiver_cpu_us_per_gib": self.cpu_us_per_gib(self.receiver),
        })
    }
}

/// Number of bytes to measure. A tenth as many are sent before as a warm-up.
fn bytes_to_send(args: &[String]) -> u64 {
    // `cargo test --benches` passes no `--bench`, and `cargo bench -- --test` passes both flags.
    let is_bench =
        args.iter().any(|arg| arg == "--bench") && !args.iter().any(|arg| arg == "--test");
    if is_bench { 1 << 30 } else { 4 << 20 }
}

fn main() -> Result<(), Failed> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let after = |name: &str| args.iter().skip_while(|arg| *arg != name).nth(1);
    if let Some(transport) = after(RECEIVE) {
        return runtime()?.block_on(receive(Transport::named(transport)?));
    }
    let transports = match after("--only") {
        Some(names) => names.split(',').map(Transport::named).collect::<Result<_, _>>()?,
        None => Transport::ALL.to_vec(),
    };
    let mut all = serde_json::Map::new();
    let is_json = args.iter().any(|arg| arg == "--json");
    for transport in transports {
        let measurement = measure(transport, bytes_to_send(&args))?;
        all.insert(transport.name().to_owned(), measurement.json());
        let rate = measurement.bytes_per_s();
        let sender = measurement.cpu_us_per_gib(measurement.sender);
        let receiver = measurement.cpu_us_per_gib(measurement.receiver);
        if !is_json {
            println!(
                "{:18} {:8.0} MB/s; us of CPU per GiB: {:.0}, {sender:.0} of the sender and \
                 {receiver:.0} of the receiver",
                transport.description(),
                rate / 1e6,
                sender + receiver,
            );
        }
    }
    if is_json {
        println!("{}", serde_json::Value::from(all));
    }
    Ok(())
}

fn runtime() -> Result<tokio::runtime::Runtime, Failed> {
    Ok(tokio::runtime::Builder::new_current_thread().enable_all().build()?)
}

fn measure(transport: Transport, bytes: u64) -> Result<Measurement, Failed> {
    let receiver = Receiver::start(transport)?;
    let trusted = CertificateDer::from(receiver.certificate.clone());
    runtime()?.block_on(async {
        match transport {
            Transport::Quic => {
                let endpoint = endpoint(None)?;
                let connecting = endpoint.connect_with(quic_client(trusted)?, receiver.at, NAME)?;
                let (send, recv) = connecting.await?.open_bi().await?;
                send_all(tokio::io::join(recv, send), bytes).await
            }
            Transport::Tls => {
                let connector = TlsConnector::from(Arc::new(client(trusted)?));
                let stream = TcpStream::connect(receiver.at).await?;
                send_all(connector.connect(ServerName::try_from(NAME)?, stream).await?, bytes).await
            }
            Transport::Tcp => send_all(TcpStream::connect(receiver.at).await?, bytes).await,
        }
    })
}

/// CPU time of this process so far.
fn cpu() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Sends a warm-up and then the measured part. Each part starts with its length, and ends when the
/// receiver reports its CPU time for the part.
async fn send_all(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    bytes: u64,
) -> Result<Measurement, Failed> {
    let record: Vec<u8> = (0..RECORD_BYTES).map(|byte| byte as u8).collect();
    let chunk = record.repeat(WRITE_BYTES / RECORD_BYTES);
    let mut measurement = Err("nothing was sent".into());
    for part in [bytes / 10, bytes] {
        let mut left = part;
        let cpu_before = cpu();
        let began = Instant::now();
        stream.write_all(&part.to_le_bytes()).await?;
        while left > 0 {
            let now = left.min(chunk.len() as u64);
            stream.write_all(&chunk[..now as usize]).await?;
            left -= now;
        }
        stream.flush().await?;
        let mut receiver = [0; 8];
        stream.read_exact(&mut receiver).await?;
        let took = began.elapsed();
        let sender = cpu().saturating_sub(cpu_before);
        let receiver = Duration::from_nanos(u64::from_le_bytes(receiver));
        measurement = Ok(Measurement { bytes: part, took, sender, receiver });
    }
    measurement
}

/// Receives and discards all parts, and reports the CPU time for each.
async fn receive_all(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> Result<(), Failed> {
    let mut buffer = vec![0; READ_BYTES];
    loop {
        let mut bytes = [0; 8];
        if stream.read_exact(&mut bytes).await.is_err() {
            // The sender is done.
            return Ok(());
        }
        let mut left = u64::from_le_bytes(bytes);
        let before = cpu();
        while left > 0 {
            let limit = left.min(READ_BYTES as u64) as usize;
            match stream.read(&mut buffer[..limit]).await? {
                0 => return Err("the sender is gone".into()),
                received => left -= received as u64,
            }
        }
        let took_ns = cpu().saturating_sub(before).as_nanos() as u64;
        stream.write_all(&took_ns.to_le_bytes()).await?;
        stream.flush().await?;
    }
}

/// The receiver process. Dropping this value stops the process; the process also ends by itself if
/// this one does.
struct Receiver {
    process: Child,
    at: SocketAddr,
    certificate: Vec<u8>,
    _stdin: Option<ChildStdin>,
}

impl Receiver {
    fn start(transport: Transport) -> Result<Self, Failed> {
        let mut process = Command::new(std::env::current_exe()?)
            .args([RECEIVE, transport.name()])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let mut line = String::new();
        let out = process.stdout.take().ok_or("the receiver has no stdout")?;
        BufReader::new(out).read_line(&mut line)?;
        let (at, bytes) = line.trim().split_once(' ').ok_or("the receiver did not start")?;
        let certificate: Vec<u8> = serde_json::from_str(bytes)?;
        let stdin = process.stdin.take();
        Ok(Self { process, at: at.parse()?, certificate, _stdin: stdin })
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

async fn receive(transport: Transport) -> Result<(), Failed> {
    std::thread::spawn(|| {
        // Nothing is ever sent on stdin. It closes when the parent process ends.
        let _ = std::io::stdin().read_line(&mut String::new());
        std::process::exit(1);
    });
    let CertifiedKey { cert, signing_key } = generate_simple_self_signed([NAME.to_owned()])?;
    let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
    let certificate = cert.der().clone();
    let server = rustls::ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&TLS13])?
        .with_no_client_auth()
        .with_single_cert(vec![certificate.clone()], key.into())?;
    let ready = |at: SocketAddr| -> Result<(), Failed> {
        let bytes = serde_json::to_string(certificate.as_ref())?;
        Ok(writeln!(std::io::stdout(), "{at} {bytes}")?)
    };
    if transport == Transport::Quic {
        let server = ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(server)?));
        let endpoint = endpoint(Some(server))?;
        ready(endpoint.local_addr()?)?;
        let connection = endpoint.accept().await.ok_or("no connection arrived")?.await?;
        let (send, recv) = connection.accept_bi().await?;
        return receive_all(tokio::io::join(recv, send)).await;
    }
    let listener = TcpListener::bind("127.0.0.1:0")?;
    listener.set_nonblocking(true)?;
    ready(listener.local_addr()?)?;
    let (stream, _) = tokio::net::TcpListener::from_std(listener)?.accept().await?;
    match transport {
        Transport::Tls => {
            receive_all(TlsAcceptor::from(Arc::new(server)).accept(stream).await?).await
        }
        _ => receive_all(stream).await,
    }
}

fn endpoint(server: Option<ServerConfig>) -> Result<Endpoint, Failed> {
    let socket = Socket::new(Domain::IPV4, Type::DGRAM, None)?;
    socket.set_recv_buffer_size(SOCKET_BYTES)?;
    socket.set_send_buffer_size(SOCKET_BYTES)?;
    socket.bind(&"127.0.0.1:0".parse::<SocketAddr>()?.into())?;
    let socket = UdpSocket::from(socket);
    Ok(Endpoint::new(EndpointConfig::default(), server, socket, Arc::new(TokioRuntime))?)
}

fn client(trusted: CertificateDer<'_>) -> Result<rustls::ClientConfig, Failed> {
    let mut roots = RootCertStore::empty();
    roots.add(trusted.into_owned())?;
    let client = rustls::ClientConfig::builder_with_provider(crypto_provider());
    Ok(client
        .with_protocol_versions(&[&TLS13])?
        .with_root_certificates(roots)
        .with_no_client_auth())
}

fn quic_client(trusted: CertificateDer<'_>) -> Result<ClientConfig, Failed> {
    Ok(ClientConfig::new(Arc::new(QuicClientConfig::try_from(client(trusted)?)?)))
}
