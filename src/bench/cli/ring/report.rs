//! The results of a run as a table, with the sentences that explain it.

use super::standings::{self, Contestant};
use crate::Parameter;
use crate::case::{Case, Row};
use crate::cli::svg::{COLUMNS, wrapped};
use crate::comparison::Conditions;
use crate::figure::Figure;
use ringcached_terminal::numbers::{counted, thousands};
use ringcached_terminal::output::{Cell, Format, TableBuilder, TextTable};
use std::collections::BTreeSet;
use std::io::{self, Write};

/// The figures of the plain table, if they were measured.
pub(super) const HEADLINE_FIGURES: [Figure; 9] = [
    Figure::FullestNode,
    Figure::EmptiestNode,
    Figure::JoinMoved,
    Figure::LeaveMoved,
    Figure::ZoneLossMoved,
    Figure::ResizeMoved,
    Figure::LookupNs,
    Figure::BuildMs,
    Figure::MemoryBytes,
];

/// The rows of one kind of cluster, and what they were measured on.
pub(super) struct RingBenchReport<'a> {
    /// At least one, from the smallest cluster to the largest.
    rows: &'a [Row],
    keys: &'a str,
    conditions: &'a Conditions,
    /// The parameters that the user gave several values.
    varied: Vec<Parameter>,
}

impl<'a> RingBenchReport<'a> {
    /// `keys` describes the keys for people.
    pub(super) fn new(rows: &'a [Row], keys: &'a str, conditions: &'a Conditions) -> Self {
        let is_varied = |&parameter: &Parameter| {
            let values = rows.iter().filter_map(|row| setting(&row.case, parameter));
            values.collect::<BTreeSet<_>>().len() > 1
        };
        let varied = Parameter::ALL.iter().copied().filter(is_varied).collect();
        Self { rows, keys, conditions, varied }
    }

    pub(super) fn rows(&self) -> &[Row] {
        self.rows
    }

    pub(super) fn kind(&self) -> String {
        self.rows[0].case.kind.describe()
    }

    /// The rows of each cluster size.
    pub(super) fn sizes(&self) -> impl DoubleEndedIterator<Item = &[Row]> {
        self.rows.chunk_by(|one, next| one.case.nodes == next.case.nodes)
    }

    /// The rows of the largest cluster, where the algorithms differ most.
    pub(super) fn largest(&self) -> &[Row] {
        self.sizes().next_back().expect("a report has rows")
    }

    /// The algorithm's name, with the settings that tell its rows apart.
    pub(super) fn label(&self, row: &Row) -> String {
        let name = row.case.algorithm.name;
        let settings = self.varied.iter().filter_map(|&parameter| setting(&row.case, parameter));
        match &*settings.collect::<Vec<_>>().join(", ") {
            "" => name.to_owned(),
            settings => format!("{name} ({settings})"),
        }
    }

    pub(super) fn keys(&self) -> &str {
        self.keys
    }

    /// Says what was measured, in a sentence.
    pub(super) fn conditions(&self) -> String {
        match self.conditions.clusters {
            1 => format!("{}, on one random cluster.", self.keys),
            clusters => format!("{}, averaged over {clusters} random clusters.", self.keys),
        }
    }

    /// What a reader has to know about the algorithms to judge the comparison.
    pub(super) fn algorithm_notes(&self) -> Vec<&'static str> {
        let has = |name: &str| self.rows.iter().any(|row| row.case.algorithm.name == name);
        let mut notes = Vec::new();
        if has("ketama-tuned") {
            notes.push(
                "ketama uses MD5 and 160 points; ketama-tuned has ringcached's hash and points.",
            );
        }
        if has("jump") {
            notes.push(
                "jump can only drop its last bucket, which takes the place of one that leaves.",
            );
        }
        if self.rows[0].case.kind.copies > 1 && (has("jump") || has("maglev")) {
            notes.push(
                "jump and maglev define no copies: jump rehashes, maglev takes other entries.",
            );
        }
        notes
    }

    /// Writes the table, and who wins what on the largest cluster.
    fn write(&self, out: &mut dyn Write, format: Format, nodes_min: usize) -> io::Result<()> {
        let nodes = self.largest()[0].case.nodes;
        let sizes: Vec<_> =
            self.sizes().filter(|rows| rows[0].case.nodes >= nodes_min.min(nodes)).collect();
        let (table, floor_lines) = match format {
            Format::Table => (self.short_table(&sizes), 1),
            _ => (full_table(&sizes.concat(), format), 0),
        };
        let mut lines = table.lines(format, usize::MAX).into_iter();
        writeln!(out, "With {}:\n\n{}", self.kind(), lines.next().unwrap_or_default())?;
        for rows in sizes {
            lines
                .by_ref()
                .take(rows.len() + floor_lines)
                .try_for_each(|line| writeln!(out, "{line}"))?;
            writeln!(out)?;
        }
        let contestant = |row| Contestant { label: self.label(row), row };
        let contestants: Vec<_> = self.largest().iter().map(contestant).collect();
        let verdicts = standings::verdicts(&contestants, self.conditions.clusters);
        if verdicts.is_empty() {
            return Ok(());
        }
        writeln!(out, "Best on {}:", counted(nodes, "node"))?;
        for (subject, verdict) in verdicts {
            define(out, &format!("  {subject}"), &verdict)?;
        }
        writeln!(out)
    }

    /// The headline figures, with the noise floor below the rows of each size.
    fn short_table(&self, sizes: &[&[Row]]) -> TextTable {
        let mut lines = Vec::new();
        for rows in sizes {
            lines.extend(rows.iter().map(|row| (self.label(row), row.clone())));
            let floor = rows[0].floor;
            let figures =
                [(Figure::FullestNode, floor.fullest), (Figure::EmptiestNode, floor.emptiest)];
            lines.push((
                "noise floor".to_owned(),
                Row { figures: figures.into(), ..rows[0].clone() },
            ));
        }
        let mut table = TableBuilder::new(&lines);
        table.numbers("nodes", |(_, row)| row.case.nodes as u64, thousands);
        table.words("algorithm", |(label, _)| label.clone());
        for figure in HEADLINE_FIGURES.into_iter().filter(|&figure| is_measured(self.rows, figure))
        {
            table
                .numbers(figure.name(), |(_, row)| row.figure(figure), figure.format())
                .headed(&figure.short_heading());
        }
        table.finish()
    }
}

