//! Limits on what a client may do, and checks that other clients do not notice.

use crate::echo::Value;
use crate::house::{Client, TestServer, config};
use crate::{PATIENCE, wait_until};
use ringcached_net::{
    ClientTimeouts, ClientsConfig, INPUT_KEPT_BYTES_MAX, LINGERING_CLOSE_BYTES_MAX, Listener,
    OverLimit,
};
use std::io::{BufRead, Read, Write};
use std::os::unix::net::UnixStream;
use std::time::Duration;

#[test]
fn surplus_connection_is_told() {
    let house = TestServer::with(&ClientsConfig { connections_max: 2, ..config() });
    let mut one = house.connect();
    let mut two = house.connect();
    one.ask("echo a\n", "a\n");
    two.ask("echo a\n", "a\n");
    let mut three = house.connect();
    three.expect("ERROR Too many open connections\r\n");
    three.expect_end();
    assert_eq!((house.figures().rejected, house.figures().total), (1, 2));
    drop(one);
    wait_until("room again", || house.figures().current == 1);
    house.connect().ask("echo b\n", "b\n");
    two.ask("echo c\n", "c\n");
}

#[test]
fn surplus_connection_may_wait_instead() {
    let over_limit = OverLimit::Wait;
    let house = TestServer::with(&ClientsConfig { connections_max: 1, over_limit, ..config() });
    let mut one = house.connect();
    one.ask("echo a\n", "a\n");
    let mut two = house.connect();
    two.send("echo b\n");
    wait_until("the door is shut", || !house.figures().accepting);
    wait_until("that takes time", || house.figures().accept_paused_us > 0);
    drop(one);
    two.expect("b\n");
    assert_eq!(house.figures().rejected, 0);
    drop(two);
    // The listener had closed again behind the second client.
    wait_until("the door is open", || house.figures().accepting);
    let rested = house.figures().accept_paused_us;
    assert!(rested > 0 && house.figures().accept_paused_us == rested, "no time but that of rests");
}

#[test]
fn storm_of_connections_passes() {
    let house = TestServer::new();
    let mut neighbour = house.connect();
    let clients: Vec<_> = (0..500).map(|_| house.connect()).collect();
    for mut client in clients {
        client.ask("echo a\n", "a\n");
    }
    for _ in 0..500 {
        drop(house.connect());
    }
    neighbour.ask("echo b\n", "b\n");
    // Clients that have gone may still wait to be accepted, so the current number alone proves
    // nothing.
    wait_until("all have come and gone", || {
        let figures = house.figures();
        (figures.total, figures.current) == (1001, 1)
    });
    assert_eq!(house.figures().rejected, 0);
}

#[test]
fn workers_share_connections_evenly() {
    let house = TestServer::with(&ClientsConfig { workers: 4, ..config() });
    let mut clients: Vec<_> = (0..8).map(|_| house.connect()).collect();
    for client in &mut clients {
        client.ask("echo a\n", "a\n");
    }
    assert_eq!(house.lobby.registry.connections_per_worker(), [2, 2, 2, 2]);
}

#[test]
fn idle_connection_is_closed() {
    let timeouts = ClientTimeouts { idle_s: 3, ..ClientTimeouts::default() };
    let house = TestServer::with(&ClientsConfig { timeouts, ..config() });
    let mut client = house.connect();
    client.ask("echo a\n", "a\n");
    client.expect_end();
    assert_eq!(house.figures().idle_kicks, 1);
}

#[test]
fn nobody_is_idle_while_the_worker_stands() {
    let timeouts = ClientTimeouts { idle_s: 2, ..ClientTimeouts::default() };
    let house = TestServer::with(&ClientsConfig { workers: 1, timeouts, ..config() });
    let mut client = house.connect();
    let mut neighbour = house.connect();
    client.ask("echo a\n", "a\n");
    neighbour.ask("echo a\n", "a\n");
    neighbour.send("hold\n");
    wait_until("the worker stands", || house.gate().is_held());
    client.send("echo b\n");
    let until_s = house.lobby.registry.clock_s() + 4;
    wait_until("it stands for long", || house.lobby.registry.clock_s() >= until_s);
    house.gate().open();
    client.expect("b\n");
    // A client that sends nothing more is closed all the same.
    client.expect_end();
    assert!(house.figures().idle_kicks >= 1);
}

#[test]
fn slow_loris_is_cut() {
    let timeouts = ClientTimeouts { request_s: 1, ..ClientTimeouts::default() };
    let house = TestServer::with(&ClientsConfig { timeouts, ..config() });
    let mut neighbour = house.connect();
    let mut line = house.connect();
    let mut body = house.connect();
    line.send("echo ");
    body.send("body 1000000\nabc");
    // The client keeps sending slowly, which must not buy it time. It stays below the size limit,
    // so that it is not closed for that.
    let stream = line.0.get_mut();
    let mut drops = 0..INPUT_KEPT_BYTES_MAX / 2;
    wait_until("it is cut", || {
        let _ = drops.next().map(|_| stream.write(b"a"));
        house.figures().slow_request_kicks == 2
    });
    body.expect_end();
    neighbour.ask("echo b\n", "b\n");
}

