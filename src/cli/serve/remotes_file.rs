//! Reads the file of `--remotes`: the other regions, and the fleet that the cluster replaces.
//!
//! Messages never quote a password.

use super::secrets;
use crate::operator::server_address;
use crate::options::line_number;
use ringcached_client::ClientBuilder;
use ringcached_node::{
    CREDENTIALS_BYTES_MAX, InvalidateOn, KeyPrefixes, QUEUE_BYTES, Remote, RemoteKind,
    RemotesConfig,
};
use ringcached_protocol::item::KEY_BYTES_MAX;
use ringcached_terminal::{CliError, units};
use ringcached_transport::ClientFiles;
use ringcached_wire::OUTBOX_TARGETS_MAX;
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Long enough for an operator to remove a region that is gone, before the others drop their keys.
const MAX_LAG: Duration = Duration::from_secs(3600);

/// A healthy region is up to two heartbeats behind, and more while one of its nodes fails over.
const MAX_LAG_MIN: Duration = Duration::from_secs(5);

/// Far more than a memcached in the same data center needs, and less than most clients wait.
const READ_THROUGH_TIMEOUT: Duration = Duration::from_millis(50);

/// Less would turn every short delay into a flush.
const QUEUE_BYTES_MIN: u64 = 64 << 10;

/// Each is a flush of its own when invalidations were lost.
const PREFIXES_MAX: usize = 256;

