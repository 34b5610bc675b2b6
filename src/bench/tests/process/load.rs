//! Runs `load` against servers that answer correctly, wrongly, late or not at all.
//!
//! The servers are threads of the test, on ports that the system chooses.

use serde_json::Value;
use socket2::{Domain, Socket, Type};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::net::UnixListener;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

/// How a server behaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Behavior {
    /// Like memcached.
    Correct,
    /// It answers only requests for statistics.
    Silent,
    /// It closes each connection after this many replies.
    Closing(usize),
    /// It stores nothing and reports that.
    Full,
    /// It sends a line that belongs to no protocol.
    Garbage,
    /// It sends bytes without a line end.
    EndlessLine,
    /// It returns wrong values of the right length.
    WrongValues,
    /// It returns the values of another key.
    WrongKey,
    /// Its first reply is late.
    Slow(Duration),
}

/// What a server has received and stored.
#[derive(Debug, Default)]
struct ServerState {
    values: Mutex<BTreeMap<Vec<u8>, Vec<u8>>>,
    expiries: Mutex<Vec<String>>,
    gets: AtomicUsize,
    sets: AtomicUsize,
    connections: AtomicUsize,
}

struct Server {
    address: SocketAddr,
    state: Arc<ServerState>,
}

impl Server {
    fn start(behavior: Behavior) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let state = Arc::new(ServerState::default());
        let server = Self { address, state: Arc::clone(&state) };
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                stream.set_nodelay(true).unwrap();
                serve(stream.try_clone().unwrap(), stream, behavior, &state);
            }
        });
        server
    }

    fn bench(&self, options: &str) -> Run {
        bench(&format!("--server {} {options}", self.address))
    }

    /// The only run of a successful `load`, as JSON.
    fn metrics(&self, options: &str) -> Value {
        let run = self.bench(&format!("-o json {options}"));
        assert_eq!(run.code, 0, "{run:?}");
        run.metrics()
    }
}

/// Serves a connection on a thread of its own.
fn serve(
    input: impl Read + Send + 'static,
    mut output: impl Write + Send + 'static,
    behavior: Behavior,
    state: &Arc<ServerState>,
) {
    let state = Arc::clone(state);
    state.connections.fetch_add(1, Ordering::SeqCst);
    thread::spawn(move || {
        let mut input = BufReader::new(input);
        let mut answered = 0;
        let mut line = String::new();
        while input.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
            let answer = answer(line.trim_end(), &mut input, behavior, &state);
            if behavior == Behavior::Closing(answered) && !line.starts_with("stats") {
                return;
            }
            if let (Behavior::Slow(delay), 0) = (behavior, answered) {
                thread::sleep(delay);
            }
            answered += usize::from(!line.starts_with("stats"));
            if output.write_all(&answer).is_err() {
                return;
            }
            line.clear();
        }
    });
}

fn answer(
    line: &str,
    input: &mut impl BufRead,
    behavior: Behavior,
    state: &ServerState,
) -> Vec<u8> {
    let words: Vec<&str> = line.split(' ').collect();
    if words[0] == "stats" {
        return format!("STAT pid {}\r\nEND\r\n", std::process::id()).into_bytes();
    }
    let stored = match words[0] {
        "set" | "ms" => Some(store(&words, input, state)),
        _ => None,
    };
    match behavior {
        Behavior::Silent => Vec::new(),
        Behavior::Garbage => b"GOOD DAY\r\n".to_vec(),
        Behavior::EndlessLine => vec![b'x'; 10_000],
        Behavior::Full if stored.is_some() => b"SERVER_ERROR out of memory\r\n".to_vec(),
        _ => stored.unwrap_or_else(|| answer_read(&words, behavior, state)),
    }
}

fn store(words: &[&str], input: &mut impl BufRead, state: &ServerState) -> Vec<u8> {
    state.sets.fetch_add(1, Ordering::SeqCst);
    let (length, expiry, stored): (usize, _, _) = match words[0] {
        "set" => (words[4].parse().unwrap(), words[3], "STORED\r\n"),
        _ => (words[2].parse().unwrap(), words.get(3).copied().unwrap_or(""), "HD\r\n"),
    };
    let mut value = vec![0; length + 2];
    input.read_exact(&mut value).unwrap();
    assert_eq!(value.split_off(length), b"\r\n");
    state.expiries.lock().unwrap().push(expiry.to_owned());
    state.values.lock().unwrap().insert(words[1].as_bytes().to_vec(), value);
    stored.into()
}

