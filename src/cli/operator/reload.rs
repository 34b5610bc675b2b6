//! `reload`: makes a node read its options and secrets again.

use super::{AdminArgs, Operator};
use clap::Args;
use ringcached_report::ReloadReport;
use ringcached_terminal::{CliError, Exit, output};

/// The options of `reload`.
#[derive(Clone, Debug, Args)]
pub(crate) struct ReloadArgs {
    #[command(flatten)]
    admin: AdminArgs,
}

pub(crate) fn reload(args: &ReloadArgs) -> Result<Exit, CliError> {
    let operator = Operator::new(&args.admin)?;
    let cluster = operator.report()?;
    let operator = operator.with_token_for(&cluster);
    let report: ReloadReport = operator.post("/v1/reload")?;
    output::note(format_args!("{}: {report}", operator.address));
    Ok(Exit::Ok)
}
