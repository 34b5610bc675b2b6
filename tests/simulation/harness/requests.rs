//! Requests of clients, what they ask of each key, and how their replies are read.

use ringcached_history::{Command, Done, Form, Observed, piece_text};
use std::fmt::Write;

/// A request.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub(crate) command: Command,
    pub(crate) keys: Vec<String>,
    pub(crate) form: Form,
    /// The TTL of an item that the request stores or creates: 0 for none, -1 for already expired.
    pub(crate) ttl: i64,
    /// A number that no other request has.
    pub(crate) number: u64,
}

/// The result of a request for one of its keys.
#[derive(Clone, Debug)]
pub(crate) enum RequestResult {
    Done(Done),
    /// The result is unknown.
    Unknown,
    /// A reply that does not belong to this request.
    Unexpected(String),
}

impl RequestResult {
    const MISS: Self = Self::Done(Done::unchanged(Observed::Nothing));
}

impl Request {
    /// Appends the request as a client sends it.
    pub(crate) fn encode(&self, out: &mut String) {
        let key = &self.keys[0];
        let number = self.number;
        let form = self.form;
        let ttl = self.ttl;
        let is_meta = matches!(form, Form::Meta | Form::Quiet);
        let end = match form {
            Form::Classic => "",
            Form::Noreply => " noreply",
            Form::Meta => " c k",
            Form::Quiet => &format!(" c k q O{number}"),
        };
        let store = |verb: &str, flags: &str, token: String, value: String| {
            if is_meta {
                format!("ms {key} {}{end}{flags}{token}\r\n{value}\r\n", value.len())
            } else {
                format!("{verb} {key} 0 {ttl} {}{token}{end}\r\n{value}\r\n", value.len())
            }
        };
        let no_token = String::new;
        let text = match &self.command {
            Command::Set { value } => {
                store("set", &format!(" T{ttl}"), no_token(), value.to_string())
            }
            Command::Add { value } => {
                store("add", &format!(" ME T{ttl}"), no_token(), value.to_string())
            }
            Command::Replace { value } => {
                store("replace", &format!(" MR T{ttl}"), no_token(), value.to_string())
            }
            Command::Cas { token, value } => {
                let token = if is_meta { format!(" C{token}") } else { format!(" {token}") };
                store("cas", &format!(" T{ttl}"), token, value.to_string())
            }
            Command::Extend { front, piece } => {
                let (verb, mode) = if *front { ("prepend", "MP") } else { ("append", "MA") };
                store(verb, &format!(" {mode} N{ttl}"), no_token(), piece_text(*piece))
            }
            Command::Delete if is_meta => format!("md {key}{}\r\n", end.replace(" c", "")),
            Command::Delete => format!("delete {key}{end}\r\n"),
            Command::Get { .. } if is_meta => {
                let mut all = String::new();
                for key in &self.keys {
                    let _ = write!(all, "mg {key} v{end}\r\n");
                }
                if form == Form::Quiet { all + "mn\r\n" } else { all }
            }
            Command::Get { token } => {
                format!("{} {}\r\n", if *token { "gets" } else { "get" }, self.keys.join(" "))
            }
            Command::GetAndTouch { token, seconds } => {
                let verb = if *token { "gats" } else { "gat" };
                format!("{verb} {seconds} {}\r\n", self.keys.join(" "))
            }
            Command::Touch { seconds } => format!("touch {key} {seconds}{end}\r\n"),
            Command::Increment { initial: Some(initial) } if is_meta => {
                format!("ma {key} v{end} N{ttl} J{initial}\r\n")
            }
            Command::Increment { .. } => format!("incr {key} 1{end}\r\n"),
            Command::Flush { delay: 0 } => "flush_all\r\n".to_owned(),
            Command::Flush { delay } => format!("flush_all {delay}\r\n"),
        };
        out.push_str(&text);
    }

    /// Reads the replies to this request, and returns one result for each key.
    fn parse_replies(&self, lines: &mut Lines<'_>) -> Vec<RequestResult> {
        match &self.command {
            Command::Get { .. } if self.form == Form::Quiet => self.parse_quiet_hits(lines),
            Command::Get { .. } if self.form == Form::Meta => vec![meta_read(lines.next(), lines)],
            Command::Get { .. } | Command::GetAndTouch { .. } => self.parse_values(lines),
            _ => vec![self.parse_single_reply(lines)],
        }
    }