fn answer_read(words: &[&str], behavior: Behavior, state: &ServerState) -> Vec<u8> {
    state.gets.fetch_add(usize::from(words[0] != "mn"), Ordering::SeqCst);
    let values = state.values.lock().unwrap();
    let value = |key: &str| {
        let value = values.get(key.as_bytes())?;
        let is_wrong = behavior == Behavior::WrongValues;
        Some(if is_wrong { vec![b'?'; value.len()] } else { value.clone() })
    };
    let mut answer = Vec::new();
    match words[0] {
        "get" => {
            for key in &words[1..] {
                let Some(value) = value(key) else { continue };
                let key = if behavior == Behavior::WrongKey { "other" } else { key };
                write!(answer, "VALUE {key} 0 {}\r\n", value.len()).unwrap();
                answer.extend_from_slice(&value);
                answer.extend_from_slice(b"\r\n");
            }
            answer.extend_from_slice(b"END\r\n");
        }
        "mg" => match value(words[1]) {
            Some(value) => {
                let key =
                    if words.contains(&"k") { format!(" k{}", words[1]) } else { String::new() };
                write!(answer, "VA {}{key}\r\n", value.len()).unwrap();
                answer.extend_from_slice(&value);
                answer.extend_from_slice(b"\r\n");
            }
            None if words.contains(&"q") => {}
            None => answer.extend_from_slice(b"EN\r\n"),
        },
        "mn" => answer.extend_from_slice(b"MN\r\n"),
        other => panic!("unexpected command `{other}`"),
    }
    answer
}

/// The exit code and output of a run.
#[derive(Debug)]
struct Run {
    code: i32,
    stdout: String,
    stderr: String,
}

impl From<Output> for Run {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().expect("an exit code"),
            stdout: String::from_utf8(output.stdout).expect("UTF-8"),
            stderr: String::from_utf8(output.stderr).expect("UTF-8"),
        }
    }
}

impl Run {
    fn metrics(&self) -> Value {
        let value: Value = serde_json::from_str(&self.stdout).unwrap();
        assert_eq!(value["schema_version"], 1);
        assert_eq!(value["runs"].as_array().unwrap().len(), 1);
        value["runs"][0].clone()
    }
}

fn bench(options: &str) -> Run {
    let mut program = Command::new(env!("CARGO_BIN_EXE_ringcached-bench"));
    program.arg("load").args(options.split_whitespace()).output().unwrap().into()
}

fn number(metrics: &Value, name: &str) -> f64 {
    metrics[name].as_f64().unwrap_or_else(|| panic!("{name} in {metrics}"))
}

mod counts {
    use super::*;

    #[test]
    fn every_request_is_counted() {
        for protocol in ["text", "meta"] {
            let server = Server::start(Behavior::Correct);
            let metrics = server.metrics(&format!(
                "--protocol {protocol} --requests 1003 --keys 100 --preload --connections 4 \
                 --threads 2 --pipeline 8 --value-bytes 50-150 --reads 80% --verify"
            ));
            let count = |name| number(&metrics, name) as usize;
            assert_eq!((count("operations"), count("errors")), (1003, 0), "{metrics}");
            assert_eq!(count("gets"), server.state.gets.load(Ordering::SeqCst));
            assert_eq!(count("sets") + 100, server.state.sets.load(Ordering::SeqCst));
            assert_eq!(server.state.values.lock().unwrap().len(), 100);
            assert!((700..900).contains(&count("gets")), "{metrics}");
            assert_eq!(metrics["hit_ratio"], 1.0);
        }
    }

    #[test]
    fn multigets_count_their_keys() {
        for protocol in ["text", "meta"] {
            let server = Server::start(Behavior::Correct);
            let line = "--requests 200 --reads 100% --multiget 10 --pipeline 3 --verify";
            // Half of the keys exist.
            let preload = "--keys 50 --preload --requests 1 --reads 100%";
            server.metrics(&format!("--protocol {protocol} {preload}"));
            let metrics = server.metrics(&format!("--protocol {protocol} --keys 100 {line}"));
            assert_eq!(metrics["keys_read"], 2000);
            let ratio = number(&metrics, "hit_ratio");
            assert!((0.4..0.6).contains(&ratio) && metrics["errors"] == 0, "{metrics}");
        }
    }

