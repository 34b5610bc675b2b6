//! The health of a cluster, and the problems behind it.

use serde::{Deserialize, Serialize};

/// The health of a cluster in one word.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Health {
    /// All is well.
    #[default]
    Healthy,
    /// Keys move to new owners, as after a join. Clients notice nothing.
    Rebalancing,
    /// Clients are served, but something is broken.
    Degraded,
    /// Some requests fail, or miss keys that were written.
    Critical,
}

/// How serious a problem is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// Worth knowing, and often the answer to a question.
    #[default]
    Notice,
    /// Something is broken, and the cluster copes with it.
    Warning,
    /// Clients suffer.
    Critical,
}

/// Something that an operator should know.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default)]
pub struct Problem {
    /// How serious it is.
    pub severity: Severity,
    /// The name of the node that it concerns, if it is one.
    pub node: Option<String>,
    /// The problem in one sentence, often with advice.
    pub message: String,
}
