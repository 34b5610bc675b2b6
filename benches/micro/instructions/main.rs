//! Without arguments, runs the cases that `instructions.sh` counts, which works only under callgrind.
//! With `threads`, compares two threads with one. They share a program, because linking a node is slow.

mod callgrind;
mod cluster;
mod lookups;
mod routes;
mod single_node;
mod threads;
mod workload;

use std::env;
use std::process::ExitCode;

fn main() -> ExitCode {
    match env::args().nth(1).as_deref() {
        None => {
            lookups::run();
            routes::run();
            single_node::run();
        }
        Some("threads") => threads::run(),
        Some(_) => {
            eprintln!("usage: instructions [threads]");
            return ExitCode::from(2);
        }
    }
    ExitCode::SUCCESS
}
