//! The `ringcached-bench` program.

use std::process::ExitCode;

fn main() -> ExitCode {
    ringcached_bench::cli::run(std::env::args_os()).into()
}
