//! Finds out what is wrong with a cluster, from what its nodes report.

use super::{
    ClusterReport, Event, EventLevel, Failures, Health, MemberReport, NodeReport, Problem, Severity,
};
use ringcached_protocol::item::readable_key;
use std::collections::{BTreeMap, BTreeSet};

/// Difference in milliseconds between a machine's clock and that of most others from which
/// operators are warned.
pub const CLOCK_OFF_MS: u64 = 2000;

/// Events older than this explain nothing any more.
const EVENTS_MS: u64 = 600_000;

/// Events that are repeated beside the problems.
const EVENTS_SHOWN: usize = 5;

/// Names in one problem.
const NAMES_LISTED: usize = 5;

/// A key with this part of all requests is hot.
const HOT_SHARE: f64 = 0.2;

/// A key with fewer requests per second is not hot.
const HOT_REQUESTS_PER_S: f64 = 1000.0;

/// Requests that are slower than this at the 99th percentile are worth a look.
const SLOW_S: f64 = 0.05;

/// A cluster is critical if this part of all requests fails.
const ERROR_SHARE: f64 = 0.01;

/// Fewer failed requests per second are a warning only.
const ERRORS_PER_S: f64 = 1.0;

/// Misses of evicted keys above this part of all reads are worth a look.
const EVICTED_SHARE: f64 = 0.01;

impl ClusterReport {
    /// Fills in the problems and the health, which follow from the rest of the report.
    pub fn diagnose(&mut self, now_ms: u64) {
        // A dead node comes before the copies that are missing because of it.
        let mut problems = member_problems(&self.members);
        problems.extend(self.ring_problems());
        for member in &self.members {
            let name = member.display_name();
            let own = member.report.iter().flat_map(|report| report_problems(name, report));
            let own = own.chain(clock_problem(member));
            problems.extend(own.map(|problem| Problem { node: Some(name.to_owned()), ..problem }));
        }
        problems.extend(self.traffic_problems());
        let events = self.recent_warnings(now_ms, &problems);
        problems.extend(events);
        problems.sort_by_key(|problem| std::cmp::Reverse(problem.severity));
        self.health = match problems.first().map(|problem| problem.severity) {
            Some(Severity::Critical) => Health::Critical,
            Some(Severity::Warning) => Health::Degraded,
            _ if self.is_rebalancing() => Health::Rebalancing,
            _ => Health::Healthy,
        };
        self.problems = problems;
    }

    fn is_rebalancing(&self) -> bool {
        let changes = self.ring.as_ref().is_some_and(|ring| ring.phase != "settled");
        changes || self.members.iter().any(MemberReport::is_on_its_way)
    }

    fn ring_problems(&self) -> Vec<Problem> {
        let Some(ring) = &self.ring else { return Vec::new() };
        let mut problems = Vec::new();
        let percent = |slots: u64| percent(slots as f64 / ring.slots.max(1) as f64);
        if ring.slots_without_copy > 0 {
            problems.push(critical(format!(
                "{} of the keys have no live copy: reads of them miss until they are written again, \
                 or a node returns with its data",
                percent(ring.slots_without_copy)
            )));
        }
        let behind = ring.slots_with_too_few_copies.saturating_sub(ring.slots_without_copy);
        if behind > 0 && !self.members.iter().any(MemberReport::is_on_its_way) {
            problems.push(warning(format!(
                "{} of the keys have too few copies: one more failure can lose them",
                percent(behind)
            )));
        }
        if !ring.waits_for.is_empty() {
            problems.push(warning(format!(
                "rebalancing waits for {}: look at the log there",
                ring.waits_for.join(", ")
            )));
        }
        let owners = self.members.iter().filter(|member| member.copies_share > Some(0.0));
        let zones: BTreeSet<_> = owners.clone().map(|member| member.zone.as_deref()).collect();
        let owners = owners.count() as u64;
        let copies = self.copies;
        if owners >= copies && zones.len() < copies as usize && zones != BTreeSet::from([None]) {
            let many = if zones.len() == 1 { "" } else { "s" };
            problems.push(notice(format!(
                "each key has {copies} copies in {} zone{many}: if a zone fails, it may take several of \
                 them",
                zones.len()
            )));
        }
        let me = self.members.iter().find(|member| member.node_id == self.node_id);
        if let Some(peer) = me.and_then(|me| me.peer.as_ref()) {
            let add = format!("start another node with --join {peer}");
            if (1..copies).contains(&owners) {
                problems
                    .push(notice(format!("each key has only {owners} of {copies} copies: {add}")));
            } else if owners == 1 {
                problems.push(notice(format!("this cluster has one node: to grow it, {add}")));
            }
        }
        problems
    }

