//! `rebalance`: shows the slot transfers between nodes, and pauses or resumes them.

use super::progress::watch_progress;
use super::{Operator, ReportArgs, name};
use clap::{Args, Subcommand};
use ringcached_report::{ClusterReport, MemberReport, MemberState, RingReport};
use ringcached_terminal::numbers::{binary_bytes, percent, seconds, thousands};
use ringcached_terminal::output::{self, Format, TableBuilder, TextTable};
use ringcached_terminal::{CliError, Exit};
use serde::{Deserialize, Serialize};
use std::thread;

/// The options of `rebalance`.
#[derive(Clone, Debug, Args)]
pub(crate) struct RebalanceArgs {
    #[command(subcommand)]
    command: RebalanceCommand,
}

#[derive(Clone, Debug, Subcommand)]
enum RebalanceCommand {
    /// Show the slot transfers between nodes, and their progress
    Status(ProgressArgs),
    /// Pause rebalancing on all nodes, until you resume it or they restart
    Pause(ReportArgs),
    /// Resume rebalancing on all nodes
    Resume(ReportArgs),
}

#[derive(Clone, Debug, Args)]
struct ProgressArgs {
    #[command(flatten)]
    report: ReportArgs,

    /// Watch until rebalancing completes
    #[arg(long, conflicts_with = "output")]
    watch: bool,
}

/// Maximum concurrent requests. One by one, each node that does not answer would delay the others
/// by seconds; a thread for each of a thousand nodes is too many.
const CONCURRENT_REQUESTS: usize = 32;

#[derive(Serialize)]
struct RebalanceView {
    owners_change: bool,
    phase: Option<String>,
    joining_or_leaving: Vec<String>,
    paused: Vec<String>,
    unreached: Vec<SilentMember>,
    moves: TextTable,
}

#[derive(Serialize)]
struct PauseReport {
    paused: bool,
    unreached: Vec<SilentMember>,
    nodes: TextTable,
}

/// A member that did not answer, and the reason.
#[derive(Clone, Debug, Serialize)]
pub(super) struct SilentMember {
    pub(super) node: String,
    pub(super) why: String,
}

pub(crate) fn rebalance(args: &RebalanceArgs) -> Result<Exit, CliError> {
    match &args.command {
        RebalanceCommand::Status(ProgressArgs { report, watch }) => {
            let operator = Operator::new(&report.admin)?;
            if *watch { watch_progress(&operator) } else { status(&operator, report.output) }
        }
        RebalanceCommand::Pause(args) => change(args, true),
        RebalanceCommand::Resume(args) => change(args, false),
    }
}

/// Requests the report of a cluster, and takes the ring out of it.
pub(super) fn request_progress(
    operator: &Operator,
) -> Result<(ClusterReport, RingReport), CliError> {
    let mut report = operator.report()?;
    if report.cluster.is_none() {
        let address = &operator.address;
        return Err(CliError::failed(format!("the node at {address} is not in a cluster")));
    }
    let ring = report.ring.take().unwrap_or_default();
    Ok((report, ring))
}

/// The phase of the ring change, if there is one.
fn phase(ring: &RingReport) -> Option<String> {
    let is_changing = !["", "settled"].contains(&&*ring.phase);
    is_changing.then(|| output::escape_invisible(&ring.phase))
}

/// The names of the nodes whose transfers an operator has paused.
pub(super) fn paused_nodes(report: &ClusterReport) -> Vec<String> {
    let is_paused = |member: &&MemberReport| {
        member.report.as_ref().is_some_and(|report| report.transfers_paused)
    };
    report.members.iter().filter(is_paused).map(name).collect()
}

/// The members whose transfers are unknown, because they do not answer the reporting node.
pub(super) fn silent_members(report: &ClusterReport) -> Vec<SilentMember> {
    let silent =
        report.members.iter().filter(|member| member.report.is_none() && !member.is_removed());
    let silent = silent.map(|member| {
        let is_down = member.health == "down";
        let why = if is_down { "the node is down" } else { "the node is not responding" };
        SilentMember { node: name(member), why: why.to_owned() }
    });
    silent.collect()
}

/// Names the members that did not answer on stderr, and chooses the exit code.
pub(super) fn report_silent(silent: &[SilentMember]) -> Exit {
    for SilentMember { node, why } in silent {
        output::note(format_args!("Cannot reach {node}: {why}"));
    }
    if silent.is_empty() { Exit::Ok } else { Exit::Failed }
}

fn status(operator: &Operator, format: Format) -> Result<Exit, CliError> {
    let (report, ring) = request_progress(operator)?;
    let phase = phase(&ring);
    let unreached = silent_members(&report);
    let view = RebalanceView {
        owners_change: phase.is_some(),
        phase,
        joining_or_leaving: joining_or_leaving(&report).map(name).collect(),
        paused: paused_nodes(&report),
        unreached,
        moves: table(&ring),
    };
    output::print_table(&view.moves, &view, format)?;
    if format.is_for_people() {
        output::note(activity(&report, &ring).as_deref().unwrap_or(NO_ACTIVITY));
    }
    if !view.paused.is_empty() {
        output::note(format_args!("Paused on: {}", view.paused.join(", ")));
    }
    Ok(report_silent(&view.unreached))
}

