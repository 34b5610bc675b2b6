//! Limits on what a client may do, and checks that other clients do not notice.

use crate::echo::Value;
use crate::server::{Client, TestServer, config};
use crate::{TIMEOUT, wait_until};
use ringcached_connections::{
    ClientTimeouts, ClientsConfig, INPUT_KEPT_BYTES_MAX, LINGERING_CLOSE_BYTES_MAX, Listener,
    OverLimit,
};
use std::io::{BufRead, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

#[test]
fn connection_over_the_limit_gets_an_error() {
    let server = TestServer::with(&ClientsConfig { connections_max: 2, ..config() });
    let mut one = server.connect();
    let mut two = server.connect();
    one.ask("echo a\n", "a\n");
    two.ask("echo a\n", "a\n");
    let mut three = server.connect();
    three.expect("ERROR Too many open connections\r\n");
    three.expect_end();
    assert_eq!((server.stats().rejected, server.stats().total), (1, 2));
    drop(one);
    wait_until("there is room again", || server.stats().current == 1);
    server.connect().ask("echo b\n", "b\n");
    two.ask("echo c\n", "c\n");
}

#[test]
fn connection_over_the_limit_can_wait_instead() {
    let over_limit = OverLimit::Wait;
    let server = TestServer::with(&ClientsConfig { connections_max: 1, over_limit, ..config() });
    let mut one = server.connect();
    one.ask("echo a\n", "a\n");
    let mut two = server.connect();
    two.send("echo b\n");
    wait_until("accepting is paused", || !server.stats().accepting);
    wait_until("the pause is measured", || server.stats().accept_paused_us > 0);
    drop(one);
    two.expect("b\n");
    assert_eq!(server.stats().rejected, 0);
    drop(two);
    // Accepting was paused again after the second client.
    wait_until("accepting has resumed", || server.stats().accepting);
    let paused_us = server.stats().accept_paused_us;
    assert!(
        paused_us > 0 && server.stats().accept_paused_us == paused_us,
        "only paused time is counted"
    );
}

#[test]
fn server_survives_a_connection_storm() {
    let server = TestServer::new();
    let mut neighbour = server.connect();
    ringcached_os::raise_open_files_limit(4096).unwrap();
    let clients: Vec<_> = (0..500).map(|_| server.connect()).collect();
    for mut client in clients {
        client.ask("echo a\n", "a\n");
    }
    for _ in 0..500 {
        drop(server.connect());
    }
    neighbour.ask("echo b\n", "b\n");
    // Clients that have gone may still wait to be accepted, so the current number alone proves
    // nothing.
    wait_until("all clients have connected and left", || {
        let stats = server.stats();
        (stats.total, stats.current) == (1001, 1)
    });
    assert_eq!(server.stats().rejected, 0);
}

#[test]
fn workers_share_connections_evenly() {
    let server = TestServer::with(&ClientsConfig { workers: 4, ..config() });
    let mut clients: Vec<_> = (0..8).map(|_| server.connect()).collect();
    for client in &mut clients {
        client.ask("echo a\n", "a\n");
    }
    assert_eq!(server.handle.registry.connections_per_worker(), [2, 2, 2, 2]);
}

#[test]
#[ignore = "full suite"]
fn idle_connection_is_closed() {
    let timeouts = ClientTimeouts { idle_s: 3, ..ClientTimeouts::default() };
    let server = TestServer::with(&ClientsConfig { timeouts, ..config() });
    let mut client = server.connect();
    client.ask("echo a\n", "a\n");
    client.expect_end();
    assert_eq!(server.stats().idle_kicks, 1);
}

#[test]
#[ignore = "full suite"]
fn a_stalled_worker_causes_no_idle_timeouts() {
    let timeouts = ClientTimeouts { idle_s: 2, ..ClientTimeouts::default() };
    let server = TestServer::with(&ClientsConfig { workers: 1, timeouts, ..config() });
    let mut client = server.connect();
    let mut neighbour = server.connect();
    client.ask("echo a\n", "a\n");
    neighbour.ask("echo a\n", "a\n");
    neighbour.send("hold\n");
    wait_until("the worker is held", || server.gate().is_held());
    client.send("echo b\n");
    let until_s = server.handle.registry.clock_s() + 4;
    wait_until("the idle timeout has passed", || server.handle.registry.clock_s() >= until_s);
    server.gate().open();
    client.expect("b\n");
    // A client that sends nothing more is closed all the same.
    client.expect_end();
    assert!(server.stats().idle_kicks >= 1);
}

#[test]
fn slow_loris_is_disconnected() {
    let timeouts = ClientTimeouts { request_s: 1, ..ClientTimeouts::default() };
    let server = TestServer::with(&ClientsConfig { timeouts, ..config() });
    let mut neighbour = server.connect();
    let mut line = server.connect();
    let mut body = server.connect();
    line.send("echo ");
    body.send("body 1000000\nabc");
    // The client keeps sending slowly, which must not buy it time. It stays below the size limit,
    // so that it is not closed for that.
    let stream = line.0.get_mut();
    let mut drip = 0..INPUT_KEPT_BYTES_MAX / 2;
    wait_until("the client is disconnected", || {
        let _ = drip.next().map(|_| stream.write(b"a"));
        server.stats().slow_request_kicks == 2
    });
    body.expect_end();
    neighbour.ask("echo b\n", "b\n");
}

#[test]
fn client_that_never_reads_is_disconnected() {
    let timeouts = ClientTimeouts { send_s: 1, ..ClientTimeouts::default() };
    // A Unix socket buffers a fixed amount. The buffer of a TCP connection grows, and whatever it
    // takes later looks as if the client had read it.
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let listener = Listener::unix(&path, 0o700, 128).unwrap();
    let server = TestServer::open(&ClientsConfig { timeouts, ..config() }, None, vec![listener]);
    let mut non_reader = Client::new(UnixStream::connect(&path).unwrap());
    let mut neighbour = server.connect();
    neighbour.ask("echo a\n", "a\n");
    non_reader.send("fill 10000000\n".repeat(10));
    wait_until("the client is disconnected", || server.stats().slow_reader_kicks == 1);
    neighbour.ask("echo b\n", "b\n");
    wait_until("the connection is closed", || server.stats().current == 1);
}

#[test]
fn client_that_never_reads_gets_backpressure() {
    let server = TestServer::with(&ClientsConfig { workers: 1, ..config() });
    let mut non_reader = server.connect();
    let mut neighbour = server.connect();
    // Each request asks for more bytes than it has: if all were read, memory would grow.
    let lines = "fill 100000\n".repeat(1000);
    non_reader.0.get_ref().set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    let mut sent = 0;
    while let Ok(more) = non_reader.0.get_mut().write(lines.as_bytes()) {
        sent += more as u64;
    }
    neighbour.ask("echo b\n", "b\n");
    assert!(server.stats().bytes_read < sent / 2, "{sent} {:?}", server.stats());
    assert_eq!(server.stats().current, 2);
}

#[test]
fn busy_client_does_not_starve_others() {
    let server = TestServer::with(&ClientsConfig { workers: 1, ..config() });
    let mut busy = server.connect();
    let mut neighbour = server.connect();
    let mut sender = busy.0.get_ref().try_clone().unwrap();
    let lines = "echo a\n".repeat(1_000_000);
    std::thread::scope(|scope| {
        scope.spawn(move || sender.write_all(lines.as_bytes()).unwrap());
        let reader = scope.spawn(move || busy.expect("a\n".repeat(1_000_000)));
        while !reader.is_finished() {
            neighbour.ask("echo b\n", "b\n");
        }
    });
    assert!(server.stats().yields > 0);
}

#[test]
fn claimed_lengths_allocate_no_memory() {
    let server = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let clients: Vec<_> = (0..50)
        .map(|_| {
            let mut client = server.connect();
            client.send("echo a\nbody 1000000000\n");
            client.expect("a\n");
            client
        })
        .collect();
    assert_eq!((clients.len(), server.stats().read_buf_oom), (50, 0));
}

#[test]
fn request_memory_is_limited() {
    let server = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let mut greedy = server.connect();
    let mut neighbour = server.connect();
    let mut sender = greedy.0.get_ref().try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            // The connection may end in the middle of the value.
            let _ = sender.write_all(b"body 50000000\n");
            let _ = sender.write_all(&vec![1; 50_000_000]);
        });
        greedy.expect("SERVER_ERROR out of memory reading request\r\n");
        greedy.expect_end();
    });
    assert_eq!(server.stats().read_buf_oom, 1);
    neighbour.ask("body 3\n\u{1}\u{1}\u{1}", "got 3 3\n");
    // The memory of the closed client is free again.
    let len = 300_000;
    neighbour.send(format!("body {len}\n"));
    neighbour.send(vec![1; len]);
    neighbour.expect(format!("got {len} {len}\n"));
}