/// Writes the reports for people, after a key to their columns. Clusters of fewer than `nodes_min`
/// nodes are left out.
pub(super) fn write(
    out: &mut dyn Write,
    reports: &[RingBenchReport],
    format: Format,
    nodes_min: usize,
) -> io::Result<()> {
    let Some(last) = reports.last() else { return Ok(()) };
    writeln!(out, "{}\n", wrapped(&last.conditions(), COLUMNS).join("\n"))?;
    let changes = counted(last.conditions.clusters as usize * last.conditions.changes, "change");
    define(out, "Fullest, emptiest", "a node's load, compared with its fair share")?;
    define(out, "Noise floor", "what chance alone does to a perfect algorithm, on average")?;
    define(out, "Join, leave", &format!("copies moved over those that had to, in {changes} each"))?;
    define(out, "Lookup", "the time to hash a key and find all its copies")?;
    writeln!(out)?;
    reports.iter().try_for_each(|report| report.write(out, format, nodes_min))?;
    last.algorithm_notes().iter().try_for_each(|note| writeln!(out, "{note}"))?;
    if last.rows[0].case.nodes < nodes_min {
        writeln!(
            out,
            "Smaller clusters are in the charts and in -o wide. For others, use --nodes."
        )?;
    }
    Ok(())
}

/// Writes a term, and a text that wraps beside it.
fn define(out: &mut dyn Write, mut term: &str, text: &str) -> io::Result<()> {
    const INDENT: usize = 19;
    for line in wrapped(text, COLUMNS - INDENT) {
        writeln!(out, "{term:INDENT$}{line}")?;
        term = "";
    }
    Ok(())
}

/// Every setting and every figure of the rows.
pub(super) fn full_table(rows: &[Row], format: Format) -> TextTable {
    let mut table = TableBuilder::new(rows);
    table.numbers("nodes", |row| row.case.nodes as u64, thousands);
    table.words("algorithm", |row| row.case.algorithm.name.to_owned());
    table.words("origin", |row| row.case.algorithm.origin.to_owned());
    table.words("hash", |row| row.case.algorithm.hash.to_owned());
    table.words("weights", |row| row.case.kind.weight_list());
    table.numbers("zones", |row| row.case.kind.zone_count() as u64, thousands);
    table.numbers("copies", |row| u64::from(row.case.kind.copies), thousands);
    for parameter in Parameter::ALL {
        let cell = |Row { case, .. }: &Row| {
            if case.algorithm.parameters.contains(parameter) {
                parameter.cell(&case.layout)
            } else {
                Cell::words(None)
            }
        };
        table.cells(parameter.name(), cell).aligned_right();
    }
    table.numbers("fullest_floor", |row| row.floor.fullest, Figure::FullestNode.format());
    table.numbers("emptiest_floor", |row| row.floor.emptiest, Figure::EmptiestNode.format());
    for figure in Figure::ALL {
        // Programs get the same columns from every run.
        if !format.is_for_people() || is_measured(rows, figure) {
            table
                .numbers(figure.name(), |row| row.figure(figure), figure.format())
                .headed(&figure.short_heading());
        }
    }
    table.finish()
}

pub(super) fn is_measured(rows: &[Row], figure: Figure) -> bool {
    rows.iter().any(|row| row.figure(figure).is_some())
}

/// A parameter's value in words, if the algorithm uses it.
fn setting(case: &Case, parameter: Parameter) -> Option<String> {
    case.algorithm.parameters.contains(&parameter).then(|| parameter.label(&case.layout))
}
