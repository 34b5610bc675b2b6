//! Checks the log of a soak test. Exits with 1 if a guarantee was broken, and with 2 if the log
//! cannot be read.

use ringcached_history::log;
use std::fs::File;
use std::io::BufReader;
use std::process::ExitCode;

fn main() -> ExitCode {
    let Some(path) = std::env::args_os().nth(1) else {
        eprintln!("usage: check-history LOG");
        return ExitCode::from(2);
    };
    match File::open(&path).map(BufReader::new).and_then(log::check) {
        Ok(report) => {
            print!("{report}");
            if report.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
        }
        Err(error) => {
            eprintln!("error: cannot check {}: {error}", path.display());
            ExitCode::from(2)
        }
    }
}
