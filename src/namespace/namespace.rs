//! One namespace, and its definition as text: `sessions,prefix=sess:,min=20%`. Options, the admin API
//! and messages between nodes all use that form.

use crate::error::NamespaceError;
use crate::policy::{Policy, WhenFull};
use std::fmt;

/// The namespace of all keys that are in no other.
pub const DEFAULT_NAMESPACE: &str = "default";

/// Names are labels of metrics and columns of tables.
const NAME_BYTES_MAX: usize = 32;

/// Half of the longest key.
const PREFIX_BYTES_MAX: usize = 125;

/// A key prefix with a name and a policy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    name: String,
    prefix: Option<String>,
    policy: Policy,
}

impl Namespace {
    /// A namespace for which nothing has been set yet.
    pub(crate) fn named(name: &str) -> Self {
        Self { name: name.to_owned(), prefix: None, policy: Policy::default() }
    }

    /// The name by which operators know it.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// What its keys begin with. The default namespace has no prefix.
    #[must_use]
    pub fn prefix(&self) -> Option<&str> {
        self.prefix.as_deref()
    }

    /// How its items are kept.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    pub(crate) fn is_built_in(&self) -> bool {
        self.name == DEFAULT_NAMESPACE
    }

    /// Changes settings, each given as `name=value`.
    pub(crate) fn with<'a>(
        mut self,
        settings: impl Iterator<Item = &'a str>,
    ) -> Result<Self, NamespaceError> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len()) || !self.name.bytes().all(is_allowed) {
            return Err(NamespaceError::InvalidName(self.name));
        }
        for setting in settings {
            let invalid = |why| NamespaceError::InvalidSetting { setting: setting.to_owned(), why };
            self.set(setting).map_err(invalid)?;
        }
        match self.inconsistency() {
            Some(why) => Err(NamespaceError::Inconsistent { name: self.name, why }),
            None => Ok(self),
        }
    }

    fn set(&mut self, setting: &str) -> Result<(), String> {
        let (name, value) = setting.split_once('=').unwrap_or_default();
        let limit = Some(value).filter(|&value| value != "none");
        let policy = &mut self.policy;
        match name {
            "prefix" => self.prefix = Some(parse_prefix(value)?),
            "min" => policy.min = limit.map(str::parse).transpose()?,
            "max" => policy.max = limit.map(str::parse).transpose()?,
            "max-ttl" => policy.ttl_s_max = limit.map(parse_ttl_s).transpose()?,
            "when-full" => policy.when_full = value.parse()?,
            "copies" => policy.copies = value.parse()?,
            _ => {
                return Err(
                    "the settings are prefix=, min=, max=, when-full=, max-ttl= and copies=".into(),
                );
            }
        }
        Ok(())
    }

    fn inconsistency(&self) -> Option<&'static str> {
        let policy = self.policy;
        if self.is_built_in() && self.prefix.is_some() {
            Some("is built in, and cannot have a prefix")
        } else if !self.is_built_in() && self.prefix.is_none() {
            Some("is new, so it needs a prefix, as in prefix=shop:")
        } else if policy.when_full == WhenFull::Refuse && policy.max.is_none() {
            Some("never evicts, so it needs a max")
        } else {
            None
        }
    }
}

/// The definition, without the settings that have their default.
impl fmt::Display for Namespace {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Policy { min, max, when_full, ttl_s_max, copies } = self.policy;
        let usual = Policy::default();
        let settings = [
            ("prefix", self.prefix.clone()),
            ("min", min.map(|min| min.to_string())),
            ("max", max.map(|max| max.to_string())),
            ("when-full", (when_full != usual.when_full).then(|| when_full.to_string())),
            ("max-ttl", ttl_s_max.map(|ttl_s| ringcached_units::exact_seconds(ttl_s.into()))),
            ("copies", (copies != usual.copies).then(|| copies.to_string())),
        ];
        f.write_str(&self.name)?;
        let mut given = settings.into_iter().filter_map(|(name, value)| Some((name, value?)));
        given.try_for_each(|(name, value)| write!(f, ",{name}={value}"))
    }
}

fn parse_prefix(text: &str) -> Result<String, String> {
    let has_valid_len = (1..=PREFIX_BYTES_MAX).contains(&text.len());
    if has_valid_len && !text.contains(|it: char| it.is_control() || it.is_whitespace()) {
        Ok(text.to_owned())
    } else {
        Err(format!(
            "it must have 1 to {PREFIX_BYTES_MAX} bytes, without spaces or control characters"
        ))
    }
}

fn parse_ttl_s(text: &str) -> Result<u32, String> {
    let ttl = ringcached_units::time(text)?;
    let seconds = u32::try_from(ttl.as_secs()).ok().filter(|&it| it > 0 && ttl.subsec_nanos() == 0);
    seconds.ok_or_else(|| "it must be whole seconds, as in 90s or 12h, or none".to_owned())
}
