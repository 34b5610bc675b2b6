//! TLS for clients, with certificates made by the tests.

use crate::echo::Value;
use crate::house::{Client, TestServer, config};
use crate::wait_until;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use ringcached_net::{ClientTimeouts, ClientsConfig, HANDSHAKE_S, Stop};
use ringcached_transport::{ClientCertificates, Tls, TlsFiles, TlsVersion};
use std::fs;
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tokio_rustls::rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, crypto};

/// A key on an elliptic curve that the server does not support.
const P521: &str = "\
-----BEGIN EC PRIVATE KEY-----
MIHcAgEBBEIAeUsqL+yMuotmeK99Teu7Ey8ibt1hFTNdwy7IAa4x8kRRW1/WAY3L
yBnoeyifjsPr4df0VZkiSNxkKZ6Un355Uj+gBwYFK4EEACOhgYkDgYYABAAynk2e
Tv8RUhAOlhCD6KBzM1k7t71BCgRs3Ly+Z7Ago8pmE65HLthvmm3XZol73TLGqaiK
2OucP7eeTULOdziRnwAdnWxLh2Z1fkf0oU7ZFhmJI/GKTXZ4FnaZtoWnIhf6/PmK
fqqUi+oiFjdVrrbMdfbbx+9FP4KKDmbbdhIqsvuJhw==
-----END EC PRIVATE KEY-----
";

/// `openssl req -new -key KEY -out r -subj /CN=localhost; openssl x509 -req -in r -signkey KEY -days 36500`
const VERSION_1: &str = "\
-----BEGIN CERTIFICATE-----
MIIBIzCBywIUafJAomRdtxBot8KsimkvfNCWaLAwCgYIKoZIzj0EAwIwFDESMBAG
A1UEAwwJbG9jYWxob3N0MCAXDTI2MTIxOTAwMDM1OVoYDzIxMjYxMTI1MDAwMzU5
WjAUMRIwEAYDVQQDDAlsb2NhbGhvc3QwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNC
AASonBHaRF4MKrTly8kqURKMtQqUChSg2sgWoUnJ1i4k3w0ksfrheWWcAow2NLcW
LlBOjp5nojRfB+M5SVTQY2/EMAoGCCqGSM49BAMCA0cAMEQCIB8BRgwsdI4SFTV8
YhK759GwNpESQqnnMb0RcgC/N+lNAiA0Nb2QoSrCwGnA9NTw8trcvxlr6fTfsU/M
6KgjwRH3Nw==
-----END CERTIFICATE-----
";

/// The private key of that certificate, which is used for nothing else.
const VERSION_1_KEY: &str = "\
-----BEGIN PRIVATE KEY-----
MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgs2fVqXbFCI8xRKB0
K3srujoFCPsK+Sq+L8p5oMjrw/6hRANCAASonBHaRF4MKrTly8kqURKMtQqUChSg
2sgWoUnJ1i4k3w0ksfrheWWcAow2NLcWLlBOjp5nojRfB+M5SVTQY2/E
-----END PRIVATE KEY-----
";

/// A certificate authority, and a folder with the files of the server.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
    folder: PathBuf,
}

impl Authority {
    fn new(name: &str) -> Self {
        let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("tls-{name}"));
        fs::create_dir_all(&folder).unwrap();
        let mut params = CertificateParams::new(Vec::new()).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let pem = params.self_signed(&key).unwrap().pem();
        fs::write(folder.join("ca.pem"), &pem).unwrap();
        Self { issuer: Issuer::new(params, key), pem, folder }
    }

    /// A certificate for this name and its key, in PEM.
    fn sign(&self, name: &str) -> (String, String) {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
        (params.signed_by(&key, &self.issuer).unwrap().pem(), key.serialize_pem())
    }

    /// Signs a new certificate for the server and writes it to the folder.
    fn renew(&self, name: &str) {
        let (certificate, key) = self.sign(name);
        fs::write(self.folder.join("chain.pem"), certificate).unwrap();
        fs::write(self.folder.join("key.pem"), key).unwrap();
    }

    fn files(&self, clients: ClientCertificates) -> TlsFiles {
        TlsFiles {
            chain: self.folder.join("chain.pem"),
            key: Some(self.folder.join("key.pem")),
            client_ca: Some(self.folder.join("ca.pem")),
            clients,
            oldest: TlsVersion::V1_2,
        }
    }

    fn client_config(&self, own: Option<(String, String)>) -> ClientConfig {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.pem.as_bytes()).unwrap()).unwrap();
        let builder = ClientConfig::builder_with_provider(crypto::ring::default_provider().into())
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(roots);
        match own {
            None => builder.with_no_client_auth(),
            Some((certificate, key)) => {
                let chain = vec![CertificateDer::from_pem_slice(certificate.as_bytes()).unwrap()];
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
                builder.with_client_auth_cert(chain, key).unwrap()
            }
        }
    }
}

