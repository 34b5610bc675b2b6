//! Checks the reads of one key, where each write wrote a unique value.

use crate::failover::{may_be_undone, may_have_run_on_another_side};
use crate::running_max::RunningMax;
use crate::{Command, Disruption, Finding, Findings, Flush, Form, Observed, Operation, Retention};
use std::collections::BTreeMap;

/// The value that an operation writes.
fn value(operation: &Operation) -> Option<String> {
    match operation.command {
        Command::Set { value }
        | Command::Add { value }
        | Command::Replace { value }
        | Command::Cas { value, .. } => Some(value.to_string()),
        _ => None,
    }
}

fn is_delete(operation: &Operation) -> bool {
    matches!(operation.command, Command::Delete)
}

/// A `set` that fails is turned into a removal, which spares the values that were created more than this
/// much later.
const REMOVAL_MARGIN_MS: u64 = 50;

/// For each `set` that may have failed, when it began and until when the values that its removal may hit
/// were created.
fn removals(all: &[Operation], is_fault_free: bool) -> RunningMax<u64> {
    let starts: RunningMax<u64> = all.iter().map(|any| (any.began_ms, any.began)).collect();
    let may_have_failed = |set: &&Operation| {
        matches!(set.command, Command::Set { .. }) && !set.has_written() && !is_fault_free
    };
    let span = |set: &Operation| {
        let within_margin = starts.before(set.ended_ms + REMOVAL_MARGIN_MS + 1);
        (set.began, within_margin.max(set.deadline).unwrap_or_default().max(set.ended))
    };
    all.iter().filter(may_have_failed).map(span).collect()
}

/// Everything known about one key.
struct Register<'a> {
    all: &'a [Operation],
    retention: Retention,
    /// Writes by their value.
    writes: BTreeMap<String, &'a Operation>,
    /// The version of each value.
    versions: BTreeMap<String, u64>,
    /// The value of each version.
    values: BTreeMap<u64, String>,
    /// The latest start of all acknowledged operations that ended before a given time: of writes in
    /// `stored`, of deletes and flushes in `deleted`.
    stored: RunningMax<u64>,
    deleted: RunningMax<u64>,
    /// The same for changes that found nothing.
    found_missing: RunningMax<u64>,
    /// Until when operations that began before a given time may take effect: writes in `may_store`,
    /// deletes and flushes in `may_be_deleted`.
    may_store: RunningMax<u64>,
    may_be_deleted: RunningMax<u64>,
    /// Like `stored`, for the writes that do not build on an older value.
    created: RunningMax<u64>,
    /// See [`removals`].
    removals: RunningMax<u64>,
    /// When the writes of `may_store` began, in order.
    write_starts: Vec<u64>,
    /// The greatest version acknowledged before a given time.
    newest: RunningMax<u64>,
    /// Acknowledged writes by their version.
    written: BTreeMap<u64, &'a Operation>,
    /// For each place in a batch, the last change before it in that batch.
    preceding: BTreeMap<(u64, usize), &'a Operation>,
    /// For each batch, the position of the first request whose result is unknown.
    first_unknown: BTreeMap<u64, usize>,
    /// The latest start of all writes whose value was read before a given time.
    seen: RunningMax<u64>,
    findings: Findings,
}

pub(crate) fn check(
    all: &[Operation],
    flushes: &[Flush],
    disruptions: &[Disruption],
    is_fault_free: bool,
    retention: Retention,
) -> Findings {
    let mut register = Register::new(all, flushes, disruptions, is_fault_free, retention);
    for operation in all {
        register.check_value(operation, flushes, disruptions);
        register.check_version(operation);
        register.check_conditional_write(operation);
    }
    if retention == Retention::Kept {
        register.check_one_add_wins();
    }
    register.findings
}

