//! `flush`: empties the cache on every node.

use super::items::ClientArgs;
use clap::Args;
use ringcached_terminal::{CliError, Exit, output};
use std::io::{self, BufRead, IsTerminal, Read, Write};

/// The options of `flush`.
#[derive(Clone, Debug, Args)]
pub(crate) struct FlushArgs {
    /// Don't ask for confirmation; required in scripts
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    client: ClientArgs,
}

/// More than any answer to a yes-or-no question needs.
const ANSWER_BYTES_MAX: u64 = 256;

/// Sends `flush_all` to the client port, so `-F` and the permissions of users apply.
pub(crate) fn flush(args: &FlushArgs) -> Result<Exit, CliError> {
    if !args.yes && !io::stdin().is_terminal() {
        return Err(CliError::usage("this deletes every item on every node; add --yes to confirm"));
    }
    let node = args.client.node()?;
    let address = node.address();
    if !args.yes && !confirm(&format!("Delete every item on {address} and all its peers?")) {
        output::note("Nothing was deleted.");
        return Ok(Exit::Failed);
    }
    node.ask("flush_all")?;
    output::note("The cache is empty.");
    Ok(Exit::Ok)
}

fn confirm(question: &str) -> bool {
    // Someone who can't see the question won't answer yes.
    let _ = write!(io::stderr(), "{question} [y/N] ");
    let mut answer = String::new();
    let read = io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer);
    read.is_ok() && matches!(&*answer.trim().to_lowercase(), "y" | "yes")
}