    fn traffic_problems(&self) -> Vec<Problem> {
        let traffic = &self.traffic;
        let misses = &self.misses;
        let mut problems = Vec::new();
        if traffic.errors_per_s > 0.0 {
            let many_per_s = ERRORS_PER_S.max(ERROR_SHARE * traffic.requests_per_s);
            let is_rare = traffic.errors_per_s < many_per_s;
            let severity = if is_rare { Severity::Warning } else { Severity::Critical };
            let causes = failure_causes(&self.failures);
            let message =
                format!("{} requests per second fail: {causes}", rate(traffic.errors_per_s));
            problems.push(problem(severity, message));
        }
        if self.failures.rate_limit_per_s > 0.0 {
            problems.push(notice(format!(
                "{} requests per second are refused, because their clients exceed a rate limit",
                rate(self.failures.rate_limit_per_s)
            )));
        }
        if self.failures.invalid_per_s > 0.0 {
            problems.push(notice(format!(
                "{} requests per second are invalid, and their clients get an error",
                rate(self.failures.invalid_per_s)
            )));
        }
        if misses.evicted_per_s > EVICTED_SHARE * traffic.reads_per_s {
            let full = self.members.iter().filter(|member| {
                member.report.as_ref().is_some_and(|report| report.traffic.evictions_per_s > 0.0)
            });
            let full: Vec<&str> = full.map(MemberReport::display_name).collect();
            problems.push(notice(format!(
                "memory is full on {}: {} of the reads miss because the key was evicted. Add a node, \
                 or memory with -m",
                listed(&full),
                percent(misses.evicted_per_s / traffic.reads_per_s.max(misses.evicted_per_s))
            )));
        }
        let reports = self.members.iter().filter_map(|member| member.report.as_ref());
        let executed_per_s: f64 = reports.map(|report| report.executed_per_s).sum();
        if let Some(hottest) = self.lists.hot_keys.first()
            && hottest.requests_per_s >= HOT_REQUESTS_PER_S.max(HOT_SHARE * executed_per_s)
        {
            problems.push(notice(format!(
                "the key {} gets {} of all requests, which only its owners can answer",
                readable_key(&hottest.key),
                percent(hottest.requests_per_s / executed_per_s)
            )));
        }
        if let Some(p99_s) = traffic.p99_s.filter(|&p99_s| p99_s > SLOW_S) {
            problems.push(notice(format!(
                "one in a hundred requests takes more than {:.0} ms: see `ringcached slowlog`",
                p99_s * 1000.0
            )));
        }
        problems
    }

    /// Warnings of the last minutes, unless they are about a node with a problem of its own.
    fn recent_warnings(&self, now_ms: u64, problems: &[Problem]) -> Vec<Problem> {
        let is_healthy = |member: &MemberReport| member.health == "alive" && !member.unreachable;
        let has_problem = |node: &String| {
            let failed = self.members.iter().filter(|member| !is_healthy(member));
            let known = problems.iter().filter_map(|problem| problem.node.as_deref());
            failed.map(MemberReport::display_name).chain(known).any(|name| name == node)
        };
        let mut shown: Vec<&Event> = Vec::new();
        for event in &self.lists.events {
            let is_recent = event.time_ms + EVENTS_MS >= now_ms;
            let is_told = shown.iter().any(|other| other.message == event.message)
                || event.about.as_ref().is_some_and(has_problem);
            if event.level >= EventLevel::Warning && is_recent && !is_told {
                shown.push(event);
            }
        }
        let line = |event: &Event| {
            let ago_s = now_ms.saturating_sub(event.time_ms) / 1000;
            let ago = if ago_s < 60 { format!("{ago_s} s") } else { format!("{} min", ago_s / 60) };
            notice(format!("{ago} ago, {}: {}", event.node, event.message))
        };
        shown.into_iter().take(EVENTS_SHOWN).map(line).collect()
    }
}