impl<'a> Register<'a> {
    fn new(
        all: &'a [Operation],
        flushes: &[Flush],
        disruptions: &[Disruption],
        is_fault_free: bool,
        retention: Retention,
    ) -> Self {
        let writes = || all.iter().filter(|operation| value(operation).is_some());
        let deletes = || all.iter().filter(|operation| is_delete(operation));
        let is_acknowledged = |operation: &&Operation| operation.has_written();
        let may_have_written = |operation: &&Operation| operation.may_write();
        let span = |operation: &Operation| (operation.ended, operation.began);
        let possible_span = |operation: &Operation| (operation.began, operation.latest_end());
        let known_flushes = flushes.iter().filter(|flush| flush.is_certain);
        let mut register = Self {
            all,
            retention,
            writes: writes().map(|write| (value(write).unwrap_or_default(), write)).collect(),
            versions: BTreeMap::new(),
            values: BTreeMap::new(),
            stored: writes().filter(is_acknowledged).map(span).collect(),
            deleted: deletes()
                .filter(is_acknowledged)
                .map(span)
                .chain(known_flushes.map(|flush| (flush.latest_end, flush.began)))
                .collect(),
            found_missing: all.iter().filter(|miss| miss.has_found_nothing()).map(span).collect(),
            may_store: writes().filter(may_have_written).map(possible_span).collect(),
            may_be_deleted: deletes()
                .filter(may_have_written)
                .map(possible_span)
                .chain(flushes.iter().map(|flush| (flush.began, flush.latest_end)))
                .collect(),
            created: writes()
                .filter(|write| matches!(write.command, Command::Set { .. } | Command::Add { .. }))
                .filter(is_acknowledged)
                .map(span)
                .collect(),
            removals: removals(all, is_fault_free),
            write_starts: writes().filter(may_have_written).map(|write| write.began).collect(),
            newest: RunningMax::from_iter([]),
            written: BTreeMap::new(),
            preceding: BTreeMap::new(),
            first_unknown: BTreeMap::new(),
            seen: RunningMax::from_iter([]),
            findings: Findings::default(),
        };
        register.write_starts.sort_unstable();
        register.learn_versions(disruptions);
        let version = |write: &&'a Operation| register.versions.get(&value(write)?).copied();
        let known =
            || writes().filter(is_acknowledged).filter_map(|write| Some((version(&write)?, write)));
        register.newest = known().map(|(version, write)| (write.ended, version)).collect();
        register.written = known().collect();
        let sighting = |read: &Operation| match read.observed()? {
            Observed::Value(text) => Some((read.ended, register.writes.get(text)?.began)),
            _ => None,
        };
        register.seen = all.iter().filter_map(sighting).collect();
        register.learn_order(is_fault_free);
        register
    }

    /// Learns the versions of all values. Each version has one value, and each value one version, apart
    /// from those that a [failover](crate::failover) has undone.
    fn learn_versions(&mut self, disruptions: &[Disruption]) {
        for operation in self.all {
            let Some(version) = operation.version() else { continue };
            let text = match (operation.observed(), value(operation)) {
                (_, Some(written)) if operation.has_written() => written,
                (Some(Observed::Value(text)), _) => text.clone(),
                _ => continue,
            };
            let is_undone =
                |write: &&Operation| may_be_undone(write, operation, self.all, disruptions);
            if self.writes.get(&text).is_some_and(is_undone) {
                continue;
            }
            let known = self.versions.entry(text.clone()).or_insert(version);
            let known_value = self.values.entry(version).or_insert_with(|| text.clone());
            if *known != version || *known_value != text {
                let known_value = format!("{text} is {known}, {version} is {known_value}");
                self.findings.impossible.push(Finding::new(&known_value, &[operation]));
            }
        }
    }

    /// Requests of one batch are done in order, even those without a reply.
    fn learn_order(&mut self, is_fault_free: bool) {
        let mut last: Option<&Operation> = None;
        for operation in self.all {
            if let Some(before) = last.filter(|before| before.batch == operation.batch) {
                self.preceding.insert((operation.batch, operation.position), before);
            }
            if operation.done.is_none() {
                self.first_unknown.entry(operation.batch).or_insert(operation.position);
            }
            let is_done =
                operation.has_written() || is_fault_free && operation.form == Form::Noreply;
            if is_done && (is_delete(operation) || value(operation).is_some()) {
                last = Some(operation);
            }
        }
    }

    fn report(&mut self, what: &str, operation: &Operation, other: Option<&Operation>) {
        let operations: Vec<_> = std::iter::once(operation).chain(other).collect();
        self.findings.violations.push(Finding::new(what, &operations));
    }

