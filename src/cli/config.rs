//! `config`: shows and checks the options of a node, and changes the settings of a cluster.

use super::getopt::CommandLine;
use super::operator::{self, AdminArgs};
use super::options::{self, NodeOption, OptionOrigin};
use super::{Arguments, help, node_options, serve};
use clap::{Arg, ArgAction, Command, CommandFactory, Subcommand};
use ringcached_namespace::DEFAULT_NAMESPACE;
use ringcached_terminal::output::{self, Format, TableBuilder};
use ringcached_terminal::{CliError, Exit};
use std::ffi::OsString;
use std::fmt::Write;
use std::path::PathBuf;

/// Keeps the comments in the example file within 100 columns.
const COMMENT_WIDTH: usize = 97;

/// What to do with the options of a node.
#[derive(Debug, Subcommand)]
pub(super) enum ConfigCommand {
    /// List the options that a node would start with, and where each one is set
    Show {
        /// Ask the running node for the settings that belong to its cluster, such as --copies
        #[arg(long)]
        running: bool,
        /// The node's command line
        #[arg(trailing_var_arg = true, allow_hyphen_values = true, value_name = "OPTIONS")]
        node: Vec<OsString>,
    },
    /// Change the number of copies, or strict-quorum, for a whole cluster while it serves
    Set(operator::SetSettingArgs),
    /// Check a config file, and the files that it refers to
    Check {
        /// File to check
        file: PathBuf,
    },
    /// Print a config file with every option and its default
    Example,
}

pub(super) fn run(command: &ConfigCommand) -> Result<Exit, CliError> {
    match command {
        ConfigCommand::Show { running, node } => show(node, *running)?,
        ConfigCommand::Set(args) => return operator::set_setting(args),
        ConfigCommand::Check { file } => {
            let command_line = ["ringcached".into(), "--config".into(), file.into()];
            serve::check(&node_options(&command_line)?.0)
                .map_err(|error| options::locate(&command_line, error))?;
            output::note(format_args!("{} is valid", file.display()));
        }
        ConfigCommand::Example => {
            let text = example(&Arguments::command());
            output::print(|out| out.write_all(text.as_bytes()))?;
        }
    }
    Ok(Exit::Ok)
}

fn show(node: &[OsString], is_running: bool) -> Result<(), CliError> {
    let command = Arguments::command();
    let arguments = std::iter::once("ringcached".into()).chain(node.iter().cloned());
    let CommandLine { arguments, warnings } = CommandLine::read(&command, arguments.collect());
    warnings.iter().for_each(output::note);
    let refused = |error| CliError::usage(options::in_short(&error));
    let matches = command.clone().try_get_matches_from(arguments).map_err(refused)?;
    let mut options = options::all(&command, &matches)?;
    if is_running {
        take_cluster_settings(&mut options)?;
    }
    let mut table = TableBuilder::new(&options);
    table.words("option", |it| it.arg.get_long().map(str::to_owned));
    table.words("value", |it: &NodeOption<'_>| match &it.values[..] {
        [] => "-".to_owned(),
        values if values.iter().any(|value| value.contains(',')) => values.join(" "),
        values => values.join(","),
    });
    table.words("from", |it| it.origin.to_string());
    let table = table.finish();
    output::print(|out| table.write_aligned(out, Format::Table))
}

/// Asks the node with these options for its cluster's settings, and puts them in place of its own.
fn take_cluster_settings(options: &mut [NodeOption<'_>]) -> Result<(), CliError> {
    let value = |name| options.iter().find(|it| it.arg.get_long() == Some(name))?.values.first();
    // A node that listens on all addresses is asked at the local one, which needs no TLS.
    let local =
        |address: &String| address.replace("0.0.0.0:", "127.0.0.1:").replace("[::]:", "[::1]:");
    let node = AdminArgs::of_node(
        value("admin-listen").map(local),
        value("secret-file").map(PathBuf::from),
    );
    let settings = operator::cluster_settings(&node)?;
    let namespaces = operator::cluster_namespaces(&node)?;
    let replicate =
        namespaces.find(DEFAULT_NAMESPACE).map(|it| it.policy().copies).unwrap_or_default();
    for option in options {
        option.values = match option.arg.get_long() {
            Some("copies") => vec![settings.copies.to_string()],
            Some("strict-quorum") => vec![settings.strict_quorum.to_string()],
            Some("replicate") => vec![replicate.to_string()],
            Some("namespace") => namespaces.definitions().collect(),
            _ => continue,
        };
        option.origin = OptionOrigin::Cluster;
    }
    Ok(())
}

/// A file in which every option has its description and its default.
fn example(command: &Command) -> String {
    let mut text =
        "# A config file for `ringcached --config FILE`. Flags, and environment variables such as\n\
                    # RINGCACHED_MEMORY override it. Lists go in brackets: [\"10.0.0.1:7946\"].\n"
            .to_owned();
    for (arg, name) in options::configurable(command).filter(|(arg, _)| !is_inert(arg)) {
        text.push('\n');
        let description = arg.get_help().map(ToString::to_string).unwrap_or_default();
        for line in help::wrap(&description, COMMENT_WIDTH) {
            let _ = writeln!(text, "# {line}");
        }
        let _ = writeln!(text, "#{name} = {}", value(arg));
    }
    text
}

fn is_inert(arg: &Arg) -> bool {
    arg.get_help_heading().is_some_and(|heading| heading.contains("no effect"))
}

/// The default of an option, or what it stands for.
fn value(arg: &Arg) -> String {
    let default = arg.get_default_values().first().map(|value| value.to_string_lossy());
    let placeholder = arg.get_value_names().and_then(|names| names.first());
    let text = default.as_deref().or(placeholder.map(|name| &**name)).unwrap_or_default();
    match arg.get_action() {
        ArgAction::SetTrue => "false".to_owned(),
        ArgAction::Count => "0".to_owned(),
        ArgAction::Append => format!("[{text:?}]"),
        _ if text.parse::<i64>().is_ok() => text.to_owned(),
        _ => format!("{text:?}"),
    }
}