    fn parse_single_reply(&self, lines: &mut Lines<'_>) -> RequestResult {
        let line = match self.form {
            Form::Noreply => return RequestResult::Unknown,
            Form::Quiet => match lines.next_if(|line| self.is_answered_by(line)) {
                None => return RequestResult::Done(Done::written(&self.command, None)),
                Some(line) => line,
            },
            Form::Classic | Form::Meta => lines.next(),
        };
        let first = line.split(' ').next().unwrap_or_default();
        match (&self.command, first) {
            (_, "SERVER_ERROR") => RequestResult::Unknown,
            (Command::Increment { .. }, "VA") => match meta_read(line, lines) {
                RequestResult::Done(done) => RequestResult::Done(Done { wrote: true, ..done }),
                other => other,
            },
            _ => match Done::from_status(&self.command, first, token(line)) {
                Some(done) => RequestResult::Done(done),
                None => RequestResult::Unexpected(line.to_owned()),
            },
        }
    }

    fn is_answered_by(&self, line: &str) -> bool {
        line.split(' ').any(|word| word.strip_prefix('O') == Some(&self.number.to_string()))
    }

    /// Only existing keys are answered.
    fn parse_quiet_hits(&self, lines: &mut Lines<'_>) -> Vec<RequestResult> {
        let is_reply_for = |key: &str, line: &str| {
            self.is_answered_by(line)
                && line.split(' ').any(|word| word.strip_prefix('k') == Some(key))
        };
        let mut results = Vec::new();
        for key in &self.keys {
            results.push(match lines.next_if(|line| is_reply_for(key, line)) {
                None => RequestResult::MISS,
                Some(line) => meta_read(line, lines),
            });
        }
        match lines.next() {
            "MN" => results,
            other => vec![RequestResult::Unexpected(other.to_owned()); self.keys.len()],
        }
    }

    fn parse_values(&self, lines: &mut Lines<'_>) -> Vec<RequestResult> {
        let mut results = vec![RequestResult::MISS; self.keys.len()];
        loop {
            let line = lines.next();
            let words: Vec<&str> = line.split(' ').collect();
            match words[..] {
                ["END"] => return results,
                ["SERVER_ERROR", ..] => return vec![RequestResult::Unknown; self.keys.len()],
                ["VALUE", key, _, _, ..] if self.keys.iter().any(|known| known == key) => {
                    let position = self.keys.iter().position(|known| known == key).unwrap();
                    let version = words.get(4).and_then(|token| token.parse().ok());
                    let observed = Observed::Value(lines.next().to_owned());
                    results[position] =
                        RequestResult::Done(Done { observed, wrote: false, version });
                }
                _ => return vec![RequestResult::Unexpected(line.to_owned()); self.keys.len()],
            }
        }
    }
}

/// Reads the replies to all requests of a batch.
pub(crate) fn parse_batch(requests: &[Request], answers: &str) -> Vec<Vec<RequestResult>> {
    // If some requests are quiet, it is unclear which one an error belongs to.
    let is_quiet = requests.iter().any(|request| request.form == Form::Quiet);
    if is_quiet && answers.lines().any(|line| line.starts_with("SERVER_ERROR")) {
        return requests
            .iter()
            .map(|request| vec![RequestResult::Unknown; request.keys.len()])
            .collect();
    }
    let mut lines = Lines(answers);
    let mut results: Vec<_> =
        requests.iter().map(|request| request.parse_replies(&mut lines)).collect();
    if !lines.0.is_empty() {
        results.push(vec![RequestResult::Unexpected(lines.0.to_owned())]);
    }
    results
}

fn meta_read(line: &str, lines: &mut Lines<'_>) -> RequestResult {
    match line.split(' ').next() {
        Some("VA") => {
            let observed = Observed::Value(lines.next().to_owned());
            RequestResult::Done(Done { observed, wrote: false, version: token(line) })
        }
        Some("EN" | "NF") => RequestResult::MISS,
        Some("SERVER_ERROR") => RequestResult::Unknown,
        _ => RequestResult::Unexpected(line.to_owned()),
    }
}

fn token(line: &str) -> Option<u64> {
    line.split(' ').find_map(|word| word.strip_prefix('c')?.parse().ok())
}

/// Replies, line by line.
struct Lines<'a>(&'a str);

impl<'a> Lines<'a> {
    /// The next line; empty if there is none.
    fn next(&mut self) -> &'a str {
        let (line, rest) = self.0.split_once("\r\n").unwrap_or((self.0, ""));
        self.0 = rest;
        line
    }

    fn next_if(&mut self, matches: impl Fn(&str) -> bool) -> Option<&'a str> {
        let mut rest = Lines(self.0);
        let line = rest.next();
        let found = matches(line);
        if found {
            *self = rest;
        }
        found.then_some(line)
    }
}