const NAME_BYTES_MAX: usize = 64;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RemotesToml {
    name: Option<String>,
    queue_limit: Option<String>,
    #[serde(default)]
    regions: BTreeMap<String, RemoteSection>,
    #[serde(default)]
    fleets: BTreeMap<String, RemoteSection>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RemoteSection {
    servers: Vec<String>,
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    user: Option<String>,
    /// Not a string, because the parser would quote any other value in its error.
    password: Option<toml::Value>,
    // Only for regions.
    insecure: Option<bool>,
    key_prefixes: Option<Vec<String>>,
    invalidate_on: Option<InvalidateOn>,
    max_lag: Option<String>,
    // Only for fleets.
    read_through: Option<bool>,
    read_through_timeout: Option<String>,
}

/// Reads the file. Without one, there are no remotes.
pub(super) fn read(path: Option<&Path>) -> Result<RemotesConfig, CliError> {
    let Some(path) = path else { return Ok(RemotesConfig::default()) };
    let wrong = |why: String| CliError::usage(format!("--remotes {}: {why}", path.display()));
    let text = String::from_utf8(secrets::bytes(path).map_err(wrong)?);
    let file = parse(&text.map_err(|_| wrong("not UTF-8".to_owned()))?).map_err(wrong)?;
    let is_public = fs::metadata(path).is_ok_and(|it| ringcached_transport::is_public(path, &it));
    if is_public && file.sections().any(|section| section.password.is_some()) {
        return Err(wrong(
            "everyone on this machine can read its passwords; run `chmod o=` on it".into(),
        ));
    }
    file.into_config().map_err(wrong)
}

fn parse(text: &str) -> Result<RemotesToml, String> {
    toml::from_str(text).map_err(|error: toml::de::Error| {
        let line = line_number(text, error.span().unwrap_or_default().start);
        format!("line {line}: {}", error.message())
    })
}

impl RemotesToml {
    fn sections(&self) -> impl Iterator<Item = &RemoteSection> {
        self.regions.values().chain(self.fleets.values())
    }

    fn into_config(self) -> Result<RemotesConfig, String> {
        self.check_names()?;
        let queue_bytes = match self.queue_limit.as_deref().map(units::bytes) {
            None => QUEUE_BYTES,
            Some(Ok(bytes @ QUEUE_BYTES_MIN..)) => bytes as usize,
            Some(Ok(_)) => return Err("`queue-limit` must be at least 64k".to_owned()),
            Some(Err(why)) => return Err(format!("`queue-limit`: {why}")),
        };
        let mut remotes = Vec::new();
        for (name, section) in &self.regions {
            let remote = section.region().and_then(|kind| section.remote(name, kind));
            remotes.push(remote.map_err(|why| format!("[regions.{name}] {why}"))?);
        }
        for (name, section) in &self.fleets {
            let remote = section.fleet().and_then(|kind| section.remote(name, kind));
            remotes.push(remote.map_err(|why| format!("[fleets.{name}] {why}"))?);
        }
        let config = RemotesConfig { region: self.name, queue_bytes, remotes };
        if config.target_count() > OUTBOX_TARGETS_MAX {
            return Err(format!("more than {OUTBOX_TARGETS_MAX} regions and servers of fleets"));
        }
        Ok(config)
    }

    fn check_names(&self) -> Result<(), String> {
        if self.name.is_none() && !self.regions.is_empty() {
            return Err(
                "this region needs a name: put a line such as `name = \"us\"` at the top".into()
            );
        }
        let is_valid = |name: &str| {
            (1..=NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
        };
        let names = || self.name.iter().chain(self.regions.keys()).chain(self.fleets.keys());
        if let Some(name) = names().find(|name| !is_valid(name)) {
            return Err(format!(
                "`{name}` is no name: use up to {NAME_BYTES_MAX} letters, digits, `-` and `_`"
            ));
        }
        let mut seen = BTreeSet::new();
        let servers = self.sections().flat_map(|section| &section.servers);
        match names().chain(servers).find(|name| !seen.insert(*name)) {
            Some(name) => Err(format!("`{name}` appears twice")),
            None => Ok(()),
        }
    }
}

impl RemoteSection {
    fn remote(&self, name: &str, kind: RemoteKind) -> Result<Remote, String> {
        if self.servers.is_empty() {
            return Err("has no servers".to_owned());
        }
        self.servers.iter().try_for_each(|server| server_address(server).map(drop))?;
        Ok(Remote {
            name: name.to_owned(),
            servers: self.servers.clone(),
            access: self.access()?,
            kind,
        })
    }

    fn region(&self) -> Result<RemoteKind, String> {
        if self.read_through.is_some() || self.read_through_timeout.is_some() {
            return Err("cannot read through; only a fleet can".to_owned());
        }
        let is_secure = self.ca.is_some() && (self.user.is_some() || self.cert.is_some());
        if !is_secure && self.insecure != Some(true) {
            return Err(
                "needs `ca` for encryption, and `user` or `cert` to log in; on a network that \
                        you trust, set `insecure = true` instead"
                    .to_owned(),
            );
        }
        let max_lag = match self.max_lag.as_deref() {
            None => Some(MAX_LAG),
            Some("none") => None,
            Some(text) => Some(units::time(text).map_err(|why| format!("`max-lag`: {why}"))?),
        };
        if max_lag.is_some_and(|lag| lag < MAX_LAG_MIN) {
            return Err("`max-lag` must be at least 5s, or \"none\"".to_owned());
        }
        let invalidate_on = self.invalidate_on.unwrap_or_default();
        Ok(RemoteKind::Region { prefixes: self.prefixes()?, invalidate_on, max_lag })
    }

    fn prefixes(&self) -> Result<KeyPrefixes, String> {
        let Some(prefixes) = &self.key_prefixes else { return Ok(KeyPrefixes::ALL) };
        if !(1..=PREFIXES_MAX).contains(&prefixes.len())
            || prefixes.iter().any(|prefix| prefix.len() > KEY_BYTES_MAX)
        {
            return Err(format!(
                "needs 1 to {PREFIXES_MAX} `key-prefixes` of up to {KEY_BYTES_MAX} bytes; leave the line \
                 out for all keys"
            ));
        }
        Ok(KeyPrefixes::of(prefixes.iter().map(String::as_bytes)))
    }

    fn fleet(&self) -> Result<RemoteKind, String> {
        let for_regions = [
            ("insecure", self.insecure.is_some()),
            ("key-prefixes", self.key_prefixes.is_some()),
            ("invalidate-on", self.invalidate_on.is_some()),
            ("max-lag", self.max_lag.is_some()),
        ];
        if let Some((setting, _)) = for_regions.into_iter().find(|&(_, is_set)| is_set) {
            return Err(format!("cannot have `{setting}`; only a region can"));
        }
        let timeout = self.read_through_timeout.as_deref().map(units::time).transpose();
        let timeout = timeout.map_err(|why| format!("`read-through-timeout`: {why}"))?;
        let timeout = timeout.unwrap_or(READ_THROUGH_TIMEOUT);
        if !(1..=5000).contains(&timeout.as_millis()) {
            return Err("`read-through-timeout` must be from 1ms to 5s".to_owned());
        }
        Ok(RemoteKind::Fleet { read_through: (self.read_through == Some(true)).then_some(timeout) })
    }

    fn access(&self) -> Result<ClientBuilder, String> {
        let mut builder = ClientBuilder::default();
        let own = match (&self.cert, &self.key, &self.ca) {
            (Some(cert), Some(key), Some(_)) => Some((cert.clone(), key.clone())),
            (None, None, _) => None,
            _ => return Err("needs `ca`, `cert` and `key` to present a certificate".to_owned()),
        };
        if let Some(ca) = self.ca.clone() {
            let config = ClientFiles { ca, own }.open().map_err(|why| format!("TLS: {why}"))?;
            builder = builder.tls(Arc::new(config));
        }
        match (&self.user, &self.password) {
            (None, None) => Ok(builder),
            (Some(user), Some(toml::Value::String(password)))
                if !user.contains([' ', '\r', '\n'])
                    && user.len() + password.len() + 3 <= CREDENTIALS_BYTES_MAX =>
            {
                Ok(builder.user(user, password))
            }
            _ => {
                Err("needs a `user` without spaces and a quoted `password`, or neither".to_owned())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGION: &str = "name = 'us'\n[regions.eu]\nservers = ['eu:1']\n";
    const FLEET: &str = "[fleets.old]\nservers = ['a:1', 'b:1']\n";

    fn config(text: &str) -> Result<RemotesConfig, String> {
        parse(text)?.into_config()
    }

    #[test]
    fn a_region_is_one_target_and_each_server_of_a_fleet_another() {
        let both = config(&format!("{REGION}insecure = true\n{FLEET}read-through = true")).unwrap();
        assert_eq!(both.target_count(), 3);
        assert!(matches!(both.remotes[0].kind, RemoteKind::Region { max_lag: Some(MAX_LAG), .. }));
        assert!(matches!(both.remotes[1].kind, RemoteKind::Fleet { read_through: Some(_) }));
        assert_eq!(config("").unwrap().target_count(), 0);
    }

    #[test]
    fn each_mistake_is_named() {
        let insecure = |line: &str| format!("{REGION}insecure = true\n{line}");
        for (text, expected) in [
            (REGION.to_owned(), "[regions.eu] needs `ca` for encryption"),
            (REGION.replace("name = 'us'", ""), "this region needs a name"),
            (REGION.replace("us", "eu"), "`eu` appears twice"),
            (REGION.replace("us", "u s"), "`u s` is no name"),
            (insecure("max-lag = '1s'"), "at least 5s"),
            (insecure("key-prefixes = []"), "needs 1 to 256 `key-prefixes`"),
            (insecure("invalidate-on = 'sets'"), "line 5: unknown variant `sets`"),
            (insecure("read-through = true"), "only a fleet can"),
            (insecure("user = 'a'\npassword = 12345"), "a quoted `password`"),
            (insecure("cert = 'a.pem'"), "needs `ca`, `cert` and `key`"),
            (format!("{FLEET}max-lag = '1h'"), "only a region can"),
            (format!("{FLEET}readthrough = true"), "line 3: unknown field `readthrough`"),
            (format!("queue-limit = '1k'\n{FLEET}"), "at least 64k"),
            (FLEET.replace("b:1", "b"), "`b`: expected HOST:PORT"),
            (FLEET.replace("b:1", "a:1"), "`a:1` appears twice"),
        ] {
            let error = config(&text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("12345"), "{error}");
        }
    }
}