impl MemberReport {
    /// The node's name, or its ID if the name is unknown.
    #[must_use]
    pub fn display_name(&self) -> &str {
        self.name.as_deref().unwrap_or(&self.node_id)
    }

    /// Whether the node was drained and has ended.
    #[must_use]
    pub fn has_left(&self) -> bool {
        self.health == "down" && self.phase.as_deref() == Some("leaving") && self.owns_nothing()
    }

    fn owns_nothing(&self) -> bool {
        self.copies_share.is_none_or(|share| share == 0.0)
    }

    /// Whether the node joins, leaves or catches up, as planned.
    fn is_on_its_way(&self) -> bool {
        let is_moving = self.phase.as_deref().is_some_and(|phase| phase != "serving");
        self.health == "alive" && (is_moving || self.stale_slots > 0)
    }
}

/// Problems of the members as the reporting node sees them. Those of one kind are one problem,
/// because many nodes may fail together.
fn member_problems(members: &[MemberReport]) -> Vec<Problem> {
    let with = |is_meant: &dyn Fn(&MemberReport) -> bool| -> Vec<&str> {
        let meant = members.iter().filter(|member| is_meant(member) && !member.has_left());
        meant.map(MemberReport::display_name).collect()
    };
    let is_member =
        |member: &MemberReport| member.health == "alive" && member.incompatible.is_none();
    let down = with(&|member| member.health == "down");
    let suspect = with(&|member| member.health == "suspect");
    let unreachable = with(&|member| is_member(member) && member.unreachable);
    let without_report =
        with(&|member| is_member(member) && !member.unreachable && member.report.is_none());
    let incompatible = members.iter().filter(|member| member.health == "alive");
    let mut problems: Vec<Problem> =
        incompatible.filter_map(|member| member.incompatible.clone()).map(warning).collect();
    if !down.is_empty() {
        let (verb, keys) = if down.len() == 1 { ("is", "its") } else { ("are", "their") };
        let message = format!("{} {verb} down: other nodes serve {keys} keys", listed(&down));
        problems.push(warning(message));
    }
    if !suspect.is_empty() {
        problems.push(warning(format!("no answer from {}", listed(&suspect))));
    }
    if !without_report.is_empty() {
        problems.push(warning(format!("no report from {}: too busy", listed(&without_report))));
    }
    if !unreachable.is_empty() {
        problems.push(warning(format!(
            "there is no link to {}: look at the logs there, and for a firewall that blocks UDP",
            listed(&unreachable)
        )));
    }
    problems.extend(impaired_members(members));
    problems.extend(silent_peers(members));
    problems.extend(mixed_versions(members));
    problems
}

/// Nodes that cannot do their work, with one problem for each cause.
fn impaired_members(members: &[MemberReport]) -> impl Iterator<Item = Problem> {
    let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in members {
        if let Some(why) = &member.impairment {
            nodes.entry(why).or_default().push(member.display_name());
        }
    }
    nodes.into_iter().map(|(why, names)| {
        let each = if names.len() == 1 { "" } else { "each of " };
        warning(format!("{each}{} cannot do its work: {why}", listed(&names)))
    })
}

/// The versions of the live nodes, if they differ.
fn mixed_versions(members: &[MemberReport]) -> Option<Problem> {
    let mut nodes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in members.iter().filter(|member| member.health == "alive") {
        if let Some(build) = &member.build {
            nodes.entry(build).or_default().push(member.display_name());
        }
    }
    let versions = nodes.iter().map(|(build, names)| format!("{build} on {}", listed(names)));
    let versions: Vec<String> = versions.collect();
    let message = format!("nodes run different versions: {}", versions.join("; "));
    (versions.len() > 1).then(|| notice(message))
}

/// Why requests fail, the most frequent cause first.
fn failure_causes(failures: &Failures) -> String {
    let mut causes = [
        (failures.owners_down_per_s, "all nodes that keep their keys are down"),
        (failures.owners_unreachable_per_s, "there is no link to the nodes that keep their keys"),
        (
            failures.too_few_nodes_per_s,
            "too few nodes serve for writes, or a node has just stalled",
        ),
        (failures.timeout_per_s, "other nodes do not answer in time"),
        (failures.unacknowledged_per_s, "too few copies of writes are acknowledged"),
        (failures.no_memory_per_s, "memory is full. Add a node, or memory with -m"),
    ];
    causes.sort_by(|one, other| other.0.total_cmp(&one.0));
    let known = causes.iter().filter(|(per_s, _)| *per_s > 0.0);
    let known: Vec<&str> = known.map(|&(_, cause)| cause).collect();
    if known.is_empty() { "the cause is not known yet".to_owned() } else { known.join("; ") }
}