    /// The latest start of all operations in `done` that ended before this one. An earlier change
    /// in the same batch counts as well.
    fn latest_start(
        &self,
        operation: &Operation,
        done: &RunningMax<u64>,
        matches: impl Fn(&Operation) -> bool,
    ) -> Option<u64> {
        let preceding = self
            .preceding
            .get(&(operation.batch, operation.position))
            .filter(|preceding| matches(preceding));
        done.before(operation.began).max(preceding.map(|_| operation.began))
    }

    fn check_value(
        &mut self,
        operation: &Operation,
        flushes: &[Flush],
        disruptions: &[Disruption],
    ) {
        let text = match operation.observed() {
            None | Some(Observed::NotRead) => return,
            Some(Observed::Nothing) => return self.check_miss(operation, flushes),
            Some(Observed::Something) => return self.check_hit(operation),
            Some(Observed::Value(text)) => text.clone(),
            Some(Observed::Version(version)) => match self.values.get(version) {
                Some(text) => text.clone(),
                None => return self.check_hit(operation),
            },
        };
        self.findings.checked.reads += 1;
        self.findings.checked.hits += 1;
        let Some(&write) = self.writes.get(&text) else {
            self.findings
                .impossible
                .push(Finding::new("a value that was never written", &[operation]));
            return;
        };
        let was_refused = write.done.as_ref().is_some_and(|done| !done.wrote);
        if was_refused && may_have_run_on_another_side(write, operation, disruptions) {
            self.report(
                "one side has stored a value that the other refused",
                operation,
                Some(write),
            );
        } else if was_refused || write.began > operation.ended {
            self.findings.impossible.push(Finding::new("not written yet", &[operation, write]));
        }
        let stored = self.latest_start(operation, &self.stored, |_| true);
        let deleted = self.latest_start(operation, &self.deleted, is_delete);
        if deleted > Some(write.latest_end()) {
            self.report("a deleted value came back", operation, Some(write));
        } else if stored > Some(write.latest_end()) {
            self.report("stale read", operation, Some(write));
        } else if self.found_missing.before(operation.began) > Some(write.latest_end()) {
            self.report("a value came back after it was found missing", operation, Some(write));
        } else if stored.max(deleted) > Some(write.ended) {
            self.findings.checked.late_reads += 1;
        } else if self.seen.before(operation.began) > Some(write.ended) {
            self.findings.checked.overtaken_reads += 1;
        }
        let preceding = self.preceding.get(&(operation.batch, operation.position)).copied();
        if let Some(preceding) = preceding.filter(|preceding| {
            write.batch == preceding.batch && write.position < preceding.position
        }) {
            self.report("a batch read a value that it had overwritten", operation, Some(preceding));
        }
    }

    /// Checks a miss: the key was never written, or was deleted.
    fn check_miss(&mut self, operation: &Operation, flushes: &[Flush]) {
        self.findings.checked.reads += 1;
        if self.retention == Retention::Forgettable {
            return;
        }
        // An earlier request of the same batch failed at the same node. No other owner is asked
        // then, and a multiget reports a miss.
        if self.first_unknown.get(&operation.batch).is_some_and(|&first| first < operation.position)
        {
            return;
        }
        if self.may_be_removed_between(operation.began, operation.ended) {
            return;
        }
        if self.stored.before(operation.began) > self.may_be_deleted.before(operation.ended) {
            self.report("an acknowledged write is lost", operation, None);
        }
        let preceding = self.preceding.get(&(operation.batch, operation.position)).copied();
        if let Some(preceding) = preceding.filter(|preceding| !is_delete(preceding)) {
            let deletes = self.all.iter().filter(|other| {
                is_delete(other)
                    && (other.batch != operation.batch || other.position > preceding.position)
                    && other.may_write()
            });
            let spans = deletes.map(|delete| (delete.began, delete.latest_end()));
            let mut spans =
                spans.chain(flushes.iter().map(|flush| (flush.began, flush.latest_end)));
            if !spans
                .any(|(began, latest_end)| began < operation.ended && latest_end > operation.began)
            {
                self.report("a batch missed its own write", operation, Some(preceding));
            }
        }
    }

