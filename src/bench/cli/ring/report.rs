//! The results of a run as a table, with the sentences that explain it.

use super::standings::{self, Contestant, enumeration};
use crate::case::{Case, Row};
use crate::cli::svg::wrapped;
use crate::figure::Figure;
use crate::{Family, Parameter, Repetition};
use ringcached_terminal::numbers::{counted, thousands};
use ringcached_terminal::output::{Cell, Format, TableBuilder, TextTable};
use std::collections::BTreeSet;
use std::io::{self, Write};

/// The width of the default table, and of the text around it.
const COLUMNS: usize = 100;

/// The figures of the plain table, if they were measured.
pub(super) const HEADLINE_FIGURES: [Figure; 8] = [
    Figure::FullestNode,
    Figure::JoinMoved,
    Figure::LeaveMoved,
    Figure::ZoneLossMoved,
    Figure::ResizeMoved,
    Figure::LookupNs,
    Figure::BuildMs,
    Figure::MemoryBytes,
];

/// The rows of a run, and what they were measured on.
pub(super) struct RingBenchReport {
    /// At least one, from the smallest cluster to the largest.
    rows: Vec<Row>,
    keys: String,
    repetition: Repetition,
    clusters: u64,
    /// The parameters that the user gave several values.
    varied: Vec<Parameter>,
}

impl RingBenchReport {
    /// `keys` describes the keys for people. There is no report without rows.
    pub(super) fn new(
        rows: Vec<Row>,
        keys: String,
        repetition: Repetition,
        clusters: u64,
    ) -> Option<Self> {
        let is_varied = |&parameter: &Parameter| {
            let values = rows.iter().filter_map(|row| setting(&row.case, parameter));
            values.collect::<BTreeSet<_>>().len() > 1
        };
        let all = [Parameter::Vnodes, Parameter::Slots, Parameter::Bound];
        let varied = all.into_iter().filter(is_varied).collect();
        (!rows.is_empty()).then_some(Self { rows, keys, repetition, clusters, varied })
    }

    pub(super) fn rows(&self) -> &[Row] {
        &self.rows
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
        &self.keys
    }

    /// Says what was measured, in a sentence.
    pub(super) fn conditions(&self) -> String {
        match self.clusters {
            1 => format!("{}, on one random cluster.", self.keys),
            clusters => format!("{}, averaged over {clusters} random clusters.", self.keys),
        }
    }

    /// Says who wins what on the largest cluster.
    fn verdict(&self) -> Vec<String> {
        let rows = self.largest();
        let contestant = |row| Contestant { label: self.label(row), row };
        standings::sentences(&rows.iter().map(contestant).collect::<Vec<_>>(), self.noise())
    }

    /// How much a node's load varies by chance on the largest cluster.
    fn noise(&self) -> f64 {
        self.repetition.noise(self.largest()[0].case.smallest_share())
    }

    /// Writes the table for people, with a key to its columns and the verdict.
    pub(super) fn write(&self, out: &mut dyn Write, format: Format) -> io::Result<()> {
        let paragraph = |out: &mut dyn Write, text: &str| {
            wrapped(text, COLUMNS).iter().try_for_each(|line| writeln!(out, "{line}"))
        };
        paragraph(out, &format!("{} Lower is better.", self.conditions()))?;
        let mut lines = self.table(format).lines(format, usize::MAX).into_iter();
        let heading = lines.next().unwrap_or_default();
        write!(out, "\n{heading}")?;
        for rows in self.sizes() {
            writeln!(out)?;
            lines.by_ref().take(rows.len()).try_for_each(|line| writeln!(out, "{line}"))?;
        }
        writeln!(out)?;
        let mut notes = self.column_notes().into_iter().chain(self.algorithm_notes());
        notes.try_for_each(|note| paragraph(out, &note))?;
        for sentence in self.verdict() {
            writeln!(out)?;
            paragraph(out, &sentence)?;
        }
        Ok(())
    }