/// What to say if there is no [`activity`].
pub(super) const NO_ACTIVITY: &str = "No rebalance in progress";

/// Summarizes the rebalancing in one line, if there is any.
pub(super) fn activity(report: &ClusterReport, ring: &RingReport) -> Option<String> {
    if let Some(phase) = phase(ring) {
        return Some(format!("Rebalancing: phase {phase}"));
    }
    if !ring.transfers.is_empty() {
        return Some("Resynchronizing copies".to_owned());
    }
    // The ring stays settled until the links to a new node are up and the next ring is built.
    let changes: Vec<String> = joining_or_leaving(report)
        .map(|member| format!("{} is {}", name(member), member.state.name()))
        .collect();
    (!changes.is_empty()).then(|| format!("Rebalancing: {}", changes.join(", ")))
}

/// The members that join or leave, except for those that are known to be kept out.
fn joining_or_leaving(report: &ClusterReport) -> impl Iterator<Item = &MemberReport> {
    report.members.iter().filter(|member| {
        matches!(member.state, MemberState::Joining | MemberState::Leaving)
            && member.incompatible.is_none()
            && member.report.as_ref().is_none_or(|report| report.join_troubles.is_empty())
    })
}

fn table(ring: &RingReport) -> TextTable {
    let mut table = TableBuilder::new(&ring.transfers);
    table.words("source", |transfer| transfer.from.clone());
    table.words("target", |transfer| transfer.to.clone());
    table.numbers("slots", |transfer| transfer.slots, thousands);
    table.numbers("share_done", |transfer| transfer.share_done, percent).headed("DONE");
    table.numbers("items", |transfer| transfer.items, thousands);
    table.numbers("bytes", |transfer| transfer.bytes, binary_bytes);
    table.numbers("bytes_per_s", |transfer| transfer.bytes_per_s, binary_bytes).headed("BYTES/S");
    table.numbers("left_s", |transfer| transfer.left_s, seconds).headed("TIME LEFT");
    table.finish()
}

/// The part of a node's answer that this command needs.
#[derive(Deserialize)]
struct PauseAnswer {
    paused: bool,
}

/// Pauses or resumes the transfers of all members at their admin ports.
fn change(args: &ReportArgs, pause: bool) -> Result<Exit, CliError> {
    let operator = Operator::new(&args.admin)?;
    let (report, _) = request_progress(&operator)?;
    let operator = operator.with_token_for(&report);
    let path = if pause { "/v1/rebalance/pause" } else { "/v1/rebalance/resume" };
    let members: Vec<_> = report.members.iter().filter(|member| !member.is_removed()).collect();
    let answers = request_all(&members, |member| {
        operator.for_member(member, &report.node_id)?.post(path).map_err(|why| why.to_string())
    });
    let mut reached = Vec::new();
    let mut unreached = Vec::new();
    for (node, answer) in members.into_iter().map(name).zip(answers) {
        match answer {
            Ok(PauseAnswer { paused }) => reached.push((node, if paused { "yes" } else { "no" })),
            Err(why) => unreached.push(SilentMember { node, why }),
        }
    }
    let mut nodes = TableBuilder::new(&reached);
    nodes.words("node", |(node, _)| node.clone());
    nodes.words("paused", |&(_, paused)| paused.to_owned());
    let change = PauseReport { paused: pause, unreached, nodes: nodes.finish() };
    output::print_table(&change.nodes, &change, args.output)?;
    Ok(report_silent(&change.unreached))
}

/// Sends a request to each member, several at a time.
fn request_all(
    members: &[&MemberReport],
    send: impl Fn(&MemberReport) -> Result<PauseAnswer, String> + Sync,
) -> Vec<Result<PauseAnswer, String>> {
    let mut answers = Vec::new();
    for members in members.chunks(CONCURRENT_REQUESTS) {
        thread::scope(|scope| {
            let threads: Vec<_> =
                members.iter().map(|member| scope.spawn(|| send(member))).collect();
            let join = |thread: thread::ScopedJoinHandle<'_, _>| {
                thread.join().unwrap_or_else(|_| Err("the request failed".to_owned()))
            };
            answers.extend(threads.into_iter().map(join));
        });
    }
    answers
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_join_or_a_drain_is_in_progress_before_its_ring_change_begins() {
        let shown = |phase: &str, state, incompatible| {
            let name = Some("d".to_owned());
            let members = vec![MemberReport { name, state, incompatible, ..Default::default() }];
            let ring = RingReport { phase: phase.to_owned(), ..RingReport::default() };
            activity(&ClusterReport { members, ..ClusterReport::default() }, &ring)
                .unwrap_or_default()
        };
        assert_eq!(shown("settled", MemberState::Joining, None), "Rebalancing: d is joining");
        assert_eq!(shown("settled", MemberState::Leaving, None), "Rebalancing: d is leaving");
        assert_eq!(shown("fill", MemberState::Joining, None), "Rebalancing: phase fill");
        assert_eq!(shown("settled", MemberState::Serving, None), "");
        assert_eq!(shown("settled", MemberState::Joining, Some("another seed".to_owned())), "");
    }
}