#[test]
fn memory_hog_is_disconnected_to_make_room() {
    let server = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let mut hog = server.connect();
    let mut neighbour = server.connect();
    hog.send("body 900000\n");
    hog.send(vec![1; 800_000]);
    wait_until("the hog holds most of the memory", || server.stats().bytes_read >= 800_000);
    let len = 300_000;
    neighbour.send(format!("body {len}\n"));
    neighbour.send(vec![1; len]);
    neighbour.expect(format!("got {len} {len}\n"));
    hog.expect("SERVER_ERROR out of memory reading request\r\n");
    hog.expect_end();
    assert_eq!(server.stats().read_buf_oom, 1);
    drop(hog);
    wait_until("the connection is closed", || server.stats().current == 1);
    // All memory was released, and only once.
    let len = 1_000_000;
    neighbour.send(format!("body {len}\n"));
    neighbour.send(vec![1; len]);
    neighbour.expect(format!("got {len} {len}\n"));
}

#[test]
fn forwarded_requests_keep_their_memory_and_leave_room_for_small_ones() {
    let budget = 1 << 20;
    let server = TestServer::with(&ClientsConfig { buffers_bytes: budget, ..config() });
    let mut pending = server.connect();
    pending.send(format!("later {budget}\n"));
    wait_until("the request is pending", || server.gate().is_held());
    let half = "\u{1}".repeat(10_000);
    let mut small = server.connect();
    small.send(format!("wait 20000\n{half}"));
    wait_until("half of the request is buffered", || server.stats().bytes_read > 10_000);
    small.ask(&half, "got 20000 20000\n");
    for too_much in [
        format!("wait 60000\n{}", half.repeat(6)),
        format!("body 20000\n{half}"),
        format!("later {}\n", budget / 3),
    ] {
        server.connect().ask(&too_much, "SERVER_ERROR out of memory reading request\r\n");
    }
    server.gate().open();
    pending.expect("later\n");
}

