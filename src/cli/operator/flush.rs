//! `flush`: empties the cache, or one key prefix, on every node.

use super::items::ClientArgs;
use clap::Args;
use ringcached_protocol::item::{KEY_BYTES_MAX, UriEncoded};
use ringcached_terminal::{CliError, Exit, output};
use std::io::{self, BufRead, IsTerminal, Read, Write};

/// The options of `flush`.
#[derive(Clone, Debug, Args)]
pub(crate) struct FlushArgs {
    /// Delete only the items whose keys begin with this, such as `shop:`
    #[arg(long, value_parser = key_prefix)]
    prefix: Option<String>,

    /// Don't ask for confirmation; required in scripts
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    client: ClientArgs,
}

/// More than any answer to a yes-or-no question needs.
const ANSWER_BYTES_MAX: u64 = 256;

/// Flushes through the client port, so `-F` and the permissions of users apply.
pub(crate) fn flush(args: &FlushArgs) -> Result<Exit, CliError> {
    let (command, items) = match &args.prefix {
        Some(prefix) => (
            format!("flush_prefix {}", UriEncoded(prefix.as_bytes())),
            format!("every item whose key begins with `{prefix}`"),
        ),
        None => ("flush_all".to_owned(), "every item that you have access to".to_owned()),
    };
    if !args.yes && !io::stdin().is_terminal() {
        return Err(CliError::usage(format!(
            "this deletes {items}, on every node; add --yes to confirm"
        )));
    }
    let node = args.client.node()?;
    let address = node.address();
    if !args.yes && !confirm(&format!("Delete {items}, on {address} and all its peers?")) {
        output::note("Nothing was deleted.");
        return Ok(Exit::Failed);
    }
    node.ask(&command)?;
    output::note(format_args!("Deleted {items}."));
    Ok(Exit::Ok)
}

/// Refuses the empty prefix, so that a variable that is not set does not stand for all keys.
pub(crate) fn key_prefix(text: &str) -> Result<String, String> {
    if (1..=KEY_BYTES_MAX).contains(&text.len()) {
        Ok(text.to_owned())
    } else {
        Err(format!("a prefix must be 1 to {KEY_BYTES_MAX} bytes long"))
    }
}

fn confirm(question: &str) -> bool {
    // Someone who can't see the question won't answer yes.
    let _ = write!(io::stderr(), "{question} [y/N] ");
    let mut answer = String::new();
    let read = io::stdin().lock().take(ANSWER_BYTES_MAX).read_line(&mut answer);
    read.is_ok() && matches!(&*answer.trim().to_lowercase(), "y" | "yes")
}
