//! The quantities that the ring benchmark measures, with their names and units.

use ringcached_terminal::numbers::{binary_bytes, rounded};

/// One measured quantity. Load is relative to a node's fair share, and movement to the keys that
/// had to move. Figures without "copies" in their name count only the first copy of each key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Figure {
    FullestNode,
    EmptiestNode,
    Stddev,
    CopiesFullestNode,
    CopiesEmptiestNode,
    CopiesStddev,
    JoinMoved,
    JoinCopiesMoved,
    LeaveMoved,
    LeaveCopiesMoved,
    ZoneLossMoved,
    ZoneLossCopiesMoved,
    ResizeMoved,
    ResizeCopiesMoved,
    /// The time to hash a key with xxh3, as a baseline.
    HashNs,
    /// The time to hash a key and find its primary.
    LookupNs,
    /// The time to hash a key and find all its owners.
    OwnersNs,
    /// Like `LookupNs`, but each lookup has to wait for the previous one.
    LatencyNs,
    BuildMs,
    MemoryBytes,
}

impl Figure {
    /// All figures, in display order.
    pub(crate) const ALL: [Self; 20] = [
        Self::FullestNode,
        Self::EmptiestNode,
        Self::Stddev,
        Self::CopiesFullestNode,
        Self::CopiesEmptiestNode,
        Self::CopiesStddev,
        Self::JoinMoved,
        Self::JoinCopiesMoved,
        Self::LeaveMoved,
        Self::LeaveCopiesMoved,
        Self::ZoneLossMoved,
        Self::ZoneLossCopiesMoved,
        Self::ResizeMoved,
        Self::ResizeCopiesMoved,
        Self::HashNs,
        Self::LookupNs,
        Self::OwnersNs,
        Self::LatencyNs,
        Self::BuildMs,
        Self::MemoryBytes,
    ];

    /// The name in JSON, CSV and `--check`.
    pub(crate) fn name(self) -> &'static str {
        self.properties().0
    }

    /// The name in tables and charts.
    pub(crate) fn heading(self) -> &'static str {
        self.properties().1
    }

    /// The function that formats a value for people, with its unit.
    pub(crate) fn format(self) -> Formatting {
        self.properties().2
    }

    fn properties(self) -> (&'static str, &'static str, Formatting) {
        match self {
            Self::FullestNode => ("fullest_node", "Fullest node", deviation),
            Self::EmptiestNode => ("emptiest_node", "Emptiest node", deviation),
            Self::Stddev => ("stddev", "Stddev", percent),
            Self::CopiesFullestNode => ("copies_fullest_node", "Fullest by copies", deviation),
            Self::CopiesEmptiestNode => ("copies_emptiest_node", "Emptiest by copies", deviation),
            Self::CopiesStddev => ("copies_stddev", "Stddev by copies", percent),
            Self::JoinMoved => ("join_moved", "Moved on join", times),
            Self::JoinCopiesMoved => ("join_copies_moved", "Copies on join", times),
            Self::LeaveMoved => ("leave_moved", "Moved on leave", times),
            Self::LeaveCopiesMoved => ("leave_copies_moved", "Copies on leave", times),
            Self::ZoneLossMoved => ("zone_loss_moved", "Moved on zone loss", times),
            Self::ZoneLossCopiesMoved => ("zone_loss_copies_moved", "Copies on zone loss", times),
            Self::ResizeMoved => ("resize_moved", "Moved on resize", times),
            Self::ResizeCopiesMoved => ("resize_copies_moved", "Copies on resize", times),
            Self::HashNs => ("hash_ns", "Hash alone", nanoseconds),
            Self::LookupNs => ("lookup_ns", "Lookup", nanoseconds),
            Self::OwnersNs => ("owners_ns", "All owners", nanoseconds),
            Self::LatencyNs => ("latency_ns", "Latency", nanoseconds),
            Self::BuildMs => ("build_ms", "Build", milliseconds),
            Self::MemoryBytes => ("memory_bytes", "Memory", |bytes| binary_bytes(bytes as u64)),
        }
    }
}

type Formatting = fn(f64) -> String;

/// Formats 1.05 as `+5.0%`.
fn deviation(ratio: f64) -> String {
    format!("{:+.1}%", (ratio - 1.0) * 100.0)
}

fn percent(fraction: f64) -> String {
    format!("{:.1}%", fraction * 100.0)
}

fn times(ratio: f64) -> String {
    format!("{ratio:.2}x")
}

fn nanoseconds(time: f64) -> String {
    if time < 9.95 { format!("{time:.1} ns") } else { format!("{} ns", rounded(time)) }
}

fn milliseconds(time: f64) -> String {
    match time {
        ..0.1 => "<0.1 ms".to_owned(),
        ..9.95 => format!("{time:.1} ms"),
        _ => format!("{} ms", rounded(time)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_figure_is_listed_once() {
        let mut names = Figure::ALL.map(Figure::name);
        names.sort_unstable();
        assert!(names.windows(2).all(|pair| pair[0] != pair[1]));
        assert!(Figure::ALL.is_sorted());
    }
}
