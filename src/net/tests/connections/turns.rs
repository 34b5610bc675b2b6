//! Fairness: how many batches of a busy client a worker handles before another client gets its
//! turn, and what happens to input that arrives while a batch reads nothing.

use crate::echo::Gate;
use crate::house::{TestServer, config};
use crate::wait_until;
use ringcached_net::{ClientsConfig, INPUT_BYTES};
use std::io::Write;
use std::net::Shutdown;
use std::thread;

/// The most batches of a busy client while another client waits.
const TURNS_MAX: u64 = 4;

#[test]
fn busy_client_has_few_turns_before_its_neighbour() {
    let house = TestServer::with(&ClientsConfig { workers: 1, ..config() });
    let mut busy = house.connect();
    let mut neighbour = house.connect();
    neighbour.ask("echo here\n", "here\n");
    let turns = 64;
    let lines = turns as usize * INPUT_BYTES / "echo a\n".len();
    let flood = "echo a\n".repeat(lines);
    let mut sender = busy.0.get_ref().try_clone().unwrap();
    thread::scope(|scope| {
        scope.spawn(move || {
            sender.write_all(flood.as_bytes()).unwrap();
            sender.write_all(b"hold\n").unwrap();
            sender.write_all(flood.as_bytes()).unwrap();
        });
        scope.spawn(|| busy.expect("a\n".repeat(2 * lines)));
        // The worker is held in the middle of the flood while the neighbour sends its request.
        let gate: &Gate = house.gate();
        wait_until("the worker stands", || gate.is_held());
        let before = gate.turns();
        neighbour.send("turns\n");
        gate.open();
        let between = neighbour.number() - before;
        assert!(between <= TURNS_MAX, "{between} turns");
    });
    assert!(house.gate().turns() >= 2 * turns, "it was busy before and after");
}

#[test]
fn values_one_after_another_are_not_one_turn() {
    // The operating system decides how much of the flood is available at once, so the test runs
    // several times.
    for _ in 0..10 {
        let between = turns_before_a_neighbour();
        assert!(between <= 3 * TURNS_MAX, "{between} turns");
    }
}

/// How many batches of a client with many large values are handled before its neighbour is. The
/// head of each value counts as one.
fn turns_before_a_neighbour() -> u64 {
    let house = TestServer::with(&ClientsConfig { workers: 1, ..config() });
    let mut busy = house.connect();
    let mut neighbour = house.connect();
    let mut holds = house.connect();
    for client in [&mut busy, &mut neighbour, &mut holds] {
        client.ask("echo here\n", "here\n");
    }
    let len = 100_000;
    let count = 30;
    let body = [format!("body {len}\n").as_bytes(), &vec![1; len]].concat();
    let flood = body.repeat(count);
    let answers = format!("got {len} {len}\n").repeat(count);
    // The operating system enlarges the receive buffer step by step.
    for _ in 0..5 {
        busy.send(&flood);
        busy.expect(&answers);
    }
    holds.send("hold\n");
    wait_until("the worker stands", || house.gate().is_held());
    // Fill the receive buffer before the worker looks at the first value.
    busy.0.get_ref().set_nonblocking(true).unwrap();
    let mut sent = 0;
    while let Ok(more) = busy.0.get_mut().write(&flood[sent..]) {
        sent += more;
        if sent == flood.len() {
            break;
        }
    }
    busy.0.get_ref().set_nonblocking(false).unwrap();
    let before = house.gate().turns();
    // The neighbour is handled after the busy client.
    neighbour.send("turns\n");
    house.gate().open();
    let between = neighbour.number() - before;
    busy.send(&flood[sent..]);
    busy.expect(&answers);
    between
}

#[test]
fn what_comes_while_a_client_waits_is_read_later() {
    for ends in [false, true] {
        let house = TestServer::with(&ClientsConfig { workers: 1, ..config() });
        let mut waiting = house.connect();
        let mut neighbour = house.connect();
        waiting.send("later\n");
        wait_until("it waits", || house.gate().is_held());
        waiting.send("echo and more\n");
        if ends {
            waiting.0.get_ref().shutdown(Shutdown::Write).unwrap();
        }
        // By now the worker has seen the event for this input, and gets no second one.
        neighbour.ask("echo here\n", "here\n");
        house.gate().open();
        waiting.expect("later\nand more\n");
        if ends { waiting.expect_end() } else { waiting.ask("echo still here\n", "still here\n") }
    }
}