#[test]
fn a_small_forwarded_request_does_not_protect_a_memory_hog() {
    let server = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let mut hog = server.connect();
    // The buffer that has grown for the long line is kept for the start of the next one.
    hog.send(format!("later {}", "0".repeat(400_000)));
    wait_until("the line is buffered", || server.stats().bytes_read == 400_006);
    hog.send("1\necho");
    wait_until("the request is pending", || server.gate().is_held());
    let mut neighbours = Vec::new();
    while server.stats().read_buf_oom == 0 {
        let read = server.stats().bytes_read;
        let mut neighbour = server.connect();
        neighbour.send(format!("body 100000\n{}", "x".repeat(20_000)));
        wait_until("the value has begun", || server.stats().bytes_read > read + 20_000);
        neighbours.push(neighbour);
    }
    hog.expect("SERVER_ERROR out of memory reading request\r\n");
}

#[test]
fn unread_large_values_count_against_the_buffer_limit() {
    // A Unix socket buffers little by itself.
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let listener = Listener::unix(&path, 0o700, 128).unwrap();
    let config = ClientsConfig { buffers_bytes: 4 << 20, ..config() };
    let server = TestServer::open(&config, None, vec![listener]);
    let non_reader = || {
        let mut client = Client::new(UnixStream::connect(&path).unwrap());
        client.0.get_ref().set_read_timeout(Some(TIMEOUT)).unwrap();
        client.send("value\n");
        client
    };
    let value = Value::bytes();
    let within_limit: Vec<_> = (0..4).map(|_| non_reader()).collect();
    let over_the_limit: Vec<_> = vec![non_reader(), non_reader()];
    wait_until("two clients are disconnected", || server.stats().read_buf_oom == 2);
    wait_until("their connections are closed", || server.stats().current == 4);
    server.connect().ask("echo a\n", "a\n");
    let mut complete = 0;
    for mut client in within_limit.into_iter().chain(over_the_limit) {
        let mut read = vec![0; value.len()];
        complete += u32::from(client.0.read_exact(&mut read).is_ok_and(|()| read == value));
    }
    assert_eq!(complete, 4, "clients within the limit read the whole value");
    non_reader().expect(value);
}