    /// Checks a hit without a value: the key was not deleted, or was written again.
    fn check_hit(&mut self, operation: &Operation) {
        self.findings.checked.reads += 1;
        let stored_by = self.others_may_store_until(operation);
        if self.latest_start(operation, &self.deleted, is_delete) > stored_by {
            self.report("a hit on a deleted key", operation, None);
        } else if self.found_missing.before(operation.began) > stored_by {
            self.report("a hit on a key that was found missing", operation, None);
        }
    }

    /// Until when the writes that an operation can have found may take effect. A `replace` cannot
    /// have found the item that it stored itself.
    fn others_may_store_until(&self, operation: &Operation) -> Option<u64> {
        let began_before = |time| self.write_starts.partition_point(|&began| began < time);
        let meanwhile = began_before(operation.ended) - began_before(operation.began);
        let own = usize::from(operation.has_written() && value(operation).is_some());
        self.may_store.before(if meanwhile > own { operation.ended } else { operation.began })
    }

    /// An operation that begins after an acknowledged write sees the version of that write or a
    /// newer one.
    fn check_version(&mut self, operation: &Operation) {
        let written = if operation.has_written() { value(operation) } else { None };
        let version = match (&written, operation.observed()) {
            (Some(text), _) | (None, Some(Observed::Value(text))) => {
                self.versions.get(text).copied()
            }
            _ => None,
        };
        let Some(version) = version else { return };
        self.findings.checked.versions += 1;
        let least =
            self.newest.before(operation.began).map(|newest| newest + u64::from(written.is_some()));
        if least > Some(version) {
            let newer = least
                .and_then(|least| self.written.range(..=least).next_back())
                .map(|(_, &newer)| newer);
            self.report("stale version", operation, newer);
        }
        let preceding = self.preceding.get(&(operation.batch, operation.position)).copied();
        let before = preceding.and_then(|preceding| self.versions.get(&value(preceding)?).copied());
        if before > Some(version) {
            self.report("the version went backwards within a batch", operation, preceding);
        }
    }

    /// Checks that a `cas` replaced the version that it named, and that an `add` replaced nothing.
    fn check_conditional_write(&mut self, operation: &Operation) {
        // Even if the result of the write is unknown, a read may have shown its version.
        let version = value(operation).and_then(|text| self.versions.get(&text).copied());
        let Some(version) = version else { return };
        let before =
            self.written.range(..version).next_back().map(|(&before, &other)| (before, other));
        match operation.command {
            Command::Cas { token, .. } => {
                self.findings.checked.cas_writes += 1;
                if let Some((_, other)) = before.filter(|&(before, _)| before > token) {
                    self.report("cas succeeded despite a newer write", operation, Some(other));
                }
                if version <= token {
                    self.report(
                        "cas wrote a version that is not newer than its token",
                        operation,
                        None,
                    );
                }
            }
            Command::Add { .. } if self.retention == Retention::Kept => {
                let Some((_, other)) = before else { return };
                let ended = operation.deadline.unwrap_or(operation.ended);
                if !self.may_be_deleted_between(other.began, ended) {
                    self.report("add succeeded although the key existed", operation, Some(other));
                }
            }
            _ => {}
        }
    }

    /// Finds two winners even if they ran at the same time, and nobody saw their versions.
    fn check_one_add_wins(&mut self) {
        let has_won =
            |add: &&Operation| matches!(add.command, Command::Add { .. }) && add.has_written();
        let winners = self.all.iter().filter(has_won);
        for (first, second) in winners.clone().zip(winners.skip(1)) {
            let began = first.began.min(second.began);
            let ended = first.ended.max(second.ended);
            if !self.may_be_deleted_between(began, ended) {
                self.report("two adds won", second, Some(first));
            }
        }
    }

    fn may_be_deleted_between(&self, from: u64, until: u64) -> bool {
        self.may_be_deleted.before(until) > Some(from) || self.may_be_removed_between(from, until)
    }

    /// Whether a failed `set` may have cost the value that the key had at `from`.
    fn may_be_removed_between(&self, from: u64, until: u64) -> bool {
        let removed = self.removals.before(until);
        removed.is_some() && removed >= self.created.before(from)
    }
}
