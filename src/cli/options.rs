//! The options of a node: from its command line, from the environment, or from a file.
//!
//! Options from the environment and from the file are added to the command line. That way, each
//! one is parsed and checked as if the user had typed it.

use super::Arguments;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, CommandFactory};
use ringcached_terminal::CliError;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::{env, fmt, fs};
use toml::{Spanned, Value};

/// `RINGCACHED_MEMORY` sets `--memory`, and so on.
pub(super) const VARIABLE_PREFIX: &str = "RINGCACHED_";

/// Variables with this prefix that are no options: those of other commands, and the secret itself.
const OTHER_VARIABLES: [&str; 5] = ["ADMIN", "LOCK_KEY", "LOCK_TOKEN", "PASSWORD", "SECRET"];

/// Parts of the variables that Kubernetes sets for each service, such as `RINGCACHED_SERVICE_HOST` and
/// `RINGCACHED_PORT_11211_TCP_ADDR`.
const SERVICE_VARIABLES: [&str; 5] = ["SERVICE_HOST", "SERVICE_PORT", "_TCP", "_UDP", "_SCTP"];

/// How much an unknown name is like the one that is meant, from 0 to 1.
const LIKENESS_MIN: f64 = 0.8;

/// The option that names the file.
pub(super) const FILE_OPTION: &str = "config";

/// The parser's error for an IP address without quotes.
const BARE_ADDRESS: &str = "invalid float, expected nothing";

/// Where an option was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum OptionOrigin {
    CommandLine,
    Variable(String),
    File {
        path: String,
        line: usize,
    },
    /// The running cluster, which overrides the options of its nodes.
    Cluster,
    Default,
}

impl fmt::Display for OptionOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::CommandLine => f.write_str("command line"),
            Self::Variable(name) => f.write_str(name),
            Self::File { path, line } => write!(f, "{path}:{line}"),
            Self::Cluster => f.write_str("cluster"),
            Self::Default => f.write_str("default"),
        }
    }
}

/// An option with its values as they are written. A switch has one, such as `true`.
#[derive(Clone, Debug)]
pub(super) struct NodeOption<'a> {
    pub(super) arg: &'a Arg,
    pub(super) values: Vec<String>,
    pub(super) origin: OptionOrigin,
}

/// All options of a node by their long names, with their values as they are written.
pub(super) type OptionValues = BTreeMap<String, Vec<String>>;

/// The names and new values of all options that differ.
pub(super) fn changes<'a>(
    old: &OptionValues,
    new: &'a OptionValues,
) -> impl Iterator<Item = (&'a str, &'a [String])> {
    let changed = new.iter().filter(|&(name, values)| old.get(name) != Some(values));
    changed.map(|(name, values)| (&**name, &**values))
}

/// The options that a file can set.
pub(super) fn configurable(command: &Command) -> impl Iterator<Item = (&Arg, &str)> {
    let all = command.get_arguments().filter_map(|arg| Some((arg, arg.get_long()?)));
    all.filter(|(_, name)| !["help", "version", "license", FILE_OPTION].contains(name))
}

/// Adds the options that the environment and the file set to the command line of a node, and returns
/// the values of all its options too. Other command lines stay as they are.
pub(super) fn complete(
    command: &Command,
    mut arguments: Vec<OsString>,
) -> Result<(Vec<OsString>, OptionValues), CliError> {
    let matches = command.clone().try_get_matches_from(&arguments);
    // If the command line is wrong, the parser reports it later.
    let Some(matches) = matches.ok().filter(|matches| matches.subcommand().is_none()) else {
        return Ok((arguments, OptionValues::new()));
    };
    let options = all(command, &matches)?;
    let added = options.iter().filter(|option| option.is_added());
    arguments.splice(1..1, added.flat_map(NodeOption::to_arguments).map(OsString::from));
    let name = |option: &NodeOption<'_>| option.arg.get_long().unwrap_or_default().to_owned();
    let values = options.into_iter().map(|option| (name(&option), option.values));
    Ok((arguments, values.collect()))
}

/// All options of a node with this command line.
pub(super) fn all<'a>(
    command: &'a Command,
    matches: &ArgMatches,
) -> Result<Vec<NodeOption<'a>>, CliError> {
    let told = matches.get_one::<PathBuf>(FILE_OPTION).cloned();
    let path = told.or(variable(FILE_OPTION)?.map(|(_, path)| path.into()));
    let file = path.map(|path| OptionsFile::read(&path)).transpose()?;
    if let Some(file) = &file {
        file.refuse_unknown(command)?;
    }
    let option = |(arg, name): (&'a Arg, &str)| {
        if matches.value_source(arg.get_id().as_str()) == Some(ValueSource::CommandLine) {
            return Ok(NodeOption::parsed(arg, matches, OptionOrigin::CommandLine));
        }
        let in_file = file.as_ref().and_then(|file| file.option(arg, name));
        if let Some(option) = &in_file {
            option.check(command, file.as_ref())?;
        }
        let Some((variable, value)) = variable(name)? else {
            let default = || NodeOption::parsed(arg, matches, OptionOrigin::Default);
            return Ok(in_file.unwrap_or_else(default));
        };
        let values = match arg.get_action() {
            ArgAction::Append => value.split(',').map(str::to_owned).collect(),
            _ => vec![value],
        };
        let option = NodeOption { arg, values, origin: OptionOrigin::Variable(variable) };
        option.check(command, None)?;
        Ok(option)
    };
    configurable(command).map(option).collect()
}

