//! `ringcached-bench ring`: compares ringcached's ring with other consistent hashing algorithms,
//! says which is best at what, and draws the results.

mod args;
mod charts;
mod report;
mod standings;

pub(crate) use args::RingBenchArgs;

use crate::case::{Case, Row};
use crate::cli::svg;
use crate::comparison::Conditions;
use crate::figure::Figure;
use report::RingBenchReport;
use ringcached_terminal::check::{self, Check};
use ringcached_terminal::numbers::counted;
use ringcached_terminal::progress::ProgressDisplay;
use ringcached_terminal::{CliError, Exit, output};
use std::collections::{BTreeMap, BTreeSet};

/// Measures all cases, prints and draws the results, and evaluates the checks.
pub(crate) fn run(args: &RingBenchArgs) -> Result<Exit, CliError> {
    check::refuse_unknown(&args.check, &Figure::ALL.map(Figure::name))?;
    let cases = args.cases()?;
    let conditions = args.conditions()?;
    let rows = measure(&cases, &conditions);
    let repetition = conditions.keys.repetition();
    let keys = args.describe_keys(conditions.keys.len(), repetition.distinct);
    let report = RingBenchReport::new(rows, keys, repetition, conditions.clusters)
        .ok_or_else(|| CliError::usage("none of the algorithms supports these clusters"))?;
    let table = report.table(args.output);
    output::print_report(&table, &BTreeMap::from([("rows", &table)]), args.output, |out| {
        report.write(out, args.output)
    })?;
    if let Some(folder) = args.chart_folder() {
        svg::save(folder, &charts::all(&report))?;
    }
    judge(&args.check, &report)
}

/// Measures all cases. Those that an algorithm does not support are reported and left out.
fn measure(cases: &[Case], conditions: &Conditions) -> Vec<Row> {
    let mut progress = ProgressDisplay::new(Some(cases.len() as u64));
    progress.start_step("placing keys".to_owned());
    let mut done = 0;
    let results = conditions.count(cases, || {
        done += 1;
        progress.set_done(done);
    });
    let mut rows = Vec::new();
    let mut refusals = BTreeSet::new();
    for (case, result) in cases.iter().zip(results) {
        let name = case.algorithm.name;
        match result {
            Ok(row) => rows.push(row),
            Err(why) if refusals.insert((name, why.clone())) => {
                progress.print(format!("Skipping {name}: {why}."));
            }
            Err(_) => {}
        }
    }
    for rows in rows.chunk_by_mut(|one, next| one.case.nodes == next.case.nodes) {
        progress.start_step(format!("timing lookups on {}", counted(rows[0].case.nodes, "node")));
        conditions.time(rows);
    }
    rows
}

/// Evaluates the checks for every row. Not every algorithm has every figure, but it is an error to
/// check one that none of them has.
fn judge(checks: &[Check], report: &RingBenchReport) -> Result<Exit, CliError> {
    let mut exit = Exit::Ok;
    for check in checks {
        let figure = Figure::ALL.into_iter().find(|figure| figure.name() == check.name());
        let values = report.rows().iter().filter_map(|row| Some((row, row.figure(figure?)?)));
        if values.clone().next().is_none() {
            return Err(CliError::usage(format!(
                "cannot check {}, because this run did not measure it; see --scenario and --rounds",
                check.name()
            )));
        }
        for (row, fault) in values.filter_map(|(row, value)| Some((row, check.fault(value)?))) {
            let nodes = counted(row.case.nodes, "node");
            output::note(format_args!("{} on {nodes}: {fault}", report.label(row)));
            exit = Exit::Failed;
        }
    }
    Ok(exit)
}
