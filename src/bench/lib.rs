//! The program `ringcached-bench`. The top level of this crate compares the cluster's own ring with other algorithms on
//! identical keys in one run. [`load`] measures running servers, and [`scale`] simulates clusters
//! that are too large to start.
//!
//! ```text
//! Case (algorithm, nodes, layout) -> build -> figures -> Row
//! ```
//!
//! Only [`cli`] prints tables and draws charts.

mod built;
mod case;
pub mod cli;
mod conditions;
mod figure;
mod keys;
pub mod load;
mod own;
mod placement;
mod rivals;
pub mod scale;
mod scenario;
mod timing;

pub use built::Spread;
pub use case::{Case, Row};
pub use conditions::Conditions;
pub use figure::{Figure, Statistic, Summary, Unit};
pub use keys::{Distribution, Keys};
pub use placement::{Algorithm, Family, Placement, Setup};
pub use scenario::Scenario;

/// Every algorithm that this build can compare, ringcached's own first.
pub fn algorithms() -> impl Iterator<Item = &'static Algorithm> {
    own::ALL.iter().chain(rivals::all())
}
