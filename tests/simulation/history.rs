//! Records what clients did and saw, and checks that it is consistent.

use crate::client::BatchResult;
use crate::words::{Command, Done, Form, Observed, Request, RequestResult, hear};
use crate::{counters, registers, tails};
use std::collections::BTreeMap;

/// A request for one key, and its result.
#[derive(Debug)]
pub(crate) struct Operation {
    pub(crate) client: usize,
    pub(crate) what: Command,
    pub(crate) form: Form,
    /// Requests with equal `turn` were sent in one batch, in the order of `place`.
    pub(crate) turn: u64,
    pub(crate) place: usize,
    /// When the request was sent and when its reply was read, in events so far.
    pub(crate) began: u64,
    pub(crate) ended: u64,
    pub(crate) at_ms: u64,
    /// `None` if the result is unknown.
    pub(crate) done: Option<Done>,
}

impl Operation {
    /// When the operation can take effect no more: never, if its result is unknown.
    pub(crate) fn over(&self) -> u64 {
        if self.done.is_some() { self.ended } else { u64::MAX }
    }

    /// Whether its reply says that it wrote.
    pub(crate) fn has_written(&self) -> bool {
        self.done.as_ref().is_some_and(|done| done.wrote)
    }

    /// Whether it wrote, or may still write.
    pub(crate) fn may_write(&self) -> bool {
        self.done.as_ref().is_none_or(|done| done.wrote)
    }

    pub(crate) fn saw(&self) -> Option<&Observed> {
        self.done.as_ref().map(|done| &done.saw)
    }

    pub(crate) fn version(&self) -> Option<u64> {
        self.done.as_ref()?.version
    }
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { client, what, form, turn, place, at_ms, began, ended, done } = self;
        let ended = if done.is_some() { format!("{ended}") } else { "?".to_owned() };
        write!(
            f,
            "[{began}..{ended} until {at_ms} ms, client {client}, {turn}/{place}: {form:?} {what:?} -> "
        )?;
        match done {
            Some(Done { saw, wrote, version }) => write!(f, "{saw:?} {wrote} {version:?}]"),
            None => f.write_str("unknown]"),
        }
    }
}

/// A flush that took effect between `began` and `over`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Flush {
    pub(crate) began: u64,
    /// `u64::MAX` as long as the end is unknown.
    pub(crate) over: u64,
    /// Whether the flush certainly took effect by `over`.
    pub(crate) is_sure: bool,
}

/// The findings about one key.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Results that no fault explains.
    pub(crate) impossible: Vec<String>,
    /// Results that only a network partition explains.
    pub(crate) wrong: Vec<String>,
    pub(crate) checked: Checked,
}

/// How many checks of each kind were made.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Checked {
    pub(crate) reads: u64,
    pub(crate) versions: u64,
    pub(crate) compares: u64,
    pub(crate) counts: u64,
    pub(crate) pieces: u64,
}

/// A batch of a client that is under way.
#[derive(Debug)]
pub(crate) struct Batch {
    client: usize,
    number: u64,
    began: u64,
    words: Vec<Request>,
}

/// Everything that clients did and saw in one run.
#[derive(Debug, Default)]
pub(crate) struct History {
    seed: u64,
    /// Whether the fault of this run may refuse requests.
    trouble: bool,
    /// The number of events so far.
    ticks: u64,
    log: BTreeMap<String, Vec<Operation>>,
    flushes: Vec<Flush>,
    /// Delayed flushes: when they are certainly done, and their index in `flushes`.
    coming: Vec<(u64, usize)>,
    /// The newest version that any client saw of each key.
    pub(crate) tokens: BTreeMap<String, u64>,
    operations: u64,
    refused: u64,
    unknown: u64,
    impossible: Vec<String>,
    /// Differences between the nodes at the end.
    pub(crate) unequal: Vec<String>,
}

/// How many errors are shown.
const WRONG_SHOWN: usize = 12;

/// No request is retried after five seconds, and the last attempt may wait as long again. The rest
/// is slack: timers are checked only now and then.
const WAIT_MS_MAX: u64 = 10_500;

/// A read without an answer for this long counts as a miss.
const MISS_AFTER_MS: u64 = 4_900;

/// A flush with a delay of two seconds is done on all nodes after this time.
const FLUSHED_MS: u64 = 3_500;

impl History {
    pub(crate) fn new(seed: u64, trouble: bool) -> Self {
        Self { seed, trouble, ..Self::default() }
    }

    pub(crate) fn keys(&self) -> Vec<String> {
        self.log.keys().cloned().collect()
    }

    fn tick(&mut self) -> u64 {
        self.ticks += 1;
        self.ticks
    }

    pub(crate) fn begin(&mut self, client: usize, words: Vec<Request>) -> Batch {
        let began = self.tick();
        Batch { client, number: began, began, words }
    }

