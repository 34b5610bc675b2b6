//! `hotkeys` and `slowlog`: keys and requests that stand out in the whole cluster.

use super::{Operator, ReportArgs, tables};
use clap::{Args, ValueEnum};
use ringcached_terminal::{CliError, Exit, output};
use serde_json::json;

/// The options of `hotkeys`.
#[derive(Clone, Debug, Args)]
pub(crate) struct HotKeysArgs {
    #[command(flatten)]
    report: ReportArgs,

    /// Order of the keys
    #[arg(long, value_name = "ORDER", default_value = "requests")]
    by: HotKeysOrder,

    /// Show the keys with the largest values instead
    #[arg(long, conflicts_with_all = ["by", "prefixes"])]
    large: bool,

    /// Show the key prefixes with the most reads instead, with their hit ratios
    #[arg(long, conflicts_with = "by")]
    prefixes: bool,

    /// Maximum number of lines
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20)]
    count: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum HotKeysOrder {
    /// The most requests first
    Requests,
    /// The most bytes of requested values first
    Bytes,
}

/// Prints the keys or prefixes.
pub(crate) fn hotkeys(args: &HotKeysArgs) -> Result<Exit, CliError> {
    let mut lists = Operator::new(&args.report.admin)?.report()?.lists;
    let (json, table) = if args.large {
        lists.large_keys.truncate(args.count);
        (json!({ "large_keys": lists.large_keys }), tables::large_keys(&lists.large_keys))
    } else if args.prefixes {
        lists.prefixes.truncate(args.count);
        (json!({ "prefixes": lists.prefixes }), tables::prefixes(&lists.prefixes))
    } else {
        if args.by == HotKeysOrder::Bytes {
            lists.hot_keys.sort_by(|one, other| other.bytes_per_s.total_cmp(&one.bytes_per_s));
        }
        lists.hot_keys.truncate(args.count);
        (json!({ "hot_keys": lists.hot_keys }), tables::hot_keys(&lists.hot_keys))
    };
    output::print_table(&table, &json, args.report.output)?;
    Ok(Exit::Ok)
}

/// The options of `slowlog`.
#[derive(Clone, Debug, Args)]
pub(crate) struct SlowLogArgs {
    #[command(flatten)]
    report: ReportArgs,

    /// Maximum number of requests
    #[arg(short = 'n', long, value_name = "COUNT", default_value_t = 20)]
    count: usize,
}

/// Prints the slow requests of all nodes, latest first.
pub(crate) fn slowlog(args: &SlowLogArgs) -> Result<Exit, CliError> {
    let mut requests = Operator::new(&args.report.admin)?.report()?.lists.slow_requests;
    requests.truncate(args.count);
    if requests.is_empty() && args.report.output.is_for_people() {
        output::note(
            "No request was slow: the limit is --slow-request of each node, 10ms by default",
        );
    }
    let table = tables::slow_requests(&requests);
    output::print_table(&table, &json!({ "slow_requests": requests }), args.report.output)?;
    Ok(Exit::Ok)
}