/// Nodes that answer others too late, each with those that wait for it.
fn silent_peers(members: &[MemberReport]) -> impl Iterator<Item = Problem> {
    let mut waiting: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in members {
        for silent in member.report.iter().flat_map(|report| &report.silent_peers) {
            waiting.entry(silent).or_default().push(member.display_name());
        }
    }
    waiting.into_iter().map(|(silent, waiting)| {
        let verb = if waiting.len() == 1 { "gets" } else { "get" };
        let message = format!("{} {verb} no timely answers from {silent}", listed(&waiting));
        Problem { node: Some(silent.to_owned()), ..warning(message) }
    })
}

/// The first of these names, and the number of the others.
fn listed(names: &[&str]) -> String {
    let first = names.iter().take(NAMES_LISTED).copied().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(NAMES_LISTED) {
        0 => first,
        1 => format!("{first} and another one"),
        others => format!("{first} and {others} others"),
    }
}

fn clock_problem(member: &MemberReport) -> Option<Problem> {
    let ahead_s = member.clock_ahead_s?;
    let way = if ahead_s > 0.0 { "ahead" } else { "behind" };
    let name = member.display_name();
    (ahead_s.abs() * 1000.0 >= CLOCK_OFF_MS as f64)
        .then(|| notice(format!("the clock of {name} is {:.0} s {way}: set it", ahead_s.abs())))
}

fn report_problems(name: &str, report: &NodeReport) -> Vec<Problem> {
    let mut problems = Vec::new();
    if !report.join_troubles.is_empty() {
        let why = report.join_troubles.join("; ");
        problems.push(critical(format!("{name} cannot join, and does not serve: {why}")));
    }
    if report.refuses_writes {
        problems.push(critical(format!(
            "{name} rejects writes: it sees fewer serving nodes than --min-nodes-for-writes"
        )));
    }
    if report.transfers_paused {
        problems.push(notice(format!(
            "rebalancing is paused on {name}: run `ringcached rebalance resume`"
        )));
    }
    problems
}

fn problem(severity: Severity, message: String) -> Problem {
    Problem { severity, node: None, message }
}

fn critical(message: String) -> Problem {
    problem(Severity::Critical, message)
}

fn warning(message: String) -> Problem {
    problem(Severity::Warning, message)
}

fn notice(message: String) -> Problem {
    problem(Severity::Notice, message)
}

fn percent(share: f64) -> String {
    match share * 100.0 {
        percent if percent < 1.0 => "less than 1%".to_owned(),
        percent => format!("{percent:.0}%"),
    }
}

fn rate(per_s: f64) -> String {
    if per_s < 10.0 { format!("{per_s:.1}") } else { format!("{per_s:.0}") }
}

#[cfg(test)]
mod tests {
    use super::super::{ActivityLists, HotKey, Misses, RingReport, Traffic};
    use super::*;

    const NOW_MS: u64 = 1_800_000_000_000;

    fn member(name: &str, health: &str, phase: &str) -> MemberReport {
        MemberReport {
            node_id: format!("id-{name}"),
            name: Some(name.to_owned()),
            health: health.to_owned(),
            phase: Some(phase.to_owned()),
            peer: Some("10.0.0.1:7946".to_owned()),
            copies_share: Some(0.7),
            linked: true,
            report: (health == "alive").then(NodeReport::default),
            ..MemberReport::default()
        }
    }

    /// Three nodes without a problem, of which the first reports.
    fn cluster() -> ClusterReport {
        let ring = RingReport { phase: "settled".to_owned(), slots: 1000, ..RingReport::default() };
        ClusterReport {
            node_id: "id-a".to_owned(),
            copies: 2,
            ring: Some(ring),
            members: ["a", "b", "c"].map(|name| member(name, "alive", "serving")).into(),
            ..ClusterReport::default()
        }
    }

    fn own_report(cluster: &mut ClusterReport) -> &mut NodeReport {
        cluster.members[0].report.as_mut().unwrap()
    }

