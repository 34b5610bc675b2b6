//! Runs the program as a node, and connects clients to it.

use serde_json::Value;
use socket2::{Domain, Socket, Type};
use std::fs::{self, File, Permissions};
use std::hash::{BuildHasher, Hasher, RandomState};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

/// Longer than anything here takes, unless it hangs.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);

/// Well-known services use the ports below.
const PORTS_FROM: u64 = 15_000;

/// The least number of ports to choose from, even if ephemeral ports take up nearly all.
const PORTS_MIN: u64 = 10_000;

/// Pause between two checks. Constant polling would take a core from the nodes, and a port for each
/// connection.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Waits until something holds.
#[track_caller]
pub(crate) fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < PATIENCE, "timed out waiting until: {what}");
        thread::sleep(POLL_INTERVAL);
    }
}

pub(crate) fn program(line: &str) -> Command {
    let mut program = Command::new(env!("CARGO_BIN_EXE_ringcached"));
    program.args(line.split_whitespace()).stdin(Stdio::null());
    program
}

/// Runs a command, which has to exit with this code and print this text. Returns all that it has printed,
/// on both streams.
#[track_caller]
pub(crate) fn assert_prints(line: &str, code: i32, text: &str) -> String {
    let output = program(line).output().unwrap();
    let printed = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    let is_expected = output.status.code() == Some(code) && printed.contains(text);
    assert!(
        is_expected,
        "`{line}` should print `{text}`, but ended with {}:\n{printed}",
        output.status
    );
    printed
}

/// `ringcached-bench` with these arguments. Cargo names only the programs of this package, but puts
/// all of them into one folder.
pub(crate) fn bench_program(line: &str) -> Command {
    let path = PathBuf::from(env!("CARGO_BIN_EXE_ringcached")).with_file_name("ringcached-bench");
    assert!(path.exists(), "ringcached-bench is not built: run the tests without `-p`");
    let mut program = Command::new(path);
    program.args(line.split_whitespace()).stdin(Stdio::null());
    program
}

/// Sends a signal, such as `TERM`, and returns whether the process got it. This uses the shell's
/// builtin, because a minimal Linux has no `kill` program.
pub(crate) fn send_signal(name: &str, pid: u32) -> bool {
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("kill -s {name} {pid}")).stderr(Stdio::null());
    shell.status().is_ok_and(|status| status.success())
}

/// A running node; killed when it is dropped.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) child: Child,
    pub(crate) ready: Value,
    pub(crate) ready_file: PathBuf,
    stderr_file: PathBuf,
}

impl Node {
    /// Starts a node with these flags at a free port, and waits until it serves. No two tests may
    /// use the same name.
    pub(crate) fn start(name: &str, flags: &str) -> Self {
        Self::start_as(name, &format!("-p 0 {flags}"))
    }

    pub(crate) fn start_as(name: &str, flags: &str) -> Self {
        let ready_file = path(&format!("{name}.ready"));
        let stderr_file = path(&format!("{name}.stderr"));
        let stderr = File::create(&stderr_file).unwrap();
        let mut command = program(flags);
        command.stderr(stderr);
        Self::spawn(command, ready_file, stderr_file)
    }

    /// Starts a node whose stderr is a pipe that nobody reads.
    pub(crate) fn start_unread(name: &str, flags: &str) -> Self {
        let stderr_file = path(&format!("{name}.stderr"));
        fs::write(&stderr_file, "").unwrap();
        let mut command = program(flags);
        command.stderr(Stdio::piped());
        Self::spawn(command, path(&format!("{name}.ready")), stderr_file)
    }

    /// Starts a node with a prepared command, and waits until it serves.
    pub(crate) fn spawn(command: Command, ready_file: PathBuf, stderr_file: PathBuf) -> Self {
        let mut node = Self::begin(command, ready_file, stderr_file);
        node.become_ready();
        node
    }

