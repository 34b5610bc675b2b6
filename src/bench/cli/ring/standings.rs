//! Works out from the results which algorithm is best at what, and where ringcached is not.

use crate::case::Row;
use crate::figure::Figure;
use crate::own;
use ringcached_terminal::numbers::counted;

/// A row, and the name that the reader knows it by.
pub(super) struct Contestant<'a> {
    pub(super) label: String,
    pub(super) row: &'a Row,
}

/// Names the winners among rows of one cluster size, and then what ringcached loses. `noise` is
/// how much a node's load varies by chance. A single row gets no sentences.
pub(super) fn sentences(contestants: &[Contestant], noise: f64) -> Vec<String> {
    let judge = |contest: &'static Contest| contest.judge(contestants, noise);
    let results: Vec<Standing> = CONTESTS.iter().filter_map(judge).collect();
    if results.is_empty() {
        return Vec::new();
    }
    let nodes = counted(contestants[0].row.case.nodes, "node");
    let mut sentences = vec![format!("On {nodes}, {}.", winners(&results, contestants))];
    let is_ours =
        |&index: &usize| contestants[index].row.case.algorithm.name == own::ALGORITHM.name;
    if let [ours] = (0..contestants.len()).filter(is_ours).collect::<Vec<_>>()[..] {
        sentences.extend(losses(&results, ours));
    }
    sentences
}

fn winners(results: &[Standing], contestants: &[Contestant]) -> String {
    let (ties, decided): (Vec<_>, Vec<_>) = results.iter().partition(|result| result.is_tie());
    let clause = |results: &[&Standing]| {
        let winners = &results[0].winners;
        let names: Vec<&str> = winners.iter().map(|&index| &*contestants[index].label).collect();
        let merit = |result: &&Standing| {
            let Contest { verbs: [one, several], merit, .. } = result.contest;
            format!("{} {merit}", if names.len() == 1 { one } else { several })
        };
        let merits: Vec<String> = results.iter().map(merit).collect();
        format!("{} {}", enumeration(&names), enumeration(&merits))
    };
    let groups = decided.chunk_by(|one, next| one.winners == next.winners);
    let mut clauses: Vec<String> = groups.map(clause).collect();
    if !ties.is_empty() {
        let subjects: Vec<&str> = ties.iter().map(|result| result.contest.subject).collect();
        clauses.push(format!("it is a tie on {}", enumeration(&subjects)));
    }
    clauses.join("; ")
}

fn losses(results: &[Standing], ours: usize) -> Option<String> {
    let loss = |result: &Standing| {
        if result.winners.contains(&ours) {
            return None;
        }
        let score = result.scores[ours]?;
        let Contest { subject, figures, .. } = result.contest;
        let format = figures[0].format();
        Some(format!("{subject} ({} vs. {})", format(score), format(result.best)))
    };
    let losses: Vec<String> = results.iter().filter_map(loss).collect();
    (!losses.is_empty()).then(|| format!("ringcached trails the best on {}.", enumeration(&losses)))
}

