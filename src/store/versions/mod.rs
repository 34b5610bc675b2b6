//! The clock that gives each write its version, and the flushes that cover all versions up to a floor.

pub(crate) mod prefix_floors;