/// A parser's error with the possible values, without the advice below it.
pub(super) fn in_short(error: &clap::Error) -> String {
    let text = error.to_string();
    let lines: Vec<&str> = text.lines().map(str::trim).take_while(|it| !it.is_empty()).collect();
    lines.join(" ").trim_start_matches("error: ").to_owned()
}

/// Replaces the flag at the beginning of an error, such as `-t`, if this command line takes the option
/// from a variable or a file: the error then names that place, and the option as it is written there.
pub(super) fn locate(command_line: &[OsString], error: CliError) -> CliError {
    let command = Arguments::command();
    let text = error.to_string();
    let end = text.find([':', ' ']).unwrap_or(text.len());
    let (flag, why) = text.split_at(end);
    let matches = command.clone().try_get_matches_from(command_line).ok();
    let options = matches.and_then(|matches| all(&command, &matches).ok()).unwrap_or_default();
    let names = |option: &&NodeOption<'_>| {
        let short = option.arg.get_short().map(|short| format!("-{short}"));
        short.as_deref() == Some(flag) || flag.strip_prefix("--") == option.arg.get_long()
    };
    match options.iter().filter(|option| option.is_added()).find(names) {
        Some(NodeOption { arg, origin, .. }) => {
            let name = arg.get_long().unwrap_or_default();
            error.reworded(format_args!("{origin}: {name}{why}"))
        }
        None => error,
    }
}

/// The known name that an unknown one most resembles, if any is like it.
pub(super) fn nearest<'a>(
    unknown: &str,
    known: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let likeness = |name: &str| strsim::jaro_winkler(name, unknown);
    let alike = known.into_iter().filter(|name| likeness(name) > LIKENESS_MIN);
    alike.max_by(|one, other| likeness(one).total_cmp(&likeness(other)))
}

/// The number of the line that contains a byte of a text, counted from one.
pub(super) fn line_number(text: &str, byte: usize) -> usize {
    text[..byte].matches('\n').count() + 1
}

/// The environment variable of an option, and its value. An empty one counts as not set.
fn variable(option: &str) -> Result<Option<(String, String)>, CliError> {
    let name = format!("{VARIABLE_PREFIX}{}", variable_name(option));
    match env::var(&name) {
        Ok(value) if value.trim().is_empty() || is_of_kubernetes(&value) => Ok(None),
        Ok(value) => Ok(Some((name, value.trim().to_owned()))),
        Err(env::VarError::NotPresent) => Ok(None),
        Err(why) => Err(CliError::usage(format!("{name}: {why}"))),
    }
}

/// Kubernetes sets `RINGCACHED_PORT` to an address if a service has this name.
fn is_of_kubernetes(value: &str) -> bool {
    ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme))
}

/// Warnings about variables that look like options of a node, but set none.
pub(super) fn unknown_variables() -> Vec<String> {
    let command = Arguments::command();
    let options = configurable(&command).map(|(_, name)| name).chain([FILE_OPTION]);
    let options: Vec<String> = options.map(variable_name).collect();
    let warning = |variable: OsString| {
        let variable = variable.to_str()?;
        let name = variable.strip_prefix(VARIABLE_PREFIX)?;
        let is_known = options.iter().any(|option| option == name)
            || OTHER_VARIABLES.contains(&name)
            || SERVICE_VARIABLES.iter().any(|part| name.contains(part));
        if is_known {
            return None;
        }
        let advice = match nearest(name, options.iter().map(String::as_str)) {
            Some(meant) => format!("did you mean {VARIABLE_PREFIX}{meant}?"),
            None => "`ringcached config show` lists all options".to_owned(),
        };
        Some(format!("warning: {variable} is not an option; {advice}"))
    };
    env::vars_os().filter_map(|(variable, _)| warning(variable)).collect()
}

/// The name of an option in the environment, after the prefix.
fn variable_name(option: &str) -> String {
    option.to_uppercase().replace('-', "_")
}

impl<'a> NodeOption<'a> {
    /// An option as the parser of the command line has it.
    fn parsed(arg: &'a Arg, matches: &ArgMatches, origin: OptionOrigin) -> Self {
        let id = arg.get_id().as_str();
        let raw = matches.get_raw(id).into_iter().flatten();
        let values = match arg.get_action() {
            ArgAction::SetTrue => vec![matches.get_flag(id).to_string()],
            ArgAction::Count => vec![matches.get_count(id).to_string()],
            _ => raw.map(|value| value.to_string_lossy().into_owned()).collect(),
        };
        Self { arg, values, origin }
    }