#[test]
#[ignore = "full suite"]
fn clients_that_never_read_are_disconnected_to_make_room() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("socket");
    let listener = Listener::unix(&path, 0o700, 128).unwrap();
    let config = ClientsConfig { buffers_bytes: 4 << 20, ..config() };
    let server = TestServer::open(&config, None, vec![listener]);
    // Each of the four clients that do not read holds a third of this.
    let len = 3 * Value::bytes().len();
    let write = || {
        let mut writer = server.connect();
        let stream = writer.0.get_mut();
        // Without room, the connection ends in the middle of the value.
        let _ = stream.write_all(format!("body {len}\n").as_bytes());
        let _ = stream.write_all(&vec![1; len]);
        let mut line = String::new();
        writer.0.read_line(&mut line).is_ok_and(|_| line.starts_with("got"))
    };
    let non_reader = || {
        let mut client = Client::new(UnixStream::connect(&path).unwrap());
        client.send("value\n");
        client
    };
    let non_readers: Vec<_> = (0..4).map(|_| non_reader()).collect();
    let mut refused = 0;
    // At first, no client had time to read its value, and none holds more than the writer would.
    wait_until("there is no room", || !write());
    // After a while the server notices that these clients read nothing.
    wait_until("there is room", || {
        refused += 1;
        write()
    });
    wait_until("enough clients are disconnected", || server.stats().current == 1);
    assert_eq!(server.stats().read_buf_oom, refused + 3, "no other client is disconnected");
    drop(non_readers);
}

#[test]
fn client_that_frees_its_memory_in_time_stays_connected() {
    let server = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let mut hog = server.connect();
    let mut neighbour = server.connect();
    hog.ask("echo a\n", "a\n");
    neighbour.ask("echo a\n", "a\n");
    // The value is complete, and the worker is held before it answers.
    hog.send("stand\nbody 800000\n");
    hog.send(vec![1; 800_000]);
    wait_until("the hog holds most of the memory", || server.gate().is_held());
    // Room is made once for everything that the neighbour sends, in whatever pieces.
    let len = 300_000;
    let piece = 33_000;
    neighbour.send(format!("body {len}\n"));
    neighbour.send(vec![1; piece]);
    wait_until("the piece is read", || server.stats().bytes_read > 800_000 + piece as u64);
    neighbour.send(vec![1; len - piece]);
    neighbour.expect(format!("got {len} {len}\n"));
    server.gate().open();
    hog.expect("got 800000 800000\n");
    // The request to release memory is over: the client may hold some again.
    hog.send(format!("body {len}\n"));
    hog.send(vec![1; len]);
    hog.expect(format!("got {len} {len}\n"));
    assert_eq!(server.stats().read_buf_oom, 0);
}

#[test]
fn endless_request_is_refused() {
    let server = TestServer::new();
    let mut endless = server.connect();
    let mut neighbour = server.connect();
    let mut sender = endless.0.get_ref().try_clone().unwrap();
    std::thread::scope(|scope| {
        scope.spawn(move || {
            let _ = sender.write_all(&vec![b'a'; 4 * INPUT_KEPT_BYTES_MAX]);
        });
        endless.expect("CLIENT_ERROR line too long\r\n");
        endless.expect_end();
    });
    neighbour.ask("echo b\n", "b\n");
}

#[test]
fn refused_client_can_read_the_error() {
    let server = TestServer::new();
    let mut non_reader = server.connect();
    // The client reads only after it has sent everything, long after it was refused.
    non_reader.send(vec![b'a'; 4 * INPUT_KEPT_BYTES_MAX]);
    non_reader.expect("CLIENT_ERROR line too long\r\n");
    let mut rest = Vec::new();
    assert_eq!(non_reader.0.read_to_end(&mut rest).unwrap(), 0, "a clean close, not a reset");
}

#[test]
#[ignore = "full suite"]
fn lingering_close_is_limited_in_bytes_and_time() {
    let server = TestServer::new();
    let mut dripping = server.connect();
    let mut flooding = server.connect();
    flooding.send(vec![b'a'; INPUT_KEPT_BYTES_MAX + 1]);
    flooding.expect("CLIENT_ERROR line too long\r\n");
    let more = vec![b'a'; 1 << 16];
    while flooding.0.get_mut().write(&more).is_ok() {}
    let read = server.stats().bytes_read as usize;
    assert!(read <= LINGERING_CLOSE_BYTES_MAX + 2 * INPUT_KEPT_BYTES_MAX, "{read}");
    dripping.send(vec![b'a'; INPUT_KEPT_BYTES_MAX + 1]);
    dripping.expect("CLIENT_ERROR line too long\r\n");
    wait_until("the client is disconnected", || {
        let _ = dripping.0.get_mut().write(b"a");
        server.stats().current == 0
    });
}

#[test]
fn panic_closes_only_its_own_connection() {
    let server = TestServer::with(&ClientsConfig { workers: 1, ..config() });
    let mut one = server.connect();
    let mut neighbour = server.connect();
    one.send("echo lost\npanic\n");
    one.expect_end();
    neighbour.ask("echo b\n", "b\n");
    wait_until("the connection is closed", || server.stats().current == 1);
}
