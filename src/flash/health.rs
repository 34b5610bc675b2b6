//! Remembers what has gone wrong with a disk.

use crate::TICKS_PER_S;
use std::collections::BTreeMap;
use std::{fmt, io};

/// A fault is reported for this long, so that an operator or a scrape sees even a single one.
const FAULT_REPORTING_TICKS: u64 = 60 * TICKS_PER_S;

/// The time without a fault after which a disk is tried again.
const RECOVERY_DELAY_TICKS: u64 = 5 * TICKS_PER_S;

/// The kinds of disk fault, from the least to the most severe.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiskFault {
    /// Reads were slow, or values were evicted because the disk could not write them in time.
    Slow,
    /// The disk returned data that differs from what was written.
    Corrupt,
    /// The disk returned an error.
    Failing,
    /// The disk has no space left for a write.
    Full,
    /// The disk has not answered for a second.
    Hung,
    /// The file was removed, replaced or cut short.
    Vanished,
}

impl DiskFault {
    /// All faults, from the least to the worst.
    pub const ALL: [Self; 6] =
        [Self::Slow, Self::Corrupt, Self::Failing, Self::Full, Self::Hung, Self::Vanished];

    /// The fault's label in metrics.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Slow => "slow",
            Self::Corrupt => "corrupt",
            Self::Failing => "failing",
            Self::Full => "full",
            Self::Hung => "hung",
            Self::Vanished => "vanished",
        }
    }
}

/// A disk fault, with the operating system's error message if there is one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DiskFaultReport {
    /// The kind of fault.
    pub fault: DiskFault,
    /// The operating system's message for the most recent fault of this kind.
    pub error: Option<String>,
}

impl fmt::Display for DiskFaultReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.fault {
            DiskFault::Slow => "the disk is too slow",
            DiskFault::Corrupt => "the disk returns corrupt data",
            DiskFault::Failing => "the disk returns errors",
            DiskFault::Full => "the disk is full",
            DiskFault::Hung => "the disk doesn't answer",
            DiskFault::Vanished => "the file was removed or cut short",
        })?;
        self.error.iter().try_for_each(|error| write!(f, ": {error}"))
    }
}

/// For each kind of fault, the tick at which it last occurred, and the error message.
#[derive(Debug, Default)]
pub(crate) struct DiskHealth(BTreeMap<DiskFault, (u64, Option<String>)>);

impl DiskHealth {
    pub(crate) fn record(&mut self, fault: DiskFault, error: Option<&io::Error>, tick: u64) {
        self.0.insert(fault, (tick, error.map(io::Error::to_string)));
    }

    /// Whether no fault has occurred recently. `Vanished` is ignored, because an unlinked file can still be read.
    pub(crate) fn has_recovered(&self, tick: u64) -> bool {
        self.0
            .range(..DiskFault::Vanished)
            .all(|(_, (seen, _))| tick >= seen + RECOVERY_DELAY_TICKS)
    }

    /// Whether the disk has returned an error or wrong bytes in the last minute.
    pub(crate) fn has_failed_recently(&self, tick: u64) -> bool {
        self.recent_faults(tick)
            .any(|(fault, _)| (DiskFault::Corrupt..=DiskFault::Full).contains(&fault))
    }

    /// The most severe fault of the last minute. A disk that hung but responds again counts as slow.
    pub(crate) fn worst_fault(&self, tick: u64, is_hung: bool) -> Option<DiskFaultReport> {
        let reports = self.recent_faults(tick).map(|(fault, error)| DiskFaultReport {
            fault: if fault == DiskFault::Hung && !is_hung { DiskFault::Slow } else { fault },
            error: error.map(str::to_owned),
        });
        reports.max_by_key(|report| report.fault)
    }

    fn recent_faults(&self, tick: u64) -> impl Iterator<Item = (DiskFault, Option<&str>)> {
        self.0
            .iter()
            .filter(move |(_, (seen, _))| tick < seen + FAULT_REPORTING_TICKS)
            .map(|(&fault, (_, error))| (fault, error.as_deref()))
    }
}