    fn ring(cluster: &mut ClusterReport) -> &mut RingReport {
        cluster.ring.as_mut().unwrap()
    }

    fn event(about: Option<&str>, minutes_ago: u64, message: &str) -> Event {
        Event {
            time_ms: NOW_MS - minutes_ago * 60_000,
            node: "b".to_owned(),
            level: EventLevel::Warning,
            about: about.map(str::to_owned),
            message: message.to_owned(),
            ..Event::default()
        }
    }

    /// Changes a healthy cluster, and expects this verdict with a problem that begins so. An empty
    /// text expects none.
    #[track_caller]
    fn expect(health: Health, message: &str, change: impl FnOnce(&mut ClusterReport)) {
        let mut cluster = cluster();
        change(&mut cluster);
        cluster.diagnose(NOW_MS);
        let problems = &cluster.problems;
        assert_eq!(cluster.health, health, "{problems:?}");
        match message {
            "" => assert!(problems.is_empty(), "{problems:?}"),
            _ => assert!(problems[0].message.starts_with(message), "{problems:?}"),
        }
    }

    #[test]
    fn planned_changes_are_no_problem() {
        expect(Health::Healthy, "", |_| ());
        expect(Health::Rebalancing, "", |it| ring(it).phase = "fill".to_owned());
        expect(Health::Rebalancing, "", |it| it.members[2] = member("c", "alive", "joining"));
        expect(Health::Healthy, "", |it| {
            it.members[2] = member("c", "down", "leaving");
            it.members[2].copies_share = Some(0.0);
        });
        expect(Health::Rebalancing, "", |it| {
            it.members[2].stale_slots = 9;
            ring(it).slots_with_too_few_copies = 500;
        });
    }

    #[test]
    fn failures_are_named_by_how_clients_feel_them() {
        expect(Health::Degraded, "c is down", |it| it.members[2] = member("c", "down", "serving"));
        expect(Health::Degraded, "c is down", |it| it.members[2] = member("c", "down", "leaving"));
        expect(Health::Degraded, "50% of the keys have too few copies", |it| {
            ring(it).slots_with_too_few_copies = 500;
        });
        expect(Health::Critical, "less than 1% of the keys have no live copy", |it| {
            ring(it).slots_with_too_few_copies = 500;
            ring(it).slots_without_copy = 1;
        });
        expect(
            Health::Degraded,
            "c, c, c, c, c and 3 others are down: other nodes serve their",
            |it| {
                it.members = vec![member("c", "down", "serving"); 8];
            },
        );
        expect(Health::Degraded, "there is no link to b", |it| it.members[1].unreachable = true);
        expect(Health::Degraded, "no report from b", |it| it.members[1].report = None);
        expect(Health::Degraded, "b has another --copies", |it| {
            it.members[1].incompatible = Some("b has another --copies".to_owned());
            it.members[1].report = None;
            it.members[1].unreachable = true;
        });
        expect(Health::Healthy, "", |it| it.members[1].linked = false);
        expect(Health::Degraded, "a gets no timely answers from c", |it| {
            own_report(it).silent_peers = vec!["c".to_owned()];
        });
        expect(Health::Degraded, "a, a, a, a, a and 3 others get no timely answers from c", |it| {
            own_report(it).silent_peers = vec!["c".to_owned()];
            it.members = vec![it.members[0].clone(); 8];
        });
        expect(Health::Critical, "a rejects writes", |it| own_report(it).refuses_writes = true);
        expect(Health::Critical, "a cannot join, and does not serve: x; y", |it| {
            own_report(it).join_troubles = vec!["x".to_owned(), "y".to_owned()];
        });
    }

    #[test]
    fn a_node_that_cannot_do_its_work_is_named() {
        expect(Health::Degraded, "b cannot do its work: it hangs", |it| {
            it.members[1].impairment = Some("it hangs".to_owned());
        });
        expect(Health::Degraded, "each of a, b, c cannot do its work: it starves", |it| {
            it.members.iter_mut().for_each(|it| it.impairment = Some("it starves".to_owned()));
        });
    }