    #[test]
    fn cache_aside_writes_each_miss_once() {
        let server = Server::start(Behavior::Correct);
        let metrics = server.metrics(
            "--cache-aside --reads 100% --dist sequential --keys 100 --requests 300 --connections 1",
        );
        // A hundred misses, each followed by a set, and then a hundred hits.
        assert_eq!(metrics["sets"], 100);
        assert_eq!(metrics["hit_ratio"], 0.5);
    }

    #[test]
    fn hit_ratio_is_also_reported_without_scans() {
        let server = Server::start(Behavior::Correct);
        let metrics = server.metrics(
            "--preload --cache-aside --reads 100% --keys 100 --requests 2k --scan 20% --pipeline 4",
        );
        let all = number(&metrics, "hit_ratio");
        assert!((0.75..0.85).contains(&all), "{metrics}");
        assert_eq!(metrics["hit_ratio_without_scan"], 1.0);
    }

    #[test]
    fn idle_connections_are_opened() {
        let server = Server::start(Behavior::Correct);
        server.metrics("--requests 100 --connections 5 --idle 20");
        // One more connection asks for the statistics.
        assert_eq!(server.state.connections.load(Ordering::SeqCst), 26);
    }

    #[test]
    fn ttl_is_sent_with_each_write() {
        for (protocol, expiry) in [("text", "90"), ("meta", "T90")] {
            let server = Server::start(Behavior::Correct);
            server.metrics(&format!("--protocol {protocol} --reads 0% --requests 10 --ttl 90s"));
            assert_eq!(*server.state.expiries.lock().unwrap(), [expiry; 10]);
        }
        assert_eq!(bench("--ttl 1.5s").code, 2);
    }

    #[test]
    fn large_values_arrive_intact() {
        let server = Server::start(Behavior::Correct);
        let metrics = server.metrics(
            "--preload --keys 20 --value-bytes 1-300k --reads 50% --pipeline 16 --connections 2 \
             --requests 300 --verify",
        );
        assert_eq!((&metrics["errors"], &metrics["hit_ratio"]), (&0.into(), &1.0.into()));
    }
}

mod time {
    use super::*;

    #[test]
    fn requests_are_paced_at_the_given_rate() {
        let server = Server::start(Behavior::Correct);
        let metrics = server.metrics("--rate 200/s --requests 41 --connections 2");
        // The last request is due 40 / 200 s after the first, which may be sent before the clock is read.
        let seconds = number(&metrics, "seconds");
        assert!((0.1..60.0).contains(&seconds), "{metrics}");
        assert_eq!(metrics["operations"], 41);
    }

    #[test]
    fn latency_avoids_coordinated_omission() {
        let server = Server::start(Behavior::Slow(Duration::from_millis(400)));
        let metrics = server.metrics("--rate 100/s --requests 40 --connections 1");
        // One reply was slow. All requests that were due meanwhile count as late too: 400, 390, 380
        // ms and so on. A generator that waits for each reply would hide that.
        assert!(number(&metrics, "p50_us") > 100_000.0, "{metrics}");
        assert!(number(&metrics, "max_us") >= 400_000.0, "{metrics}");
    }

    #[test]
    fn warm_up_can_be_a_request_count() {
        let server = Server::start(Behavior::Correct);
        let metrics = server.metrics("--warm-up 500 --requests 300 --reads 100% --keys 10");
        assert_eq!(metrics["operations"], 300);
        assert!(server.state.gets.load(Ordering::SeqCst) >= 800);
    }

    #[test]
    #[ignore = "full suite"]
    fn duration_ends_the_run() {
        let server = Server::start(Behavior::Correct);
        let metrics = server.metrics("--duration 1s --warm-up 1s --connections 2");
        let seconds = number(&metrics, "seconds");
        assert!((1.0..60.0).contains(&seconds) && number(&metrics, "operations") > 10.0);
        // Requests of the warm-up were sent, but are not counted.
        let sent = server.state.gets.load(Ordering::SeqCst) as f64;
        assert!(number(&metrics, "gets") < sent, "{metrics}");
    }
}

mod faults {
    use super::*;

