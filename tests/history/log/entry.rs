//! Parses one line of a log.

use crate::{Command, Done, Form, Observed, Operation};
use std::io;
use std::ops::Range;
use std::str::{FromStr, SplitAsciiWhitespace};

/// A node executes no request that was forwarded longer ago.
pub(super) const DEADLINE_US: u64 = 5_000_000;

/// The failures after which a request must not have been executed.
const NOT_EXECUTED: [&str; 3] =
    ["NOT_SENT", "SERVER_ERROR not enough live nodes", "SERVER_ERROR write refused"];

/// One line. Times are in microseconds.
pub(super) enum Entry<'a> {
    Forgettable,
    Request { node: &'a str, key: &'a str, operation: Operation, has_failed: bool },
    Fault,
    Maintenance,
    Recovered,
    Resumed(Stall),
    Token(u64),
    Settled { at: u64 },
}

impl<'a> Entry<'a> {
    /// Each request is a batch of its own, whose number is the `offset` of its line.
    pub(super) fn parse(line: &'a str, offset: u64) -> io::Result<Self> {
        entry(line, offset).ok_or_else(|| {
            io::Error::new(io::ErrorKind::InvalidData, format!("this line makes no sense: {line}"))
        })
    }
}

/// A time during which a node read no requests, because it was frozen or starting.
pub(super) struct Stall {
    pub(super) node: String,
    pub(super) span: Range<u64>,
}

fn entry(line: &str, offset: u64) -> Option<Entry<'_>> {
    let mut words = Words::new(line);
    let at = words.time_us()?;
    Some(match words.text()? {
        "forgettable" => Entry::Forgettable,
        "request" => request(words, line.split_once('>')?.1.trim_start(), at, offset)?,
        "fault" => Entry::Fault,
        "maintenance" => Entry::Maintenance,
        "recovered" => Entry::Recovered,
        "resumed" => {
            Entry::Resumed(Stall { node: words.text()?.to_owned(), span: words.time_us()?..at })
        }
        "token" => Entry::Token(words.number()?),
        "settled" => Entry::Settled { at },
        _ => return None,
    })
}

fn request<'a>(mut words: Words<'a>, reply: &str, ended: u64, batch: u64) -> Option<Entry<'a>> {
    let began = words.time_us()?;
    let client = words.number()?;
    let node = words.text()?;
    let verb = words.text()?;
    let key = words.text()?;
    let ttl = words.number().unwrap_or(0);
    let command = command(verb, ttl, words)?;
    let is_refused = NOT_EXECUTED.iter().any(|start| reply.starts_with(start));
    let has_failed =
        is_refused || reply.starts_with("NO_REPLY") || reply.starts_with("SERVER_ERROR");
    let done = if has_failed {
        is_refused.then_some(Done::unchanged(Observed::NotRead))
    } else {
        Some(result(&command, Words::new(reply))?)
    };
    let operation = Operation {
        client,
        command,
        form: Form::Classic,
        ttl,
        batch,
        position: 0,
        began,
        ended,
        began_ms: began / 1000,
        ended_ms: ended / 1000,
        deadline: done.is_none().then_some(ended + DEADLINE_US),
        done,
    };
    Some(Entry::Request { node, key, operation, has_failed })
}

fn command(verb: &str, ttl: i64, mut words: Words<'_>) -> Option<Command> {
    let seconds = ttl.try_into().unwrap_or(0);
    Some(match verb {
        "set" => Command::Set { value: words.number()? },
        "add" => Command::Add { value: words.number()? },
        // Either needs an item, and changes the number that its value starts with.
        "replace" | "prepend" => Command::Replace { value: words.number()? },
        "cas" => Command::Cas { value: words.number()?, token: words.number()? },
        "delete" => Command::Delete,
        "gets" => Command::Get { token: true },
        "gats" => Command::GetAndTouch { token: true, seconds },
        "touch" => Command::Touch { seconds },
        "incr" => Command::Increment { initial: None },
        _ => return None,
    })
}

fn result(command: &Command, mut reply: Words<'_>) -> Option<Done> {
    let status = reply.text()?;
    if !matches!(command, Command::Get { .. } | Command::GetAndTouch { .. }) {
        return Done::from_status(command, status, None);
    }
    match status {
        "END" => Some(Done::unchanged(Observed::Nothing)),
        "VALUE" => {
            let observed = Observed::Value(reply.number::<u64>()?.to_string());
            Some(Done { observed, wrote: false, version: Some(reply.number()?) })
        }
        _ => None,
    }
}

struct Words<'a>(SplitAsciiWhitespace<'a>);

impl<'a> Words<'a> {
    fn new(text: &'a str) -> Self {
        Self(text.split_ascii_whitespace())
    }

    fn text(&mut self) -> Option<&'a str> {
        self.0.next()
    }

    fn number<T: FromStr>(&mut self) -> Option<T> {
        self.text()?.parse().ok()
    }

    fn time_us(&mut self) -> Option<u64> {
        self.number().map(|seconds: f64| (seconds * 1e6).round() as u64)
    }
}