    fn column_notes(&self) -> [String; 2] {
        let nodes = counted(self.largest()[0].case.nodes, "node");
        let noise = Figure::Stddev.format()(self.noise());
        [
            format!(
                "Fullest node: load above its fair share. On {nodes}, chance alone varies a load by {noise}."
            ),
            "Moved: keys that changed nodes, as a multiple of those that had to.".to_owned(),
        ]
    }

    /// What a reader has to know about the algorithms to judge the comparison.
    pub(super) fn algorithm_notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let names = |wanted: &dyn Fn(&Row) -> bool| {
            let rows = self.largest().iter().filter(|row| wanted(row));
            let mut names: Vec<&str> = rows.map(|row| row.case.algorithm.name).collect();
            names.dedup();
            (!names.is_empty()).then(|| enumeration(&names))
        };
        if names(&|row| row.case.algorithm.name == "ketama-tuned").is_some() {
            notes.push(
                "ketama uses MD5 and 160 points per node. ketama-tuned uses xxh3 and as many points as ringcached."
                    .into(),
            );
        }
        if let Some(names) = names(&|row| row.case.algorithm.family == Family::Numbered) {
            notes.push(format!(
                "{names} can only drop the last node, so when another one leaves, the last takes over its number."
            ));
        }
        let single = names(&|row| !row.case.algorithm.replicated);
        if let Some(names) = single
            && self.rows[0].case.layout.copies > 1
        {
            notes.push(format!(
                "Only first copies are compared, because {names} cannot place a second one."
            ));
        }
        notes
    }

    pub(super) fn table(&self, format: Format) -> TextTable {
        let mut table = TableBuilder::new(&self.rows);
        table.numbers("nodes", |row| row.case.nodes as u64, thousands);
        table.words("algorithm", |row| match format {
            Format::Table => self.label(row),
            _ => row.case.algorithm.name.to_owned(),
        });
        table.words("origin", |row| row.case.algorithm.origin.to_owned()).only_wide();
        table.words("hash", |row| row.case.algorithm.hash.to_owned()).only_wide();
        table.words("weights", weights).only_wide();
        let zones = |row: &Row| row.case.zones.iter().collect::<BTreeSet<_>>().len() as u64;
        table.numbers("zones", zones, thousands).only_wide();
        table.numbers("copies", |row| u64::from(row.case.layout.copies), thousands).only_wide();
        let vnodes = |row: &Row| Some(u64::from(row.case.layout_using(Parameter::Vnodes)?.vnodes));
        table.numbers("vnodes", vnodes, thousands).only_wide();
        let slots = |row: &Row| Some(u64::from(row.case.layout_using(Parameter::Slots)?.slots()));
        table.numbers("slots", slots, thousands).only_wide();
        let bound = |row: &Row| Some(row.case.layout_using(Parameter::Bound)?.bound.to_string());
        table.words("bound", bound).only_wide();
        for figure in Figure::ALL {
            // Programs get the same columns from every run.
            if format.is_for_people() && self.rows.iter().all(|row| row.figure(figure).is_none()) {
                continue;
            }
            let cell = |row: &Row| Cell::number(row.figure(figure), figure.format());
            let column = table.cells(figure.name(), cell).aligned_right();
            column.headed(&figure.heading().to_uppercase());
            if !HEADLINE_FIGURES.contains(&figure) {
                column.only_wide();
            }
        }
        table.finish()
    }
}

/// A parameter's value in words, if the algorithm uses it.
fn setting(case: &Case, parameter: Parameter) -> Option<String> {
    let layout = case.layout_using(parameter)?;
    Some(match parameter {
        Parameter::Vnodes => counted(layout.vnodes as usize, "vnode"),
        Parameter::Slots => format!("2^{} slots", layout.slot_bits),
        Parameter::Bound => format!("bound {}", layout.bound),
    })
}

fn weights(row: &Row) -> String {
    row.case.weights.iter().map(u32::to_string).collect::<Vec<_>>().join(",")
}
