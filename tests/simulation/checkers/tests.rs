//! Short histories that the checkers must accept or reject.

use crate::checkers::history::History;
use crate::harness::client::BatchResult;
use crate::harness::conditions::Conditions;
use crate::harness::requests::Request;
use crate::harness::workload::initial_count;
use ringcached_history::{Command, Form};

/// A history in which one request for one key follows the other.
struct Script {
    history: History,
    key: &'static str,
    now_ms: u64,
    pause_ms: u64,
}

impl Script {
    fn new(conditions: Conditions, key: &'static str) -> Self {
        Self { history: History::new(0, true, conditions), key, now_ms: 0, pause_ms: 1000 }
    }

    fn ask(self, command: Command, reply: &str) -> Self {
        self.slow(command, reply, |script| script)
    }

    /// A request that is in flight during `meanwhile`.
    fn slow(mut self, command: Command, reply: &str, meanwhile: impl FnOnce(Self) -> Self) -> Self {
        let keys = vec![self.key.to_owned()];
        let request = Request { command, keys, form: Form::Classic, ttl: 0, number: 0 };
        self.now_ms += self.pause_ms;
        let batch = self.history.begin(0, vec![request], self.now_ms);
        self = meanwhile(self);
        self.history.end(batch, &BatchResult::Answer(format!("{reply}\r\n")), 0, self.now_ms);
        self
    }

    fn set(self, value: u64) -> Self {
        self.ask(Command::Set { value }, "STORED")
    }

    fn append(self, piece: u64, reply: &str) -> Self {
        self.ask(Command::Extend { front: false, piece }, reply)
    }

    /// An increment that returns `count`, and would have created incarnation `request`.
    fn increment(self, request: u64, count: u64) -> Self {
        self.ask(Command::Increment { initial: Some(initial_count(request)) }, &count.to_string())
    }

    fn hit(self, value: &str) -> Self {
        let reply = format!("VALUE {} 0 {}\r\n{value}\r\nEND", self.key, value.len());
        self.ask(Command::Get { token: false }, &reply)
    }

    fn miss(self) -> Self {
        self.ask(Command::Get { token: false }, "END")
    }

    fn gets(self, value: u64, version: u64) -> Self {
        let reply = format!("VALUE {} 0 1 {version}\r\n{value}\r\nEND", self.key);
        self.ask(Command::Get { token: true }, &reply)
    }

    /// A `set` of 1 that is in flight during `meanwhile`, and is then acknowledged with version 20.
    fn slow_set(mut self, meanwhile: impl FnOnce(Self) -> Self) -> Self {
        let keys = vec![self.key.to_owned()];
        let command = Command::Set { value: 1 };
        let request = Request { command, keys, form: Form::Meta, ttl: 0, number: 0 };
        let batch = self.history.begin(1, vec![request], self.now_ms);
        self = meanwhile(self);
        let reply = BatchResult::Answer(format!("HD c20 k{}\r\n", self.key));
        self.history.end(batch, &reply, 0, self.now_ms);
        self
    }

    fn outage(mut self, owners: usize) -> Self {
        self.history.record_outage(owners);
        self
    }

    fn cut(mut self) -> Self {
        self.history.begin_partition();
        self
    }

    fn heal(mut self) -> Self {
        self.history.end_partition();
        self
    }

    fn settle(mut self) -> Self {
        self.history.begin_final_reads();
        self
    }

    /// What the checks of a run without a two-sided partition report.
    fn problems(&self) -> String {
        let verdict = self.history.verdict(false);
        [verdict.impossible, verdict.violations].concat().join("\n")
    }

    /// What is reported even after a two-sided partition.
    fn problems_despite_partition(&self) -> String {
        self.history.verdict(false).impossible.join("\n")
    }
}

fn full(key: &'static str) -> Script {
    Script::new(Conditions::Full, key)
}

#[test]
fn only_a_key_that_may_be_forgotten_may_miss() {
    let problems = |conditions, key| Script::new(conditions, key).set(1).miss().problems();
    assert!(problems(Conditions::Ample, "key-1").contains("is lost"));
    assert!(problems(Conditions::Expiring, "key-2").contains("is lost"));
    assert_eq!(problems(Conditions::Expiring, "key-1"), "");
    assert_eq!(problems(Conditions::Full, "key-2"), "");
}

#[test]
fn a_value_may_return_after_a_miss_unless_it_was_replaced() {
    assert_eq!(full("key-0").set(1).miss().hit("1").problems(), "");
    assert!(full("key-0").set(1).set(2).miss().hit("1").problems().contains("stale read"));
}

#[test]
fn a_value_must_not_return_after_a_change_found_nothing() {
    for (command, reply) in [
        (Command::Replace { value: 2 }, "NOT_STORED"),
        (Command::Cas { token: 1, value: 2 }, "NOT_FOUND"),
        (Command::Touch { seconds: 0 }, "NOT_FOUND"),
        (Command::Delete, "NOT_FOUND"),
    ] {
        let after = |reply| full("key-0").set(1).ask(command.clone(), reply).hit("1").problems();
        assert!(after(reply).contains("found missing"), "{command:?}");
        assert_eq!(after("SERVER_ERROR timeout"), "");
    }
}

#[test]
fn a_counter_may_start_again_but_not_go_back() {
    let first = initial_count(1);
    let counted = || full("count-0").increment(1, first).increment(2, first + 1);
    let restarted = || counted().miss().increment(3, initial_count(3));
    assert_eq!(restarted().increment(4, initial_count(3) + 1).problems(), "");
    assert!(restarted().increment(4, first + 2).problems().contains("earlier incarnation"));
    assert!(counted().hit(&first.to_string()).problems().contains("went back"));
    assert!(counted().increment(3, first + 1).problems().contains("counted twice"));
    assert!(counted().increment(3, first + 3).problems().contains("more than was requested"));
    let missing =
        counted().ask(Command::Increment { initial: Some(initial_count(3)) }, "NOT_FOUND");
    assert!(missing.hit(&(first + 1).to_string()).problems().contains("found missing"));
}

