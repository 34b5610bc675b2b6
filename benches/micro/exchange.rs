//! The floor for a call between two nodes: the CPU cost of a small request and its reply over bare
//! UDP and over one stream of bare quinn, on both ends together.
//!
//! As in `peers.rs`, a message has 100 bytes, and each end has a thread and a runtime of its own in
//! this process. All settings of quinn are defaults.

use quinn::{ClientConfig, Endpoint, ServerConfig};
use rcgen::{CertifiedKey, generate_simple_self_signed};
use rustix::time::{ClockId, clock_gettime};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};
use tokio::net::UdpSocket;
use tokio::runtime::{Builder, Runtime};
use tokio_rustls::rustls::RootCertStore;
use tokio_rustls::rustls::pki_types::PrivatePkcs8KeyDer;

const MESSAGE_BYTES: usize = 100;
const ANY_PORT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 0);
const NAME: &str = "server";
const ROUNDS: usize = 5;

fn main() {
    let is_bench = std::env::args().any(|arg| arg == "--bench");
    let time = Duration::from_millis(if is_bench { 500 } else { 10 });
    // Ten messages still fit into one packet.
    for messages in [1, 10] {
        let bytes = messages * MESSAGE_BYTES;
        let rounds = [(); ROUNDS].map(|()| (udp_us(bytes, time), quic_us(bytes, time)));
        println!(
            "{messages:2} per packet, us of CPU per request: UDP {}, QUIC {}; ratio {}",
            spread(rounds.map(|(udp, _)| udp / messages as f64)),
            spread(rounds.map(|(_, quic)| quic / messages as f64)),
            spread(rounds.map(|(udp, quic)| quic / udp)),
        );
    }
}

fn udp_us(bytes: usize, time: Duration) -> f64 {
    let remote = runtime();
    let server = remote.block_on(UdpSocket::bind(ANY_PORT)).unwrap();
    let address = server.local_addr().unwrap();
    let echo = async move {
        let mut buffer = vec![0; bytes];
        // An empty datagram ends the server.
        while let (1.., from) = server.recv_from(&mut buffer).await.unwrap() {
            server.send_to(&buffer, from).await.unwrap();
        }
    };
    run_both(remote, echo, async move {
        let client = UdpSocket::bind(ANY_PORT).await.unwrap();
        let mut buffer = vec![7; bytes];
        let mut meter = Meter::start(time);
        while meter.wants_another() {
            client.send_to(&buffer, address).await.unwrap();
            client.recv_from(&mut buffer).await.unwrap();
        }
        let each_us = meter.each_us();
        client.send_to(&[], address).await.unwrap();
        each_us
    })
}

fn quic_us(bytes: usize, time: Duration) -> f64 {
    let (server_config, client_config) = quic_configs();
    let remote = runtime();
    let server = remote.block_on(async { Endpoint::server(server_config, ANY_PORT) }).unwrap();
    let address = server.local_addr().unwrap();
    let echo = async move {
        let connection = server.accept().await.unwrap().await.unwrap();
        let (mut send, mut recv) = connection.accept_bi().await.unwrap();
        let mut buffer = vec![0; bytes];
        while recv.read_exact(&mut buffer).await.is_ok() {
            send.write_all(&buffer).await.unwrap();
        }
    };
    run_both(remote, echo, async move {
        let client = Endpoint::client(ANY_PORT).unwrap();
        let connection = client.connect_with(client_config, address, NAME).unwrap().await.unwrap();
        let (mut send, mut recv) = connection.open_bi().await.unwrap();
        let mut buffer = vec![7; bytes];
        let mut meter = Meter::start(time);
        while meter.wants_another() {
            send.write_all(&buffer).await.unwrap();
            recv.read_exact(&mut buffer).await.unwrap();
        }
        let each_us = meter.each_us();
        connection.close(0_u32.into(), b"");
        client.wait_idle().await;
        each_us
    })
}

fn quic_configs() -> (ServerConfig, ClientConfig) {
    let CertifiedKey { cert, signing_key } =
        generate_simple_self_signed([NAME.to_owned()]).unwrap();
    let key = PrivatePkcs8KeyDer::from(signing_key.serialize_der());
    let mut roots = RootCertStore::empty();
    roots.add(cert.der().clone()).unwrap();
    (
        ServerConfig::with_single_cert(vec![cert.der().clone()], key.into()).unwrap(),
        ClientConfig::with_root_certificates(Arc::new(roots)).unwrap(),
    )
}

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().unwrap()
}

/// Both ends run as tasks, because waking the future of `block_on` can cost a system call.
fn run_both(
    remote: Runtime,
    server: impl Future<Output = ()> + Send + 'static,
    client: impl Future<Output = f64> + Send + 'static,
) -> f64 {
    let serving = thread::spawn(move || remote.block_on(remote.spawn(server)).unwrap());
    let local = runtime();
    let result = local.block_on(local.spawn(client)).unwrap();
    serving.join().unwrap();
    result
}

/// Counts exchanges for a while, and the CPU time that they take.
struct Meter {
    until: Instant,
    cpu_before_us: f64,
    exchanges: u32,
}

impl Meter {
    fn start(time: Duration) -> Self {
        Self { until: Instant::now() + time, cpu_before_us: cpu_us(), exchanges: 0 }
    }

    fn wants_another(&mut self) -> bool {
        let wanted = self.exchanges == 0 || Instant::now() < self.until;
        self.exchanges += u32::from(wanted);
        wanted
    }

    fn each_us(&self) -> f64 {
        (cpu_us() - self.cpu_before_us) / f64::from(self.exchanges)
    }
}

fn cpu_us() -> f64 {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    time.tv_sec as f64 * 1e6 + time.tv_nsec as f64 / 1e3
}

fn spread(mut values: [f64; ROUNDS]) -> String {
    values.sort_by(f64::total_cmp);
    format!("{:.2} ({:.2} to {:.2})", values[ROUNDS / 2], values[0], values[ROUNDS - 1])
}