    /// Whether the environment or the file sets the option.
    fn is_added(&self) -> bool {
        matches!(self.origin, OptionOrigin::Variable(_) | OptionOrigin::File { .. })
    }

    /// The option as on a command line.
    fn to_arguments(&self) -> Vec<String> {
        let name = self.arg.get_long().unwrap_or_default();
        let one = |value: &String| match (self.arg.get_action(), &**value) {
            (ArgAction::SetTrue, "true" | "1" | "yes" | "on") => vec![format!("--{name}")],
            (ArgAction::SetTrue, "false" | "0" | "no" | "off") => Vec::new(),
            (ArgAction::Count, count) if count.parse::<u8>().is_ok() => {
                vec![format!("--{name}"); count.parse().unwrap_or_default()]
            }
            // The parser refuses a value of a switch.
            _ => vec![format!("--{name}={value}")],
        };
        self.values.iter().flat_map(one).collect()
    }

    /// Refuses values that the parser refuses, and says where they are: in this file, if any.
    fn check(&self, command: &Command, file: Option<&OptionsFile>) -> Result<(), CliError> {
        let name = command.get_name().to_owned();
        let arguments = std::iter::once(name).chain(self.to_arguments());
        let Err(error) = command.clone().try_get_matches_from(arguments) else { return Ok(()) };
        let why = match self.arg.get_action() {
            ArgAction::SetTrue => "expected true or false".to_owned(),
            ArgAction::Count => "expected a number, such as 1".to_owned(),
            _ => in_short(&error),
        };
        Err(match file {
            Some(file) => file.fault(self.arg.get_long().unwrap_or_default(), &why),
            None => CliError::usage(format!("{}: {why}", self.origin)),
        })
    }
}

/// A TOML file with options, by their long names.
struct OptionsFile {
    path: String,
    text: String,
    options: BTreeMap<Spanned<String>, Spanned<Value>>,
}

impl OptionsFile {
    fn read(path: &Path) -> Result<Self, CliError> {
        let name = path.display().to_string();
        let text = fs::read_to_string(path)
            .map_err(|why| CliError::usage(format!("cannot read {name}: {why}")))?;
        let options = toml::from_str(&text).map_err(|why| {
            // An IP address begins like a number, so the parser does not see a text.
            let why = why.to_string().replace(BARE_ADDRESS, "string values must be quoted");
            CliError::usage(format!("{name}: {}", why.trim_end()))
        })?;
        Ok(Self { path: name, text, options })
    }

    fn refuse_unknown(&self, command: &Command) -> Result<(), CliError> {
        let names: Vec<&str> = configurable(command).map(|(_, name)| name).collect();
        let unknown = self.options.keys().find(|key| !names.contains(&key.get_ref().as_str()));
        let Some(unknown) = unknown.map(Spanned::get_ref) else { return Ok(()) };
        let advice = match nearest(unknown, names) {
            Some(name) => format!("did you mean `{name}`?"),
            None => "`ringcached config example` lists all options".to_owned(),
        };
        Err(self.fault(unknown, &format!("unknown option `{unknown}`; {advice}")))
    }

    fn option<'a>(&self, arg: &'a Arg, name: &str) -> Option<NodeOption<'a>> {
        let (key, value) = self.options.get_key_value(name)?;
        let text = |value: &Value| match value {
            Value::String(text) => text.clone(),
            other => other.to_string(),
        };
        let values = match value.get_ref() {
            Value::Array(values) if matches!(arg.get_action(), ArgAction::Append) => {
                values.iter().map(text).collect()
            }
            // As it is written, because file modes are octal.
            Value::Integer(_) => vec![self.text[value.span()].trim_start_matches("0o").to_owned()],
            value => vec![text(value)],
        };
        let origin = OptionOrigin::File { path: self.path.clone(), line: self.line(&key.span()) };
        Some(NodeOption { arg, values, origin })
    }

    fn line(&self, place: &Range<usize>) -> usize {
        line_number(&self.text, place.start)
    }

    /// An error that shows the line of this option.
    fn fault(&self, option: &str, why: &str) -> CliError {
        let place = self.options.get_key_value(option).map_or(0..0, |(key, _)| key.span());
        let number = self.line(&place);
        let start = self.text[..place.start].rfind('\n');
        let start = start.map_or(0, |end| end + 1);
        let line = self.text[start..].lines().next().unwrap_or_default();
        let margin = " ".repeat(number.to_string().len());
        let before = " ".repeat(self.text[start..place.start].chars().count());
        let marks = "^".repeat(self.text[place].chars().count().max(1));
        CliError::usage(format!(
            "{}:{number}: {why}\n{margin} |\n{number} | {line}\n{margin} | {before}{marks}",
            self.path
        ))
    }
}
