//! The `ringcached` program. The command line is implemented in `ringcached_cli`.

use std::process::ExitCode;

fn main() -> ExitCode {
    ringcached_cli::run(std::env::args_os()).into()
}
