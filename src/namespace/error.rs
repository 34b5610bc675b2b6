//! The reasons for which a namespace is refused.

use std::fmt;

/// Why a namespace was refused. Nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "the names of the fields say it all")]
pub enum NamespaceError {
    /// This is not a valid name.
    InvalidName(String),
    /// A setting is unknown, or its value is wrong.
    InvalidSetting { setting: String, why: String },
    /// The settings of a namespace do not go together.
    Inconsistent { name: String, why: &'static str },
    /// Some keys would be in two namespaces.
    Overlap { names: [String; 2], prefixes: [String; 2] },
    /// The minimums exceed what a node can guarantee.
    BeyondMemory { reserved_bytes: u64, memory_bytes: u64, percent_max: u64 },
    /// There would be more namespaces than this.
    TooMany(usize),
}

impl fmt::Display for NamespaceError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
        match self {
            Self::InvalidName(name) => write!(
                f,
                "`{}` is not a valid name for a namespace: use up to 32 letters, digits, `-` and `_`",
                name.escape_debug()
            ),
            Self::InvalidSetting { setting, why } => {
                write!(f, "`{}`: {why}", setting.escape_debug())
            }
            Self::Inconsistent { name, why } => write!(f, "namespace {name} {why}"),
            Self::Overlap { names: [one, other], prefixes: [ones, others] } => write!(
                f,
                "the prefixes `{ones}` of {one} and `{others}` of {other} overlap, but a key can be in \
                 only one namespace"
            ),
            &Self::BeyondMemory { reserved_bytes, memory_bytes, percent_max } => write!(
                f,
                "the namespaces would reserve {:.1} MiB, but a node with {:.0} MiB can guarantee only \
                 {:.1} MiB ({percent_max}%): lower a minimum, or raise -m",
                mib(reserved_bytes),
                mib(memory_bytes),
                mib(memory_bytes * percent_max / 100),
            ),
            Self::TooMany(max) => write!(f, "a cluster can have at most {max} namespaces"),
        }
    }
}

impl std::error::Error for NamespaceError {}
