//! Draws the requests of clients from the seed.

use crate::harness::conditions::Conditions;
use crate::harness::random::Random;
use crate::harness::requests::Request;
use ringcached_history::{Command, Form};
use std::collections::{BTreeMap, BTreeSet};

/// Keys that all clients write.
const KEYS: usize = 12;
const COUNTERS: usize = 4;

/// Keys that get a request only every few seconds, so that their items have time to expire or be
/// evicted. One in `RARE_EVERY` requests goes to them, unless nodes forget nothing.
const RARE_KEYS: usize = 200;
const RARE_EVERY: usize = 12;

/// The most requests in one batch.
const BATCH_REQUESTS_MAX: usize = 5;

/// Pieces that one growing value takes before the next key is used.
const PIECES_PER_KEY: u64 = 40;

/// The most keys in one multiget.
const MULTIGET_KEYS_MAX: usize = 5;

/// In runs with flushes, one in this many batches ends with one.
const FLUSH_EVERY: usize = 400;

/// How often the hot keys are read, compared with how often they are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mix {
    /// They change too often to be mirrored for long.
    Even,
    /// The same requests with pauses between them, which makes a run much cheaper.
    Sparse,
    /// Each node also has a client that only reads, and so goes on while writes wait.
    MostlyReads,
}

/// Draws the requests of one run.
#[derive(Debug)]
pub(crate) struct Workload {
    pub(crate) conditions: Conditions,
    /// Whether clients flush now and then.
    pub(crate) flushes: bool,
    /// Whether some flushes are delayed.
    pub(crate) delayed_flushes: bool,
    requests_drawn: u64,
    adds: u64,
    /// How many pieces each client has added to its own keys.
    pieces: BTreeMap<usize, u64>,
    /// Clients that have just flushed, and read all keys next.
    flushed: BTreeSet<usize>,
}

impl Workload {
    pub(crate) fn new(conditions: Conditions, flushes: bool, delayed_flushes: bool) -> Self {
        let requests_drawn = 0;
        let adds = 0;
        let pieces = BTreeMap::new();
        Self {
            conditions,
            flushes,
            delayed_flushes,
            requests_drawn,
            adds,
            pieces,
            flushed: BTreeSet::new(),
        }
    }

    /// Draws the next batch of a client. `tokens` holds the known CAS token of each key.
    pub(crate) fn draw(
        &mut self,
        random: &mut Random,
        client: usize,
        tokens: &BTreeMap<String, u64>,
    ) -> Vec<Request> {
        if self.flushed.remove(&client) {
            let keys = (0..KEYS).map(|number| format!("key-{number}")).collect();
            return vec![self.read_all(keys)];
        }
        let count = match random.below(10) {
            0..6 => 1,
            _ => 2 + random.below(BATCH_REQUESTS_MAX - 1),
        };
        let hot_key = random.below(KEYS);
        let mut requests = Vec::new();
        for _ in 0..count {
            let key = if self.conditions != Conditions::Ample && random.below(RARE_EVERY) == 0 {
                format!("rare-{}", random.below(RARE_KEYS))
            } else if random.below(2) == 0 {
                format!("key-{hot_key}")
            } else {
                format!("key-{}", random.below(KEYS))
            };
            let mut request = self.draw_request(random, client, &key, tokens);
            self.shorten_ttl(random, &mut request);
            requests.push(request);
        }
        if self.flushes && random.below(FLUSH_EVERY) == 0 {
            self.flushed.insert(client);
            let delay = if self.delayed_flushes && random.below(3) == 0 { 2 } else { 0 };
            requests.push(self.single_key("*".into(), Command::Flush { delay }, Form::Classic));
        }
        requests
    }

    fn draw_request(
        &mut self,
        random: &mut Random,
        client: usize,
        key: &str,
        tokens: &BTreeMap<String, u64>,
    ) -> Request {
        let value = self.next_value();
        let form = if random.below(2) == 0 { Form::Classic } else { Form::Meta };
        let key = key.to_owned();
        match random.below(100) {
            0..16 => self.single_key(key, Command::Set { value }, any_form(random)),
            16..18 => self.single_key(key, Command::Replace { value }, form),
            18..30 => match tokens.get(&key) {
                Some(&token) => self.single_key(key, Command::Cas { token, value }, form),
                None => self.single_key(key, Command::Get { token: true }, form),
            },
            30..36 => self.single_key(key, Command::Delete, any_form(random)),
            36..40 => self.single_key(key, Command::Add { value }, form),
            40..45 => self.single_key(key, Command::Get { token: false }, Form::Classic),
            45..61 => {
                let key = self.any_key(random, key);
                self.single_key(key, Command::Get { token: true }, form)
            }
            61..69 => self.draw_multiget(random, key),
            69..74 => {
                let token = random.below(2) == 0;
                let seconds = draw_ttl(random);
                self.single_key(key, Command::GetAndTouch { token, seconds }, Form::Classic)
            }
            74..77 => {
                let seconds = draw_ttl(random);
                self.single_key(key, Command::Touch { seconds }, Form::Classic)
            }
            77..87 => {
                let key = format!("count-{}", random.below(COUNTERS));
                self.increment(key, form)
            }
            87..95 => {
                let pieces = self.pieces.entry(client).or_default();
                *pieces += 1;
                let key = append_key(client, *pieces);
                self.extend(random, key, form)
            }
            _ => {
                self.adds += random.below(2) as u64;
                self.single_key(format!("add-{}", self.adds), Command::Add { value }, form)
            }
        }
    }

