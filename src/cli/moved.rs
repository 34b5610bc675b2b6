//! Subcommands that belong to `ringcached-bench`. People look for them here first, so they say where
//! to go.

use ringcached_terminal::CliError;
use std::ffi::OsString;

// Accepts any arguments, so that no complaint about them hides the advice.
#[derive(Debug, clap::Args)]
#[command(disable_help_flag = true)]
pub(crate) struct MovedArgs {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    _ignored: Vec<OsString>,
}

/// Points the user to a subcommand of the other program.
pub(crate) fn to_bench_program(subcommand: &str) -> CliError {
    CliError::usage(format_args!(
        "benchmarks are a separate program: run `ringcached-bench {subcommand}`"
    ))
}