    #[test]
    fn connection_failure_ends_the_run() {
        // The socket keeps the port reserved, but never listens.
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        // While a socket is only bound, macOS ignores connections instead of refusing them.
        let elsewhere = TcpListener::bind("127.0.0.1:0").unwrap();
        socket.connect(&elsewhere.local_addr().unwrap().into()).unwrap();
        let address = socket.local_addr().unwrap().as_socket().unwrap();
        let run = bench(&format!("--server {address}"));
        assert_eq!((run.code, run.stdout.as_str()), (3, ""), "{run:?}");
        assert!(run.stderr.contains(&format!("cannot connect to {address}")), "{run:?}");
        assert_eq!(bench("--server unix:/nowhere/at.all").code, 3);
    }

    #[test]
    fn timeout_ends_the_run() {
        for options in ["", "--preload", "--duration 1h"] {
            let server = Server::start(Behavior::Silent);
            let run = server.bench(&format!("--timeout 200ms {options}"));
            assert_eq!((run.code, run.stdout.as_str()), (4, ""), "{run:?}");
            assert!(run.stderr.contains("no answer within 200ms"), "{run:?}");
        }
    }

    #[test]
    fn stats_timeout_ends_the_run() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        // The system accepts the connection; no thread ever reads from it.
        assert_eq!(bench(&format!("--server {address} --timeout 200ms")).code, 4);
        let open: Option<TcpStream> = listener.accept().ok().map(|(stream, _)| stream);
        assert!(open.is_some());
    }

    #[test]
    fn closed_connection_ends_the_run() {
        for answers in [0, 7] {
            let server = Server::start(Behavior::Closing(answers));
            let run = server.bench("--connections 1 --requests 100");
            assert_eq!(run.code, 1, "{run:?}");
            assert!(run.stderr.contains(&format!("after {answers} answered")), "{run:?}");
        }
    }

    #[test]
    fn errors_are_counted() {
        let server = Server::start(Behavior::Full);
        let run = server.bench("--requests 500 --pipeline 4 -o json");
        let metrics = run.metrics();
        assert_eq!(run.code, 1);
        assert!(metrics["errors"] == metrics["sets"] && number(&metrics, "errors") > 10.0);
        assert!(run.stderr.contains("SERVER_ERROR out of memory"), "{run:?}");
        assert_eq!(metrics["first_error"], "unexpected reply to Set: `SERVER_ERROR out of memory`");
    }

    #[test]
    fn preload_errors_are_counted() {
        let server = Server::start(Behavior::Full);
        let run = server.bench("--preload --keys 50 --reads 100% --requests 10 -o json");
        assert_eq!((run.code, &run.metrics()["errors"]), (1, &50.into()), "{run:?}");
    }

    #[test]
    fn garbage_replies_count_as_errors() {
        let run = Server::start(Behavior::Garbage).bench("--requests 30 -o json");
        assert_eq!((run.code, &run.metrics()["errors"]), (1, &30.into()), "{run:?}");
        assert!(run.stderr.contains("`GOOD DAY`"), "{run:?}");
    }

    #[test]
    fn endless_lines_end_the_run() {
        let run = Server::start(Behavior::EndlessLine).bench("--requests 30");
        assert_eq!(run.code, 1, "{run:?}");
        assert!(run.stderr.contains("a line exceeds the maximum length"), "{run:?}");
    }

    #[test]
    fn verify_detects_wrong_values() {
        let server = Server::start(Behavior::WrongValues);
        let line = "--preload --keys 10 --requests 100 --reads 100%";
        assert_eq!(server.metrics(line)["errors"], 0);
        let run = server.bench(&format!("{line} --verify -o json"));
        assert_eq!((run.code, &run.metrics()["errors"]), (1, &100.into()), "{run:?}");
    }

    #[test]
    fn replies_for_the_wrong_key_are_detected() {
        let server = Server::start(Behavior::WrongKey);
        let run = server.bench("--preload --keys 10 --requests 100 --reads 100% -o json");
        assert_eq!((run.code, &run.metrics()["errors"]), (1, &100.into()), "{run:?}");
        assert!(run.stderr.contains("of key `other`"), "{run:?}");
    }

    #[test]
    fn invalid_options_are_rejected() {
        let lines = [
            "--connections 0",
            "--pipeline x",
            "--reads 90",
            "--reads 101%",
            "--value-bytes 20-10",
            "--key-bytes 251",
            "--key-bytes 5 --keys 1M",
            "--keys 0",
            "--dist normal",
            "--protocol http",
            "--rate 0",
            "--timeout 0s",
            "--duration 10",
            "--duration 1s --requests 5",
            "--multiget 5 --scan 5%",
            "--check p98_us<=1",
            "--server nowhere",
        ];
        for line in lines {
            let run = bench(line);
            assert_eq!((run.code, run.stdout.as_str()), (2, ""), "{line}: {run:?}");
        }
    }
}