type Secured = Client<StreamOwned<ClientConnection, TcpStream>>;

/// Connects and completes the handshake.
fn connect(house: &TestServer, name: &str, config: ClientConfig) -> io::Result<Secured> {
    let server = name.to_owned().try_into().unwrap();
    let mut session = ClientConnection::new(Arc::new(config), server).unwrap();
    let mut stream = house.connect().0.into_inner();
    while session.is_handshaking() {
        session.complete_io(&mut stream)?;
    }
    Ok(Client::new(StreamOwned::new(session, stream)))
}

#[test]
fn tls_serves_as_plain_does() {
    let authority = Authority::new("plain");
    authority.renew("cache.test");
    let tls = Arc::new(Tls::open(authority.files(ClientCertificates::Ignored)).unwrap());
    let house = TestServer::open(&config(), Some(tls), Vec::new());
    let mut client = connect(&house, "cache.test", authority.client_config(None)).unwrap();
    client.ask("echo a\nbody 3\nabc", "a\ngot 3 294\n");
    client.send("echo b\nvalue\n");
    client.expect([b"b\n", &Value::bytes()[..]].concat());
    client.send(format!("body {}\n", 1 << 20));
    client.send(vec![1; 1 << 20]);
    client.expect(format!("got {0} {0}\n", 1 << 20));
}

#[test]
fn orderly_ends_are_said() {
    let authority = Authority::new("ends");
    authority.renew("cache.test");
    let tls = || Arc::new(Tls::open(authority.files(ClientCertificates::Ignored)).unwrap());
    let timeouts = ClientTimeouts { idle_s: 1, ..ClientTimeouts::default() };
    let house = TestServer::open(&ClientsConfig { timeouts, ..config() }, Some(tls()), Vec::new());
    let mut idle = connect(&house, "cache.test", authority.client_config(None)).unwrap();
    idle.ask("echo a\n", "a\n");
    // Without a `close_notify` alert, the client takes the end of the stream for an attack.
    idle.expect_end();
    let mut quits = connect(&house, "cache.test", authority.client_config(None)).unwrap();
    quits.ask("echo a\nquit\n", "a\n");
    quits.expect_end();

    let house = TestServer::open(&config(), Some(tls()), Vec::new());
    let mut waits = connect(&house, "cache.test", authority.client_config(None)).unwrap();
    waits.ask("echo a\n", "a\n");
    house.lobby.stopper.stop(Stop::Graceful);
    waits.expect_end();
    house.wait();
}

#[test]
fn silent_clients_do_not_delay_a_stop() {
    let authority = Authority::new("silent");
    authority.renew("cache.test");
    let tls = Arc::new(Tls::open(authority.files(ClientCertificates::Ignored)).unwrap());
    // Longer than a handshake may take, so that the stop does not wait for its timeout either.
    let grace = Duration::from_secs(3600);
    let house = TestServer::open(&ClientsConfig { grace, ..config() }, Some(tls), Vec::new());
    let mut silent = house.connect();
    wait_until("it is there", || house.figures().current == 1);
    let started = Instant::now();
    house.lobby.stopper.stop(Stop::Graceful);
    silent.expect_end();
    house.wait();
    assert!(started.elapsed() < Duration::from_secs(HANDSHAKE_S) / 2);
}

#[test]
fn silent_client_is_idle_once() {
    let authority = Authority::new("idle");
    authority.renew("cache.test");
    let tls = Arc::new(Tls::open(authority.files(ClientCertificates::Ignored)).unwrap());
    let timeouts = ClientTimeouts { idle_s: 1, ..ClientTimeouts::default() };
    let house = TestServer::open(&ClientsConfig { timeouts, ..config() }, Some(tls), Vec::new());
    house.connect().expect_end();
    wait_until("it has gone", || house.figures().current == 0);
    let figures = house.figures();
    assert_eq!((figures.idle_kicks, figures.handshake_errors), (1, 0));
}

#[test]
fn certificates_change_while_connections_live() {
    let authority = Authority::new("reload");
    authority.renew("old.test");
    let tls = Arc::new(Tls::open(authority.files(ClientCertificates::Ignored)).unwrap());
    let house = TestServer::open(&config(), Some(Arc::clone(&tls)), Vec::new());
    let mut old = connect(&house, "old.test", authority.client_config(None)).unwrap();
    authority.renew("new.test");
    tls.renewal().unwrap()();
    let mut new = connect(&house, "new.test", authority.client_config(None)).unwrap();
    new.ask("echo a\n", "a\n");
    old.ask("echo b\n", "b\n");

    fs::write(authority.folder.join("chain.pem"), "no certificate").unwrap();
    let refused = tls.renewal().map(drop).unwrap_err().to_string();
    assert!(refused.contains("chain.pem: no certificate"), "{refused}");
    let mut still = connect(&house, "new.test", authority.client_config(None)).unwrap();
    still.ask("echo c\n", "c\n");
}