    #[test]
    fn failed_requests_are_critical_unless_they_are_rare() {
        let fail = |errors_per_s, requests_per_s| {
            move |it: &mut ClusterReport| {
                it.traffic = Traffic { requests_per_s, errors_per_s, ..Traffic::default() };
            }
        };
        expect(Health::Degraded, "5.0 requests per second fail", fail(5.0, 1000.0));
        expect(Health::Critical, "50 requests per second fail", fail(50.0, 1000.0));
        expect(Health::Degraded, "0.1 requests per second fail", fail(0.1, 0.0));
        expect(Health::Critical, "9.0 requests per second fail: memory is full. Add", |it| {
            fail(9.0, 0.0)(it);
            it.failures.no_memory_per_s = 9.0;
        });
        expect(Health::Healthy, "3.0 requests per second are refused", |it| {
            it.failures.rate_limit_per_s = 3.0;
        });
        expect(Health::Healthy, "3.0 requests per second are invalid", |it| {
            it.failures.invalid_per_s = 3.0;
        });
    }

    #[test]
    fn notices_leave_the_cluster_healthy() {
        expect(Health::Healthy, "this cluster has one node: to grow it", |it| {
            it.copies = 1;
            it.members = vec![member("a", "alive", "serving")];
        });
        expect(Health::Healthy, "each key has only 1 of 2 copies", |it| it.members.truncate(1));
        let zones = |copies, zones: [&'static str; 3]| {
            move |it: &mut ClusterReport| {
                it.copies = copies;
                it.members.iter_mut().zip(zones).for_each(|(it, zone)| it.zone = Some(zone.into()));
            }
        };
        expect(Health::Healthy, "each key has 2 copies in 1 zone: ", zones(2, ["x", "x", "x"]));
        expect(Health::Healthy, "each key has 3 copies in 2 zones: ", zones(3, ["x", "y", "x"]));
        expect(Health::Healthy, "", zones(2, ["x", "y", "x"]));
        let versions = "nodes run different versions: 0.1.0 on a, b; 0.2.0 on c";
        expect(Health::Healthy, versions, |it| {
            for (member, build) in it.members.iter_mut().zip(["0.1.0", "0.1.0", "0.2.0"]) {
                member.build = Some(build.to_owned());
            }
        });
        expect(Health::Healthy, "the clock of b is 3 s behind", |it| {
            it.members[1].clock_ahead_s = Some(-3.0);
        });
        expect(Health::Healthy, "rebalancing is paused on a", |it| {
            own_report(it).transfers_paused = true;
        });
        expect(Health::Healthy, "memory is full on a: 10% of the reads", |it| {
            it.traffic.reads_per_s = 1000.0;
            it.misses = Misses { evicted_per_s: 100.0, ..Misses::default() };
            own_report(it).traffic.evictions_per_s = 1.0;
        });
        expect(Health::Healthy, "one in a hundred requests takes more than 80 ms", |it| {
            it.traffic.p99_s = Some(0.08);
        });
        let hot = |share: f64| {
            move |it: &mut ClusterReport| {
                own_report(it).executed_per_s = 10_000.0;
                let hot = HotKey { requests_per_s: share * 10_000.0, ..HotKey::default() };
                it.lists.hot_keys = vec![HotKey { key: "a%3Ab".to_owned(), ..hot }];
            }
        };
        expect(Health::Healthy, "the key a:b gets 30% of all requests", hot(0.3));
        expect(Health::Healthy, "", hot(0.1));
    }

    #[test]
    fn recent_warnings_are_repeated_once() {
        let events = |events: Vec<Event>| {
            move |it: &mut ClusterReport| it.lists = ActivityLists { events, ..it.lists.clone() }
        };
        let flush = || event(None, 2, "flush_all by 10.0.0.7");
        expect(Health::Healthy, "2 min ago, b: flush_all by 10.0.0.7", events(vec![flush()]));
        expect(Health::Healthy, "", events(vec![event(None, 11, "long ago")]));
        let mut cluster = cluster();
        cluster.members[2] = member("c", "down", "serving");
        cluster.lists.events = vec![flush(), event(Some("c"), 1, "node c is down"), flush()];
        cluster.diagnose(NOW_MS);
        let messages: Vec<&str> = cluster.problems.iter().map(|it| &*it.message).collect();
        assert_eq!(messages.len(), 2, "{messages:?}");
        assert!(messages[0].starts_with("c is down") && messages[1].contains("flush_all"));
    }
}