    /// A read of a few hot keys. Most of them have no short TTL, and so are usually there.
    pub(crate) fn draw_read(&mut self, random: &mut Random) -> Request {
        let first = 2 * random.below(KEYS / 2) + usize::from(random.below(6) == 0);
        let keys = (0..=random.below(3)).map(|more| format!("key-{}", (first + 2 * more) % KEYS));
        let mut keys: Vec<String> = keys.collect();
        if random.below(8) == 0 {
            keys.push(format!("count-{}", random.below(COUNTERS)));
        }
        let form = if random.below(2) == 0 { Form::Classic } else { Form::Quiet };
        self.request(keys, Command::Get { token: true }, form)
    }

    /// A request for several keys.
    fn draw_multiget(&mut self, random: &mut Random, key: String) -> Request {
        let mut keys = vec![key];
        for _ in 0..=random.below(MULTIGET_KEYS_MAX - 1) {
            let key = format!("key-{}", random.below(KEYS));
            let key = self.any_key(random, key);
            if !keys.contains(&key) {
                keys.push(key);
            }
        }
        let (command, form) = match random.below(4) {
            0 => (Command::Get { token: false }, Form::Classic),
            1 => (Command::Get { token: true }, Form::Classic),
            2 => (Command::GetAndTouch { token: true, seconds: draw_ttl(random) }, Form::Classic),
            _ => (Command::Get { token: true }, Form::Quiet),
        };
        self.request(keys, command, form)
    }

    /// Returns `key`, or a key of another kind.
    fn any_key(&self, random: &mut Random, key: String) -> String {
        match random.below(6) {
            0 => format!("count-{}", random.below(COUNTERS)),
            1 if !self.pieces.is_empty() => {
                let client = random.below(self.pieces.len());
                self.pieces
                    .iter()
                    .nth(client)
                    .map_or(key, |(&client, &pieces)| append_key(client, pieces))
            }
            2 => format!("add-{}", self.adds),
            _ => key,
        }
    }

    /// A request that reads all these keys.
    pub(crate) fn read_all(&mut self, keys: Vec<String>) -> Request {
        self.request(keys, Command::Get { token: true }, Form::Quiet)
    }

    /// A value for the next request that no other request writes.
    pub(crate) fn next_value(&self) -> u64 {
        self.requests_drawn + 1
    }

    pub(crate) fn increment(&mut self, key: String, form: Form) -> Request {
        let may_start_again = self.conditions.may_forget(&key);
        let initial = if may_start_again { initial_count(self.next_value()) } else { 1 };
        self.single_key(key, Command::Increment { initial: Some(initial) }, form)
    }

    pub(crate) fn extend(&mut self, random: &mut Random, key: String, form: Form) -> Request {
        let front = random.below(2) == 0;
        self.single_key(key, Command::Extend { front, piece: self.next_value() }, form)
    }

    /// Gives most requests a short TTL, if all their keys may expire.
    pub(crate) fn shorten_ttl(&self, random: &mut Random, request: &mut Request) {
        if !request.keys.iter().all(|key| self.conditions.may_expire(key)) || random.below(4) == 0 {
            return;
        }
        let ttl = draw_short_ttl(random);
        match &mut request.command {
            Command::Touch { seconds } | Command::GetAndTouch { seconds, .. } => *seconds = ttl,
            Command::Set { .. } | Command::Replace { .. } | Command::Cas { .. }
                if random.below(6) == 0 =>
            {
                request.ttl = -1;
            }
            Command::Get { .. } | Command::Delete | Command::Flush { .. } => {}
            _ => request.ttl = ttl.cast_signed(),
        }
    }

    pub(crate) fn single_key(&mut self, key: String, command: Command, form: Form) -> Request {
        self.request(vec![key], command, form)
    }

    fn request(&mut self, keys: Vec<String>, command: Command, form: Form) -> Request {
        self.requests_drawn += 1;
        Request { command, keys, form, ttl: 0, number: self.requests_drawn }
    }
}

/// The distance between initial values. No run has this many increments.
const COUNTS_PER_INCARNATION: u64 = 1_000_000;

/// The initial value that the request with this number gives a counter.
pub(crate) fn initial_count(request: u64) -> u64 {
    request * COUNTS_PER_INCARNATION + 1
}

fn any_form(random: &mut Random) -> Form {
    match random.below(8) {
        0 => Form::Noreply,
        1 => Form::Quiet,
        2..5 => Form::Classic,
        _ => Form::Meta,
    }
}

/// No expiry, or one long after the run.
fn draw_ttl(random: &mut Random) -> u64 {
    20_000 * random.below(2) as u64
}

/// One to three seconds.
pub(crate) fn draw_short_ttl(random: &mut Random) -> u64 {
    1 + random.below(3) as u64
}

fn append_key(client: usize, pieces: u64) -> String {
    format!("tail-{client}-{}", pieces / PIECES_PER_KEY)
}
