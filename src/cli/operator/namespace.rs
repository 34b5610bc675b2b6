//! `namespace`: shows and changes the namespaces of a running cluster.

use super::{AdminArgs, Operator, ReportArgs, name, tables};
use clap::Subcommand;
use ringcached_namespace::{Copies, Namespace, NamespaceList};
use ringcached_protocol::item::UriEncoded;
use ringcached_report::{ChangedNamespaces, ClusterReport, MemberReport};
use ringcached_terminal::{CliError, Exit, output};
use serde_json::json;
use std::thread;
use std::time::{Duration, Instant};

const SETTINGS: &str = "\
Settings:
  prefix=TEXT             what its keys begin with; a new namespace needs one
  min=SIZE                memory on each node within which nothing is evicted, as 512m or 20%
  max=SIZE                the most memory that it may take on each node
  when-full=evict|refuse  what a write does at the maximum; with refuse, nothing is ever evicted
  max-ttl=TIME            the longest TTL, as 90s or 12h
  copies=all|hot|1        which owners keep an item; with hot, cold items die with their primary

`none` removes a limit. Settings that you leave out stay as they are.

Examples:
  ringcached namespace set sessions prefix=sess: min=20%
  ringcached namespace set default copies=hot";

/// Even a node that has missed a change hears of it within this time.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What to do with the namespaces.
#[derive(Debug, Subcommand)]
pub(crate) enum NamespaceCommand {
    /// Show each namespace, with its memory and traffic summed over all nodes
    List(ReportArgs),
    /// Add a namespace, or change one
    #[command(after_help = SETTINGS)]
    Set {
        /// Name of the namespace; `default` has all keys that are in no other
        name: String,
        /// Settings to change
        #[arg(value_name = "SETTING=VALUE", required = true)]
        settings: Vec<String>,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Remove a namespace; its items stay, in the default namespace
    Remove {
        /// Name of the namespace
        name: String,
        #[command(flatten)]
        admin: AdminArgs,
    },
    /// Print the namespaces for a config file, so that they survive a stop of all nodes
    Export(AdminArgs),
}

pub(crate) fn namespace(command: &NamespaceCommand) -> Result<Exit, CliError> {
    match command {
        NamespaceCommand::List(ReportArgs { admin, output }) => {
            let namespaces = Operator::new(admin)?.report()?.namespaces;
            output::print_table(
                &tables::namespaces(&namespaces),
                &json!({ "namespaces": namespaces }),
                *output,
            )?;
        }
        NamespaceCommand::Set { name, settings, admin } => {
            change(admin, name, &format!("set/{}", UriEncoded(settings.join(",").as_bytes())))?;
        }
        NamespaceCommand::Remove { name, admin } => change(admin, name, "remove")?,
        NamespaceCommand::Export(admin) => {
            let list = cluster_namespaces(admin)?;
            output::print(|out| {
                writeln!(out, "namespace = [")?;
                // A JSON string is a TOML string too.
                list.definitions().try_for_each(|it| writeln!(out, "    {},", json!(it)))?;
                writeln!(out, "]")
            })?;
        }
    }
    Ok(Exit::Ok)
}

/// The namespaces of the cluster that the user named.
pub(crate) fn cluster_namespaces(admin: &AdminArgs) -> Result<NamespaceList, CliError> {
    let namespaces = Operator::new(admin)?.report()?.namespaces;
    parse(&namespaces.into_iter().map(|it| it.definition).collect::<Vec<_>>())
}

fn parse(definitions: &[String]) -> Result<NamespaceList, CliError> {
    let unknown = |why| {
        CliError::failed(format!("the node has namespaces that this release cannot read: {why}"))
    };
    definitions.join(" ").parse().map_err(unknown)
}

/// Makes a change, and waits until all nodes that answer follow it.
fn change(admin: &AdminArgs, namespace: &str, action: &str) -> Result<(), CliError> {
    let operator = Operator::new(admin)?;
    let report = operator.report()?;
    let operator = operator.with_token_for(&report);
    let changed: ChangedNamespaces =
        operator.post(&format!("/v1/namespaces/{}/{action}", UriEncoded(namespace.as_bytes())))?;
    let list = parse(&changed.definitions)?;
    let wanted = list.find(namespace);
    let deadline = Instant::now() + SPREAD_TIMEOUT;
    while let behind @ [_, ..] = &nodes_without(&operator.report()?, namespace, wanted)[..] {
        if Instant::now() >= deadline {
            return Err(CliError::failed(format!(
                "the change has not reached {}; somebody else may have made one at the same time, so check \
                 `ringcached namespace list`",
                behind.join(", ")
            )));
        }
        thread::sleep(POLL_INTERVAL);
    }
    match wanted {
        Some(wanted) => output::note(format_args!("The cluster now has {wanted}")),
        None => {
            output::note(format_args!("The keys of {namespace} are now in the default namespace."));
        }
    }
    match wanted.map(|it| it.policy().copies) {
        Some(Copies::One) => {
            output::note("A node that fails or stops takes its share of these items with it.");
        }
        Some(Copies::Hot) => output::note(
            "Once memory is full, a node that fails or stops takes its cold items with it.",
        ),
        Some(Copies::All) | None => {}
    }
    Ok(())
}

/// The names of the nodes that report anything else for a namespace.
fn nodes_without(
    report: &ClusterReport,
    namespace: &str,
    wanted: Option<&Namespace>,
) -> Vec<String> {
    let wanted = wanted.map(Namespace::to_string);
    let differs = |member: &&MemberReport| {
        member.report.as_ref().is_some_and(|node| {
            node.namespaces.iter().find(|it| it.name == namespace).map(|it| &it.definition)
                != wanted.as_ref()
        })
    };
    report.members.iter().filter(differs).map(name).collect()
}