/// Something to be best at. The lowest score wins.
struct Contest {
    subject: &'static str,
    /// The verb for one winner and for several.
    verbs: [&'static str; 2],
    merit: &'static str,
    /// The score is the worst of these.
    figures: &'static [Figure],
    /// The highest score that still ties with the best, given the best and the noise of the loads.
    tie: fn(f64, f64) -> f64,
}

/// Timings that are within this factor of each other can swap places from run to run.
const TIMING_TIE: f64 = 1.2;

const CONTESTS: &[Contest] = &[
    Contest {
        subject: "lookup time",
        verbs: ["has", "have"],
        merit: "the fastest lookups",
        figures: &[Figure::LookupNs],
        tie: |best, _| best * TIMING_TIE,
    },
    Contest {
        subject: "balance",
        verbs: ["spreads", "spread"],
        merit: "the load most evenly",
        figures: &[Figure::FullestNode],
        tie: |best, noise| best + noise.max(0.001),
    },
    Contest {
        subject: "keys moved",
        verbs: ["moves", "move"],
        merit: "the fewest keys",
        figures: &[
            Figure::JoinMoved,
            Figure::LeaveMoved,
            Figure::ZoneLossMoved,
            Figure::ResizeMoved,
        ],
        tie: |best, _| best + 0.01,
    },
    Contest {
        subject: "build time",
        verbs: ["is", "are"],
        merit: "quickest to build",
        figures: &[Figure::BuildMs],
        tie: |best, _| best * TIMING_TIE + 0.1,
    },
    Contest {
        subject: "memory",
        verbs: ["needs", "need"],
        merit: "the least memory",
        figures: &[Figure::MemoryBytes],
        // Less than a page makes no difference.
        tie: |best, _| best + 4096.0,
    },
];

impl Contest {
    /// `None` if fewer than two contestants have a score.
    fn judge(&'static self, contestants: &[Contestant], noise: f64) -> Option<Standing> {
        let score = |contestant: &Contestant| {
            self.figures.iter().filter_map(|&figure| contestant.row.figure(figure)).reduce(f64::max)
        };
        let scores: Vec<Option<f64>> = contestants.iter().map(score).collect();
        scores.iter().flatten().nth(1)?;
        let best = scores.iter().flatten().copied().reduce(f64::min)?;
        let wins =
            |&index: &usize| scores[index].is_some_and(|score| score <= (self.tie)(best, noise));
        let winners = (0..scores.len()).filter(wins).collect();
        Some(Standing { contest: self, scores, best, winners })
    }
}

/// The outcome of one contest. Contestants are known by their index.
struct Standing {
    contest: &'static Contest,
    scores: Vec<Option<f64>>,
    best: f64,
    winners: Vec<usize>,
}

impl Standing {
    fn is_tie(&self) -> bool {
        self.winners.len() == self.scores.iter().flatten().count()
    }
}

/// Joins words as in "a, b and c".
pub(super) fn enumeration(words: &[impl AsRef<str>]) -> String {
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    match words.split_last() {
        Some((last, others @ [_, ..])) => format!("{} and {last}", others.join(", ")),
        _ => words.concat(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::algorithms;
    use crate::case::Case;
    use ringcached_ring::Layout;

    /// Each row has a name, a lookup time, a fullest node, and the movement of a join and a leave.
    fn verdict(results: &[(&str, [f64; 4])], noise: f64) -> Vec<String> {
        let figures =
            [Figure::LookupNs, Figure::FullestNode, Figure::JoinMoved, Figure::LeaveMoved];
        let row = |&(name, values): &(&str, [f64; 4])| {
            let algorithm = *algorithms().find(|algorithm| algorithm.name == name).unwrap();
            let layout = Layout::default();
            let case = Case { algorithm, nodes: 10, weights: vec![1], zones: Vec::new(), layout };
            Row { case, figures: figures.into_iter().zip(values).collect(), loads: Vec::new() }
        };
        let rows: Vec<Row> = results.iter().map(row).collect();
        let contestants: Vec<_> = rows
            .iter()
            .map(|row| Contestant { label: row.case.algorithm.name.into(), row })
            .collect();
        sentences(&contestants, noise)
    }

    #[test]
    fn winners_and_our_losses_are_named() {
        let results = [
            ("ringcached", [4.0, 1.05, 1.03, 1.02]),
            ("ketama", [150.0, 1.2, 1.0, 1.0]),
            ("jump", [30.0, 1.02, 1.0, 2.0]),
            ("maglev", [3.5, 1.025, 1.6, 1.6]),
        ];
        assert_eq!(
            verdict(&results, 0.01),
            [
                "On 10 nodes, ringcached and maglev have the fastest lookups; \
                 jump and maglev spread the load most evenly; ketama moves the fewest keys.",
                "ringcached trails the best on balance (+5.0% vs. +2.0%) \
                 and keys moved (1.03x vs. 1.00x)."
            ]
        );
    }

    #[test]
    fn differences_within_the_noise_are_ties() {
        let results = [("ringcached", [4.0, 1.3, 1.005, 1.0]), ("ketama", [9.0, 1.2, 1.0, 1.0])];
        assert_eq!(
            verdict(&results, 0.2),
            [
                "On 10 nodes, ringcached has the fastest lookups; it is a tie on balance and keys moved."
            ]
        );
    }

    #[test]
    fn a_single_row_wins_nothing() {
        assert!(verdict(&[("ringcached", [4.0, 1.05, 1.0, 1.0])], 0.01).is_empty());
    }
}