    /// Waits until the node serves.
    pub(crate) fn become_ready(&mut self) {
        let started = Instant::now();
        while self.ready.is_null() {
            if let Ok(text) = fs::read_to_string(&self.ready_file) {
                self.ready =
                    serde_json::from_str(&text).expect("the ready file is written atomically");
            }
            assert!(
                started.elapsed() < PATIENCE,
                "the node did not become ready: {}",
                self.stderr()
            );
            assert!(self.child.try_wait().unwrap().is_none(), "{}", self.stderr());
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// Starts a node without waiting: it may never serve.
    pub(crate) fn begin_as(name: &str, flags: &str) -> Self {
        let stderr_file = path(&format!("{name}.stderr"));
        let mut command = program(flags);
        command.stderr(File::create(&stderr_file).unwrap());
        Self::begin(command, path(&format!("{name}.ready")), stderr_file)
    }

    /// Starts a node with a command that already has all its flags, including `--ready-file`.
    pub(crate) fn begin_as_told(name: &str, mut command: Command) -> Self {
        let stderr_file = path(&format!("{name}.stderr"));
        let child = command.stderr(File::create(&stderr_file).unwrap()).spawn().unwrap();
        Self { child, ready: Value::Null, ready_file: path(&format!("{name}.ready")), stderr_file }
    }

    fn begin(mut command: Command, ready_file: PathBuf, stderr_file: PathBuf) -> Self {
        let _ = fs::remove_file(&ready_file);
        let child = command.arg("--ready-file").arg(&ready_file).spawn().unwrap();
        Self { child, ready: Value::Null, ready_file, stderr_file }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.ready["client"].as_str().unwrap().parse().unwrap()
    }

    pub(crate) fn connect(&self) -> Client {
        let stream = TcpStream::connect(self.address()).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        Client(BufReader::new(stream))
    }

    /// Connects a client from this address.
    pub(crate) fn connect_from(&self, from: &str) -> Client {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        let from: SocketAddr = format!("{from}:0").parse().unwrap();
        socket.bind(&from.into()).unwrap();
        socket.connect(&self.address().into()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Client(BufReader::new(socket.into()))
    }

    /// The peak resident memory in kilobytes.
    pub(crate) fn peak_kb(&self) -> u64 {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find(|line| line.starts_with("VmHWM:")).unwrap();
        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    pub(crate) fn signal(&self, name: &str) {
        assert!(send_signal(name, self.child.id()), "cannot send SIG{name}");
    }

    /// Stalls the node until it gets `CONT`, and waits until all its threads have stopped.
    pub(crate) fn stall(&self) {
        self.signal("STOP");
        let threads = format!("/proc/{}/task", self.child.id());
        wait_until("all its threads have stopped", || {
            let mut stats =
                fs::read_dir(&threads).unwrap().map(|it| it.unwrap().path().join("stat"));
            stats.all(|file| fs::read_to_string(file).is_ok_and(|stat| stat.contains(") T ")))
        });
    }

    /// Waits for the end of the node, and returns its exit status and log.
    pub(crate) fn end(mut self) -> (ExitStatus, String) {
        let started = Instant::now();
        loop {
            if let Some(status) = self.child.try_wait().unwrap() {
                return (status, self.stderr());
            }
            assert!(started.elapsed() < PATIENCE, "the node did not exit");
            thread::sleep(POLL_INTERVAL);
        }
    }

    /// The log so far.
    pub(crate) fn stderr(&self) -> String {
        fs::read_to_string(&self.stderr_file).unwrap()
    }

    /// Waits until the log contains this text, and returns the log so far.
    #[track_caller]
    pub(crate) fn wait_for_log(&self, text: &str) -> String {
        wait_until(text, || self.stderr().contains(text));
        self.stderr()
    }

    pub(crate) fn stop(self) -> String {
        self.stop_by("TERM")
    }

    /// Stops the node with this signal and returns its log.
    pub(crate) fn stop_by(self, signal: &str) -> String {
        self.signal(signal);
        let (status, log) = self.end();
        assert_eq!(status.code(), Some(0), "{log}");
        log
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        // The process may have ended long ago.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// A client of the node.
pub(crate) struct Client(pub(crate) BufReader<TcpStream>);

impl Client {
    #[track_caller]
    pub(crate) fn ask(&mut self, request: &str, reply: &str) {
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
        let mut bytes = vec![0; reply.len()];
        self.0.read_exact(&mut bytes).unwrap();
        assert_eq!(String::from_utf8_lossy(&bytes), reply);
    }

    /// Sends a request and returns all lines up to `END`.
    pub(crate) fn lines(&mut self, request: &str) -> Vec<String> {
        self.0.get_mut().write_all(request.as_bytes()).unwrap();
        let lines = self.0.by_ref().lines().map(Result::unwrap);
        lines.take_while(|line| line != "END").collect()
    }

    pub(crate) fn rest(mut self) -> String {
        let mut text = String::new();
        self.0.read_to_string(&mut text).unwrap();
        text
    }
}

/// A free port outside the ephemeral range. An ephemeral port could be taken by an outgoing
/// connection while the node is away, and a client that calls it there could even connect to
/// itself.
pub(crate) fn stable_port() -> u16 {
    // Ports of one process differ, and each process starts at a random place.
    static FIRST: LazyLock<u64> = LazyLock::new(|| RandomState::new().build_hasher().finish());
    static TRIED: AtomicU64 = AtomicU64::new(0);
    let ephemeral_range = fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap();
    let end: u64 = ephemeral_range.split_whitespace().next().unwrap().parse().unwrap();
    let count = end.saturating_sub(PORTS_FROM).max(PORTS_MIN);
    let port = || FIRST.wrapping_add(TRIED.fetch_add(1, Ordering::Relaxed)) % count + PORTS_FROM;
    let mut ports = std::iter::repeat_with(|| port() as u16);
    ports.find(|&port| TcpListener::bind(("127.0.0.1", port)).is_ok()).unwrap()
}

pub(crate) fn path(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join(format!("serve-{name}"))
}

/// A file with the secret of a cluster. All tests use one seed, so that keys have the same owners
/// on all machines.
pub(crate) fn secret_file(name: &str) -> PathBuf {
    let file = path(&format!("{name}-secret"));
    fs::write(&file, "seed = correct horse battery staple\nsecret = the secret of all tests\n")
        .unwrap();
    fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
    file
}
