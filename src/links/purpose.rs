//! Tells the kinds of links apart by their lane numbers.

use ringcached_wire::BULK_LANE;

/// The purpose of a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LinkPurpose {
    First,
    Lane,
    Bulk,
}

impl LinkPurpose {
    pub(crate) fn of(lane: u16) -> Self {
        match lane {
            0 => Self::First,
            BULK_LANE => Self::Bulk,
            _ => Self::Lane,
        }
    }
}