#[test]
fn a_growing_value_may_lose_only_its_oldest_pieces() {
    let grown = || full("tail-0").append(1, "STORED").append(2, "STORED").append(3, "STORED");
    assert_eq!(grown().miss().hit("<2><3>").problems(), "");
    assert!(grown().hit("<1><2>").problems().contains("a piece is lost"));
    assert!(grown().hit("<1><3>").problems().contains("a piece is lost"));
    assert!(grown().append(4, "NOT_STORED").hit("<1><2><3>").problems().contains("found missing"));
}

#[test]
fn after_a_partition_only_final_reads_must_be_fresh() {
    let replaced = || full("key-0").set(1).set(2);
    assert_eq!(replaced().hit("1").settle().miss().hit("2").problems_despite_partition(), "");
    assert!(replaced().settle().hit("1").problems_despite_partition().contains("old value"));
    assert!(replaced().settle().hit("2").hit("1").problems_despite_partition().contains("differ"));
}

#[test]
fn another_side_may_only_have_a_refused_value_that_was_in_flight() {
    let refuse = |script: Script, meanwhile: fn(Script) -> Script| {
        script.slow(Command::Add { value: 2 }, "NOT_STORED", meanwhile)
    };
    let stored = || full("key-0").set(1);
    for script in
        [refuse(stored(), Script::cut).hit("2"), refuse(stored().cut(), |script| script.hit("2"))]
    {
        assert_eq!(script.problems_despite_partition(), "");
        assert!(script.problems().contains("the other refused"));
    }
    for script in [
        refuse(stored(), |script| script).cut().hit("2"),
        refuse(stored().cut(), |script| script).hit("2"),
        refuse(stored(), Script::cut).heal().hit("2"),
        refuse(stored().cut().hit("2"), |script| script),
        refuse(stored(), |script| script.outage(2)).hit("2"),
    ] {
        assert!(script.problems_despite_partition().contains("not written yet"));
    }
}

#[test]
fn another_side_may_only_count_an_increment_that_was_in_flight() {
    let first = initial_count(1);
    let count = |script: Script, meanwhile: &dyn Fn(Script) -> Script| {
        let command = Command::Increment { initial: Some(initial_count(2)) };
        script.slow(command, &initial_count(2).to_string(), meanwhile)
    };
    let counted = || full("count-0").increment(1, first);
    let read = |script: Script, count: u64| script.hit(&count.to_string());
    let both = count(counted().cut(), &|script| read(script, first + 1));
    assert_eq!(both.problems_despite_partition(), "");
    assert!(both.problems().contains("counted on both sides"));
    for script in [
        count(counted(), &|script| read(script, first + 1)),
        count(counted().cut(), &|script| read(script, first + 2)),
        read(count(counted().cut(), &|script| script), first + 1),
    ] {
        assert!(script.problems_despite_partition().contains("more than was requested"));
    }
}

#[test]
fn writes_at_almost_the_same_time_may_win_in_either_order() {
    let script = Script { pause_ms: 10, ..full("key-0") };
    assert_eq!(script.set(1).set(2).settle().hit("1").problems_despite_partition(), "");
}

const TWO_VERSIONS: &str = "1 is 10, 20 is 1";

#[test]
fn a_write_that_a_failover_has_undone_gets_a_second_version() {
    let problems = |meanwhile: fn(Script) -> Script| full("key-0").slow_set(meanwhile).problems();
    assert_eq!(problems(|script| script.gets(1, 10).outage(2)), "");
    assert_eq!(problems(|script| script.gets(1, 10).outage(2).set(2)), "");
    assert_eq!(problems(|script| script.outage(3).gets(1, 10)), "");
    assert_eq!(problems(|script| script.cut().gets(1, 10).set(2).heal()), "");
}

#[test]
fn a_later_read_shows_the_second_version_of_a_write_whose_reply_has_none() {
    let problems = |script: Script| {
        let set = script.slow(Command::Set { value: 1 }, "STORED", |script| script.gets(1, 10));
        set.gets(1, 20).problems()
    };
    assert_eq!(problems(full("key-0").cut()), "");
    assert!(problems(full("key-0")).contains(TWO_VERSIONS));
}

#[test]
fn a_set_must_not_be_executed_twice_because_of_a_fault_at_another_time() {
    let twice = |script: Script| script.slow_set(|script| script.gets(1, 10));
    for script in [
        twice(full("key-0").outage(3)),
        twice(full("key-0")).outage(3),
        twice(full("key-0").cut().heal()),
        twice(full("key-0")).cut(),
    ] {
        assert!(script.problems().contains(TWO_VERSIONS), "{:?}", script.history);
    }
}

#[test]
fn a_set_must_not_be_executed_again_if_the_next_primary_had_it() {
    let problems = |meanwhile: fn(Script) -> Script| full("key-0").slow_set(meanwhile).problems();
    // The only replica has answered the read.
    assert!(problems(|script| script.outage(2).gets(1, 10)).contains(TWO_VERSIONS));
    // All owners have acknowledged a later write.
    assert!(problems(|script| script.gets(1, 10).set(2).outage(3)).contains(TWO_VERSIONS));
    assert!(problems(|script| script.gets(1, 10).set(2).cut()).contains(TWO_VERSIONS));
}