#[test]
fn clients_show_certificates_when_asked() {
    let authority = Authority::new("mutual");
    authority.renew("cache.test");
    let tls = Arc::new(Tls::open(authority.files(ClientCertificates::Required)).unwrap());
    let house = TestServer::open(&config(), Some(tls), Vec::new());
    let own = authority.sign("client.test");
    let mut known = connect(&house, "cache.test", authority.client_config(Some(own))).unwrap();
    known.ask("echo a\n", "a\n");
    // With TLS 1.3, a client learns of a refusal only by its first read.
    if let Ok(unknown) = connect(&house, "cache.test", authority.client_config(None)) {
        let mut stream = unknown.0.into_inner();
        io::Read::read(&mut stream, &mut [0; 1]).unwrap_err();
    }
    wait_until("it is counted", || house.figures().handshake_errors == 1);
}

#[test]
fn each_address_asks_for_its_own() {
    let authority = Authority::new("own");
    authority.renew("cache.test");
    let tls = Tls::open(authority.files(ClientCertificates::Ignored)).unwrap();
    let known = authority.sign("client.test");
    let unknown = Authority::new("other").sign("x.test");
    let comes_in = |tls: &Tls, own: Option<&(String, String)>| {
        let house = TestServer::open(&config(), Some(Arc::new(tls.clone())), Vec::new());
        let config = authority.client_config(own.cloned());
        let Ok(client) = connect(&house, "cache.test", config) else { return false };
        let mut stream = client.0.into_inner();
        stream.write_all(b"echo a\n").is_ok() && io::Read::read(&mut stream, &mut [0; 1]).is_ok()
    };
    let strict = tls.with_client_certificates(ClientCertificates::Required);
    assert!(comes_in(&tls, None) && !comes_in(&strict, None) && comes_in(&strict, Some(&known)));
    // Like memcached: without a configured authority, a client that shows a certificate is refused.
    let files = authority.files(ClientCertificates::Requested);
    let nobodys = Tls::open(TlsFiles { client_ca: None, ..files }).unwrap();
    assert!(comes_in(&nobodys, None) && !comes_in(&nobodys, Some(&known)));
    assert!(!comes_in(&nobodys, Some(&unknown)));
    assert!(!comes_in(
        &nobodys.with_client_certificates(ClientCertificates::Required),
        Some(&known)
    ));
}

#[test]
fn files_that_do_not_go_together_are_named() {
    let authority = Authority::new("wrong");
    authority.renew("cache.test");
    let files = authority.files(ClientCertificates::Ignored);
    let key = files.key.clone().unwrap();
    let refusal = || Tls::open(files.clone()).unwrap_err().to_string();
    fs::write(&key, authority.sign("x.test").1).unwrap();
    let said = refusal();
    assert!(said.starts_with(&format!("{}: the key in ", files.chain.display())), "{said}");
    fs::write(&key, P521).unwrap();
    let said = refusal();
    assert!(said.starts_with(&format!("{}: unsupported private key", key.display())), "{said}");
}

/// `openssl x509 -req` makes certificates of X.509 version 1, which lack the names that current
/// clients check. Many memcached deployments use them.
#[test]
fn old_certificates_are_shown() {
    let folder = Authority::new("old").folder;
    let chain = folder.join("chain.pem");
    let key = Some(folder.join("key.pem"));
    fs::write(&chain, VERSION_1).unwrap();
    fs::write(key.as_ref().unwrap(), VERSION_1_KEY).unwrap();
    let client_ca = None;
    let clients = ClientCertificates::Ignored;
    let oldest = TlsVersion::V1_2;
    let tls = Tls::open(TlsFiles { chain, key, client_ca, clients, oldest }).unwrap();
    let house = TestServer::open(&config(), Some(Arc::new(tls)), Vec::new());
    // This client cannot read the certificate. Its error proves that it was sent.
    let refused = connect(&house, "localhost", Authority::new("any").client_config(None));
    let why = refused.map(drop).unwrap_err().to_string();
    assert!(why.contains("UnsupportedCertVersion"), "{why}");
}

#[test]
fn plain_text_is_no_handshake() {
    let authority = Authority::new("garbage");
    authority.renew("cache.test");
    let tls = Arc::new(Tls::open(authority.files(ClientCertificates::Ignored)).unwrap());
    let house = TestServer::open(&config(), Some(tls), Vec::new());
    house.connect().send("echo a\n");
    wait_until("it is counted", || house.figures().handshake_errors == 1);
    let mut client = connect(&house, "cache.test", authority.client_config(None)).unwrap();
    client.ask("echo b\n", "b\n");
}
