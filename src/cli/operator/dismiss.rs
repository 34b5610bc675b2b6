//! `dismiss`: tells a cluster that a dead node will not return.

use super::{AdminArgs, Operator, name};
use clap::Args;
use ringcached_protocol::item::UriEncoded;
use ringcached_report::ClusterReport;
use ringcached_terminal::{CliError, Exit, output};
use serde::Deserialize;

/// The options of `dismiss`.
#[derive(Clone, Debug, Args)]
pub(crate) struct DismissArgs {
    /// Names of the dead nodes, as `status` shows them
    #[arg(value_name = "NODE", required = true)]
    nodes: Vec<String>,

    #[command(flatten)]
    admin: AdminArgs,
}

/// The part of a node's answer that this command needs.
#[derive(Deserialize)]
struct DismissAnswer {
    owns_keys: bool,
}

/// Dismisses all the nodes, or none if one of the names is wrong.
pub(crate) fn dismiss(args: &DismissArgs) -> Result<Exit, CliError> {
    let operator = Operator::new(&args.admin)?;
    let report = operator.report()?;
    args.nodes.iter().try_for_each(|node| check_is_dead(&report, node))?;
    let operator = operator.with_token_for(&report);
    for node in &args.nodes {
        let path = format!("/v1/members/{}/dismiss", UriEncoded(node.as_bytes()));
        let DismissAnswer { owns_keys } = operator.post(&path)?;
        let rest = if owns_keys { ". It stays listed until its keys have new owners" } else { "" };
        output::note(format_args!("Dismissed {node}{rest}"));
    }
    Ok(Exit::Ok)
}

fn check_is_dead(report: &ClusterReport, node: &str) -> Result<(), CliError> {
    let dead = report.members.iter().filter(|member| member.down_for_s.is_some());
    let dead: Vec<String> = dead.map(name).collect();
    let why = match report.members.iter().find(|member| member.display_name() == node) {
        Some(member) if member.down_for_s.is_some() => return Ok(()),
        Some(member) if member.health == "down" => {
            format!("there is no need to dismiss {node}: it leaves the list when --grace runs out")
        }
        Some(_) => {
            format!("{node} is not down. To remove it, run `ringcached drain {node}`")
        }
        None if dead.is_empty() => format!("there is no node called `{node}`, and no node is dead"),
        None => format!("there is no node called `{node}`. Dead nodes: {}", dead.join(", ")),
    };
    Err(CliError::usage(why))
}