mod output {
    use super::*;

    #[test]
    fn json_has_every_metric() {
        let server = Server::start(Behavior::Correct);
        let metrics = server.metrics("--preload --keys 10 --requests 200");
        let fields = [
            "operations ops_per_s seconds gets sets keys_read hits hit_ratio errors",
            "sent_bytes_per_s received_bytes_per_s mean_us p50_us p90_us p99_us p999_us max_us",
            "client_cpu_us_per_op connections pipeline",
        ];
        for field in fields.join(" ").split(' ') {
            assert!(number(&metrics, field) >= 0.0, "{field}");
        }
        let order = ["p50_us", "p90_us", "p99_us", "p999_us", "max_us"];
        assert!(order.map(|name| number(&metrics, name)).is_sorted(), "{metrics}");
        assert!(number(&metrics, "received_bytes_per_s") * number(&metrics, "seconds") > 20_000.0);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn json_has_the_costs_of_the_server_on_linux() {
        let metrics =
            Server::start(Behavior::Correct).metrics("--preload --keys 10 --requests 200");
        for field in ["server_cpu_us_per_op", "server_rss_bytes", "server_rss_anon_bytes"] {
            assert!(number(&metrics, field) >= 0.0, "{field}");
        }
        // The server is this process.
        assert_eq!(metrics["server_pid"], std::process::id());
    }

    #[test]
    #[ignore = "full suite"]
    fn client_cpu_is_reported_however_the_run_ends() {
        let server = Server::start(Behavior::Correct);
        for run_length in ["--requests 20k", "--warm-up 500 --requests 20k", "--duration 1s"] {
            let metrics = server.metrics(&format!("{run_length} --threads 2 --connections 2"));
            // No client handles a request in less CPU time. Two threads, and the one that waits for
            // them, cannot use more.
            let per_op = "client_cpu_us_per_op";
            let share = "client_cpu_share";
            assert!(number(&metrics, per_op) > 0.5, "{run_length}: {metrics}");
            assert!((0.01..3.0).contains(&number(&metrics, share)), "{run_length}: {metrics}");
        }
    }

    #[test]
    fn tables_and_csv_agree() {
        let server = Server::start(Behavior::Correct);
        let table = server.bench("--requests 50").stdout;
        assert!(table.starts_with("OPERATIONS") && table.contains("P99.9"), "{table}");
        let csv = server.bench("--requests 50 -o csv").stdout;
        let lines: Vec<&str> = csv.lines().collect();
        assert!(lines[0].starts_with("server,protocol,connections,pipeline,operations,"));
        assert_eq!((lines.len(), lines[0].split(',').count()), (2, lines[1].split(',').count()));
    }

    #[test]
    fn checks_decide_the_exit_code() {
        let server = Server::start(Behavior::Correct);
        let line = "--preload --keys 10 --requests 50 --check errors==0,hit_ratio>=99%";
        assert_eq!(server.bench(line).code, 0);
        let run = server.bench(&format!("{line},p99_us<=0"));
        assert_eq!(run.code, 1);
        assert!(run.stderr.contains("check p99_us<=0 is not met"), "{run:?}");
    }

    #[test]
    fn load_runs_over_a_unix_socket() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("socket");
        let listener = UnixListener::bind(&path).unwrap();
        let state = Arc::new(ServerState::default());
        let server_state = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                serve(stream.try_clone().unwrap(), stream, Behavior::Correct, &server_state);
            }
        });
        let run = bench(&format!("--server unix:{} --requests 100 -o json", path.display()));
        assert_eq!((run.code, &run.metrics()["operations"]), (0, &100.into()), "{run:?}");
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs /proc")]
    fn pid_option_selects_the_server_process_on_linux() {
        let server = Server::start(Behavior::Correct);
        let own = std::process::id();
        assert_eq!(server.metrics(&format!("--requests 9 --pid {own}"))["server_pid"], own);
        let run = server.bench("--requests 9 --pid 4194305");
        assert_eq!(run.code, 1, "{run:?}");
        assert!(run.stderr.contains("process 4194305"), "{run:?}");
    }
}
