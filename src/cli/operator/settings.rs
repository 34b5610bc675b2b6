//! `config set`: changes a setting of a running cluster, with a plan before and the progress during it.

use super::progress::watch_until;
use super::rebalance::request_progress;
use super::{AdminArgs, Operator};
use clap::Args;
use ringcached_node::SettingsChange;
use ringcached_report::{ClusterReport, SettingsReport};
use ringcached_terminal::numbers::{binary_bytes, counted};
use ringcached_terminal::{CliError, Exit, output};

/// The options of `config set`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SetSettingArgs {
    /// `copies` or `strict-quorum`
    name: String,

    /// The new value
    value: String,

    /// Only show what the change would do
    #[arg(long)]
    dry_run: bool,

    /// Return once the change has begun
    #[arg(long, conflicts_with = "dry_run")]
    no_wait: bool,

    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn set_setting(args: &SetSettingArgs) -> Result<Exit, CliError> {
    let change = SettingsChange::parse(&args.name, &args.value).map_err(CliError::usage)?;
    let operator = Operator::new(&args.admin)?;
    let (report, _) = request_progress(&operator)?;
    let plan = match change {
        SettingsChange::Copies(copies) => CopiesPlan::new(&report, copies).lines().join("\n"),
        SettingsChange::StrictQuorum(after) => {
            let before = report.settings.is_some_and(|settings| settings.strict_quorum);
            format!("plan  strict-quorum {before} -> {after}")
        }
    };
    output::print(|out| writeln!(out, "{plan}"))?;
    if args.dry_run {
        output::note("This is a dry run, so nothing has changed.");
        return Ok(Exit::Ok);
    }
    let operator = operator.with_token_for(&report);
    let wanted: SettingsReport =
        operator.post(&format!("/v1/settings/{}/{}", args.name, args.value))?;
    if args.no_wait {
        output::note(format_args!(
            "The cluster is changing to {wanted}; `ringcached status` shows when it is done."
        ));
        return Ok(Exit::Ok);
    }
    let (report, _) = watch_until(&operator, |report| report.pending_settings.is_none())?;
    let in_force = report.settings.unwrap_or_default();
    if !in_force.is_like(wanted) {
        return Err(CliError::failed(format!(
            "the cluster has {in_force}: somebody else has changed it, or the node has restarted"
        )));
    }
    output::note(format_args!(
        "The cluster now has {wanted}. Put that into the nodes' options too, so that it survives a stop \
         of all nodes."
    ));
    Ok(Exit::Ok)
}

/// The settings of the cluster that the user named.
pub(crate) fn cluster_settings(args: &AdminArgs) -> Result<SettingsReport, CliError> {
    Ok(request_progress(&Operator::new(args)?)?.0.settings.unwrap_or_default())
}

/// What another number of copies means for a cluster's memory.
struct CopiesPlan {
    before: u64,
    after: u64,
    nodes: u64,
    /// The names of the owners that are down.
    down: Vec<String>,
    used_bytes: u64,
    limit_bytes: u64,
}

impl CopiesPlan {
    fn new(report: &ClusterReport, copies: u8) -> Self {
        let owners = || report.members.iter().filter(|member| !member.is_removed());
        let memory = || owners().filter_map(|member| Some(&member.report.as_ref()?.memory));
        Self {
            before: report.copies,
            after: copies.into(),
            nodes: owners().count() as u64,
            down: owners().filter(|member| member.health == "down").map(super::name).collect(),
            used_bytes: memory().map(|memory| memory.used_bytes).sum(),
            limit_bytes: memory().map(|memory| memory.limit_bytes).sum(),
        }
    }

    fn lines(&self) -> Vec<String> {
        let Self { before, after, nodes, used_bytes, limit_bytes, .. } = *self;
        // No node keeps two copies of a key.
        let kept = |copies: u64| copies.min(nodes).max(1);
        let needed_bytes = used_bytes / kept(before) * kept(after);
        let [used, needed, limit] = [used_bytes, needed_bytes, limit_bytes].map(binary_bytes);
        let remarks = [
            (
                kept(after) > kept(before),
                format!(
                    "At least {} will be copied between the nodes.",
                    binary_bytes(needed_bytes.saturating_sub(used_bytes))
                ),
            ),
            (
                needed_bytes > limit_bytes.max(used_bytes),
                "That doesn't fit, so items will be evicted, and the hit ratio will fall."
                    .to_owned(),
            ),
            (
                after > nodes,
                format!("Keys will have only {nodes} of their {after} copies until you add nodes."),
            ),
            (
                after == 1 && before > 1,
                "From then on, a node that crashes takes its keys with it.".to_owned(),
            ),
            (
                after < before && !self.down.is_empty(),
                format!(
                    "The change waits until {} is back, or --grace is over.",
                    self.down.join(", ")
                ),
            ),
        ];
        let plan = [
            format!("plan  copies {before} -> {after} on {}", counted(nodes as usize, "node")),
            format!("The items take {used} now, and will take about {needed} of {limit}."),
        ];
        plan.into_iter()
            .chain(remarks.into_iter().filter_map(|(applies, line)| applies.then_some(line)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(after: u64, used_mib: u64) -> String {
        let used_bytes = used_mib << 20;
        let down = Vec::new();
        CopiesPlan { before: 2, after, nodes: 3, down, used_bytes, limit_bytes: 900 << 20 }
            .lines()
            .join("\n")
    }

    #[test]
    fn a_plan_says_whether_the_items_will_fit() {
        let fits = plan(3, 400);
        assert!(fits.contains("about 600") && fits.contains("At least 200"), "{fits}");
        assert!(!fits.contains("evicted") && plan(3, 800).contains("evicted"));
        let too_many = plan(4, 400);
        assert!(too_many.contains("about 600") && too_many.contains("only 3 of their 4"));
        let one = plan(1, 400);
        assert!(one.contains("about 200") && one.contains("crashes") && !one.contains("copied"));
    }
}