    /// Records the result of a batch that waited for `waited_ms`.
    pub(crate) fn end(&mut self, turn: Batch, ended: &BatchResult, waited_ms: u64, at_ms: u64) {
        let Batch { client, number, began, words } = turn;
        let ended_at = self.tick();
        if waited_ms > WAIT_MS_MAX {
            self.impossible
                .push(format!("at {at_ms} ms client {client} had waited for {waited_ms} ms"));
        }
        let fates = match ended {
            BatchResult::Answer(answer) => hear(&words, answer),
            BatchResult::Unknown => {
                words.iter().map(|word| vec![RequestResult::Unknown; word.keys.len()]).collect()
            }
        };
        if fates.len() > words.len() {
            self.impossible.push(format!("at {at_ms} ms answers to nothing: {fates:?}"));
        }
        for (place, (word, fates)) in words.into_iter().zip(fates).enumerate() {
            let may_miss = self.is_uncertain_miss(&word, waited_ms);
            for (key, fate) in word.keys.into_iter().zip(fates) {
                let what = word.what.clone();
                let form = word.form;
                let done = match fate {
                    RequestResult::Done(Done { saw: Observed::Nothing, .. }) if may_miss => None,
                    RequestResult::Done(done) => Some(done),
                    RequestResult::Unknown => None,
                    RequestResult::Senseless(answer) => {
                        self.impossible.push(format!("at {at_ms} ms {what:?} read {answer:?}"));
                        None
                    }
                };
                if done.is_none() && form != Form::Noreply {
                    self.refused += u64::from(*ended != BatchResult::Unknown);
                    self.unknown += u64::from(*ended == BatchResult::Unknown);
                }
                let turn = number;
                let ended = ended_at;
                self.note(
                    key,
                    Operation { client, what, form, turn, place, began, ended, at_ms, done },
                );
            }
        }
    }

    /// Whether a reported miss proves nothing. If no node answers, single reads and requests for
    /// several keys report a miss. A read is retried while there is time, so an early miss is
    /// certain.
    fn is_uncertain_miss(&self, word: &Request, waited_ms: u64) -> bool {
        let is_sure = !self.trouble && matches!(word.what, Command::GetAndTouch { .. });
        let reads = matches!(word.what, Command::Get { .. });
        (reads || word.keys.len() > 1) && !is_sure && !(reads && waited_ms <= MISS_AFTER_MS)
    }

    fn note(&mut self, key: String, operation: Operation) {
        self.operations += 1;
        if let Some(version) = operation.version() {
            let known = self.tokens.entry(key.clone()).or_default();
            *known = version.max(*known);
        }
        match operation.what {
            Command::Flush { delay } => self.flushed(&operation, delay),
            _ => self.log.entry(key).or_default().push(operation),
        }
    }

    fn flushed(&mut self, operation: &Operation, delay: u64) {
        let is_sure = operation.done.is_some() && delay == 0;
        if operation.done.is_some() && delay > 0 {
            self.coming.push((operation.at_ms + FLUSHED_MS, self.flushes.len()));
        }
        let over = if is_sure { operation.ended } else { u64::MAX };
        self.flushes.push(Flush { began: operation.began, over, is_sure });
    }

    /// Marks delayed flushes as done once they are due.
    pub(crate) fn pass(&mut self, now_ms: u64) {
        let due = |&(by, _): &(u64, usize)| by <= now_ms;
        while let Some(place) = self.coming.iter().position(due) {
            let (_, flush) = self.coming.remove(place);
            self.flushes[flush].over = self.tick();
        }
    }

    /// Checks the history of every key.
    fn findings(&self, nothing_fails: bool) -> Findings {
        let mut all = Findings::default();
        for (key, operations) in &self.log {
            let check = match key.split('-').next() {
                Some("count") => counters::check,
                Some("tail") => tails::check,
                _ => registers::check,
            };
            let found = check(key, operations, &self.flushes, nothing_fails);
            all.impossible.extend(found.impossible);
            all.wrong.extend(found.wrong);
            all.checked.add(found.checked);
        }
        all
    }

    fn fail_if(&self, wrong: &[String], checked: Checked) {
        let Self { operations, refused, unknown, .. } = self;
        let wrong: Vec<&str> = wrong.iter().map(String::as_str).take(WRONG_SHOWN).collect();
        assert!(
            wrong.is_empty(),
            "seed {}: {refused} of {operations} operations refused, {unknown} unknown\n{}",
            self.seed,
            wrong.join("\n")
        );
        if std::env::var_os("SIMULATION_LOG").is_some() {
            println!(
                "seed {}: {operations} operations, {refused} refused, {unknown} unknown, {} flushes, {checked:?}",
                self.seed,
                self.flushes.len()
            );
        }
        checked.fail_if_few(self.seed);
    }

    /// Checks that all copies are equal in the end, and that no value appears twice or from
    /// nowhere. Lost writes are allowed.
    pub(crate) fn check_all_equal(self) {
        let found = self.findings(false);
        let wrong = [self.impossible.clone(), found.impossible, self.unequal.clone()].concat();
        self.fail_if(&wrong, found.checked);
    }

    /// Checks that no acknowledged write is lost and no deleted value returns.
    pub(crate) fn check_nothing_lost(self) {
        self.check(false);
    }

    /// Checks that nothing was refused and each request was done exactly once.
    pub(crate) fn check_exactly(mut self) {
        if self.refused + self.unknown > 0 {
            self.impossible.push("something was refused".into());
        }
        self.check(true);
    }

    fn check(&self, nothing_fails: bool) {
        let found = self.findings(nothing_fails);
        let wrong =
            [self.impossible.clone(), found.impossible, found.wrong, self.unequal.clone()].concat();
        self.fail_if(&wrong, found.checked);
    }
}

impl Checked {
    fn add(&mut self, other: Self) {
        self.reads += other.reads;
        self.versions += other.versions;
        self.compares += other.compares;
        self.counts += other.counts;
        self.pieces += other.pieces;
    }

    /// Fails if too little was checked: such a run proves nothing.
    fn fail_if_few(self, seed: u64) {
        let Self { reads, versions, compares, counts, pieces } = self;
        let enough = reads > 500 && versions > 500 && compares > 10 && counts > 30 && pieces > 80;
        assert!(enough, "seed {seed}: too little was checked: {self:?}");
    }
}