#[test]
fn deaf_client_is_cut() {
    let timeouts = ClientTimeouts { send_s: 1, ..ClientTimeouts::default() };
    // A Unix socket buffers a fixed amount. The buffer of a TCP connection grows, and whatever it
    // takes later looks as if the client had read it.
    let path = format!("{}/deaf-{}.sock", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    let listener = Listener::unix(path.as_ref(), 0o700, 128).unwrap();
    let house = TestServer::open(&ClientsConfig { timeouts, ..config() }, None, vec![listener]);
    let mut deaf = Client::new(UnixStream::connect(&path).unwrap());
    let mut neighbour = house.connect();
    neighbour.ask("echo a\n", "a\n");
    deaf.send("fill 10000000\n".repeat(10));
    wait_until("it is cut", || house.figures().slow_reader_kicks == 1);
    neighbour.ask("echo b\n", "b\n");
    wait_until("it has gone", || house.figures().current == 1);
}

#[test]
fn who_does_not_listen_is_not_heard() {
    let house = TestServer::with(&ClientsConfig { workers: 1, ..config() });
    let mut deaf = house.connect();
    let mut neighbour = house.connect();
    // Each request asks for more bytes than it has: if all were read, memory would grow.
    let lines = "fill 100000\n".repeat(1000);
    deaf.0.get_ref().set_write_timeout(Some(Duration::from_millis(200))).unwrap();
    let mut sent = 0;
    while let Ok(more) = deaf.0.get_mut().write(lines.as_bytes()) {
        sent += more as u64;
    }
    neighbour.ask("echo b\n", "b\n");
    assert!(house.figures().bytes_read < sent / 2, "{sent} {:?}", house.figures());
    assert_eq!(house.figures().current, 2);
}

#[test]
fn busy_client_lets_others_in() {
    let house = TestServer::with(&ClientsConfig { workers: 1, ..config() });
    let mut busy = house.connect();
    let mut neighbour = house.connect();
    let mut sender = busy.0.get_ref().try_clone().unwrap();
    let lines = "echo a\n".repeat(1_000_000);
    std::thread::scope(|scope| {
        scope.spawn(move || sender.write_all(lines.as_bytes()).unwrap());
        let reader = scope.spawn(move || busy.expect("a\n".repeat(1_000_000)));
        while !reader.is_finished() {
            neighbour.ask("echo b\n", "b\n");
        }
    });
    assert!(house.figures().yields > 0);
}

#[test]
fn claimed_lengths_take_no_memory() {
    let house = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let clients: Vec<_> = (0..50)
        .map(|_| {
            let mut client = house.connect();
            client.send("echo a\nbody 1000000000\n");
            client.expect("a\n");
            client
        })
        .collect();
    assert_eq!((clients.len(), house.figures().read_buf_oom), (50, 0));
}

#[test]
fn memory_for_requests_ends() {
    let house = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let mut greedy = house.connect();
    let mut neighbour = house.connect();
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
    assert_eq!(house.figures().read_buf_oom, 1);
    neighbour.ask("body 3\n\u{1}\u{1}\u{1}", "got 3 3\n");
    // The memory of the closed client is free again.
    let len = 300_000;
    neighbour.send(format!("body {len}\n"));
    neighbour.send(vec![1; len]);
    neighbour.expect(format!("got {len} {len}\n"));
}

#[test]
fn hog_makes_room_for_its_neighbour() {
    let house = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let mut hog = house.connect();
    let mut neighbour = house.connect();
    hog.send("body 900000\n");
    hog.send(vec![1; 800_000]);
    wait_until("it holds most", || house.figures().bytes_read >= 800_000);
    let len = 300_000;
    neighbour.send(format!("body {len}\n"));
    neighbour.send(vec![1; len]);
    neighbour.expect(format!("got {len} {len}\n"));
    hog.expect("SERVER_ERROR out of memory reading request\r\n");
    hog.expect_end();
    assert_eq!(house.figures().read_buf_oom, 1);
    drop(hog);
    wait_until("it has gone", || house.figures().current == 1);
    // All memory was released, and only once.
    let len = 1_000_000;
    neighbour.send(format!("body {len}\n"));
    neighbour.send(vec![1; len]);
    neighbour.expect(format!("got {len} {len}\n"));
}

#[test]
fn large_values_that_nobody_takes_are_paid_for() {
    // A Unix socket buffers little by itself.
    let path = format!("{}/pins-{}.sock", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    let listener = Listener::unix(path.as_ref(), 0o700, 128).unwrap();
    let config = ClientsConfig { buffers_bytes: 4 << 20, ..config() };
    let house = TestServer::open(&config, None, vec![listener]);
    let deaf = || {
        let mut client = Client::new(UnixStream::connect(&path).unwrap());
        client.0.get_ref().set_read_timeout(Some(PATIENCE)).unwrap();
        client.send("value\n");
        client
    };
    let value = Value::bytes();
    let paid: Vec<_> = (0..4).map(|_| deaf()).collect();
    let unpaid: Vec<_> = vec![deaf(), deaf()];
    wait_until("two are cut", || house.figures().read_buf_oom == 2);
    wait_until("and gone", || house.figures().current == 4);
    house.connect().ask("echo a\n", "a\n");
    let mut whole = 0;
    for mut client in paid.into_iter().chain(unpaid) {
        let mut read = vec![0; value.len()];
        whole += u32::from(client.0.read_exact(&mut read).is_ok_and(|()| read == value));
    }
    assert_eq!(whole, 4, "who was paid for reads all");
    deaf().expect(value);
}

#[test]
fn deaf_clients_make_room_for_who_writes() {
    let path = format!("{}/room-{}.sock", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    let listener = Listener::unix(path.as_ref(), 0o700, 128).unwrap();
    let config = ClientsConfig { buffers_bytes: 4 << 20, ..config() };
    let house = TestServer::open(&config, None, vec![listener]);
    // Each of the four clients that do not read holds a third of this.
    let len = 3 * Value::bytes().len();
    let write = || {
        let mut writer = house.connect();
        let stream = writer.0.get_mut();
        // Without room, the connection ends in the middle of the value.
        let _ = stream.write_all(format!("body {len}\n").as_bytes());
        let _ = stream.write_all(&vec![1; len]);
        let mut line = String::new();
        writer.0.read_line(&mut line).is_ok_and(|_| line.starts_with("got"))
    };
    let deaf = || {
        let mut client = Client::new(UnixStream::connect(&path).unwrap());
        client.send("value\n");
        client
    };
    let deaf: Vec<_> = (0..4).map(|_| deaf()).collect();
    let mut refused = 0;
    // At first, no client had time to read its value, and none holds more than the writer would.
    wait_until("there is no room", || !write());
    // After a while it shows that these clients read nothing.
    wait_until("there is room", || {
        refused += 1;
        write()
    });
    wait_until("as many have gone as must", || house.figures().current == 1);
    assert_eq!(house.figures().read_buf_oom, refused + 3, "and no other");
    drop(deaf);
}

#[test]
fn who_made_room_by_itself_stays() {
    let house = TestServer::with(&ClientsConfig { buffers_bytes: 1 << 20, ..config() });
    let mut hog = house.connect();
    let mut neighbour = house.connect();
    hog.ask("echo a\n", "a\n");
    neighbour.ask("echo a\n", "a\n");
    // The value is complete, and the worker is held before it answers.
    hog.send("stand\nbody 800000\n");
    hog.send(vec![1; 800_000]);
    wait_until("it holds most", || house.gate().is_held());
    // Room is made once for everything that the neighbour sends, in whatever pieces.
    let len = 300_000;
    let piece = 33_000;
    neighbour.send(format!("body {len}\n"));
    neighbour.send(vec![1; piece]);
    wait_until("the piece is there", || house.figures().bytes_read > 800_000 + piece as u64);
    neighbour.send(vec![1; len - piece]);
    neighbour.expect(format!("got {len} {len}\n"));
    house.gate().open();
    hog.expect("got 800000 800000\n");
    // The request to release memory is over: the client may hold some again.
    hog.send(format!("body {len}\n"));
    hog.send(vec![1; len]);
    hog.expect(format!("got {len} {len}\n"));
    assert_eq!(house.figures().read_buf_oom, 0);
}

#[test]
fn endless_request_is_refused() {
    let house = TestServer::new();
    let mut endless = house.connect();
    let mut neighbour = house.connect();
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
fn refused_client_reads_why() {
    let house = TestServer::new();
    let mut deaf = house.connect();
    // The client reads only after it has sent everything, long after it was refused.
    deaf.send(vec![b'a'; 4 * INPUT_KEPT_BYTES_MAX]);
    deaf.expect("CLIENT_ERROR line too long\r\n");
    let mut rest = Vec::new();
    assert_eq!(deaf.0.read_to_end(&mut rest).unwrap(), 0, "the end, and no reset");
}

#[test]
fn refused_client_is_heard_so_long_and_no_longer() {
    let house = TestServer::new();
    let mut drips = house.connect();
    let mut floods = house.connect();
    floods.send(vec![b'a'; INPUT_KEPT_BYTES_MAX + 1]);
    floods.expect("CLIENT_ERROR line too long\r\n");
    let more = vec![b'a'; 1 << 16];
    while floods.0.get_mut().write(&more).is_ok() {}
    let read = house.figures().bytes_read as usize;
    assert!(read <= LINGERING_CLOSE_BYTES_MAX + 2 * INPUT_KEPT_BYTES_MAX, "{read}");
    drips.send(vec![b'a'; INPUT_KEPT_BYTES_MAX + 1]);
    drips.expect("CLIENT_ERROR line too long\r\n");
    wait_until("it is cut", || {
        let _ = drips.0.get_mut().write(b"a");
        house.figures().current == 0
    });
}

#[test]
fn panic_ends_one_connection() {
    let house = TestServer::with(&ClientsConfig { workers: 1, ..config() });
    let mut one = house.connect();
    let mut neighbour = house.connect();
    one.send("echo lost\npanic\n");
    one.expect_end();
    neighbour.ask("echo b\n", "b\n");
    wait_until("its place is free", || house.figures().current == 1);
}
