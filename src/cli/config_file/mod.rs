//! The config file: a node's options by their long names, followed by tables for namespaces, users and
//! remotes.
//!
//! Each mistake is reported with its line. Messages never quote a password.

mod entry;
pub(crate) mod namespaces;
pub(crate) mod remotes;
pub(crate) mod users;

pub(crate) use entry::{ConfigEntry, Mistake, nearest};

use ringcached_report::OptionReport;
use ringcached_terminal::CliError;
use ringcached_transport::SECRETS_FILE_BYTES_MAX;
use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The tables that a file may have.
pub(crate) const TABLES: [&str; 5] = ["namespaces", "users", "remotes", "regions", "fleets"];

/// A file that is valid TOML. The default stands for no file.
#[derive(Clone, Debug, Default)]
pub(crate) struct ConfigFile {
    path: String,
    text: String,
    root: ConfigEntry,
    /// Whether every user of the machine can read it.
    is_public: bool,
}

impl ConfigFile {
    pub(crate) fn open(path: &Path) -> Result<Self, CliError> {
        let name = path.display().to_string();
        let unreadable = |why: io::Error| CliError::usage(format!("cannot read {name}: {why}"));
        let file = File::open(path).map_err(unreadable)?;
        let is_public =
            ringcached_transport::is_public(path, &file.metadata().map_err(unreadable)?);
        let text = io::read_to_string(file.take(SECRETS_FILE_BYTES_MAX + 1)).map_err(unreadable)?;
        if text.len() as u64 > SECRETS_FILE_BYTES_MAX {
            return Err(unreadable(io::ErrorKind::FileTooLarge.into()));
        }
        Ok(Self { is_public, ..Self::parse(name, text)? })
    }

    fn parse(path: String, text: String) -> Result<Self, CliError> {
        let file = Self { path, text, ..Self::default() };
        let root =
            ConfigEntry::parse_document(&file.text).map_err(|mistake| file.explain(&mistake))?;
        Ok(Self { root, ..file })
    }

    pub(crate) fn path(&self) -> &Path {
        self.path.as_ref()
    }

    /// The option or the table with this name.
    pub(crate) fn get(&self, name: &str) -> Option<&ConfigEntry> {
        self.root.get(name)
    }

    /// Reads something from the top of the file, and shows the line of any mistake.
    pub(crate) fn read<'a, T>(
        &'a self,
        read: impl FnOnce(&'a ConfigEntry) -> Result<T, Mistake>,
    ) -> Result<T, CliError> {
        read(&self.root).map_err(|mistake| self.explain(&mistake))
    }

    /// The path and the line of an entry, such as `node.toml:3`.
    pub(crate) fn locate(&self, entry: &ConfigEntry) -> String {
        format!("{}:{}", self.path, self.line_number(entry.start()))
    }

    /// The settings in all tables, with names such as `namespaces.shop.prefix`.
    pub(crate) fn table_settings(&self) -> Vec<OptionReport> {
        let tables = TABLES.iter().filter_map(|table| self.get(table));
        let report = |(name, entry): (String, &ConfigEntry)| {
            let is_secret = entry.name() != "password-file" && may_be_secret(entry.name());
            let values =
                if is_secret { vec!["(hidden)"] } else { entry.texts().unwrap_or_default() };
            let values = values.into_iter().map(str::to_owned).collect();
            OptionReport { name, values, origin: self.locate(entry) }
        };
        tables.flat_map(ConfigEntry::flattened).map(report).collect()
    }

    /// An error that shows the line of a mistake.
    pub(crate) fn explain(&self, mistake: &Mistake) -> CliError {
        let place = mistake.place();
        let number = self.line_number(place.start);
        let message = format!("{}:{number}: {mistake}", self.path);
        let start = self.before(place.start).rfind('\n').map_or(0, |end| end + 1);
        let line = self.text[start..].lines().next().unwrap_or_default();
        if may_be_secret(line) {
            return CliError::usage(message);
        }
        let margin = " ".repeat(number.to_string().len());
        let indent = " ".repeat(self.before(place.start)[start..].chars().count());
        let marks = "^".repeat(place.len().min(line.len()).max(1));
        CliError::usage(format!(
            "{message}\n{margin} |\n{number} | {line}\n{margin} | {indent}{marks}"
        ))
    }

    fn line_number(&self, byte: usize) -> usize {
        self.before(byte).matches('\n').count() + 1
    }

    fn before(&self, byte: usize) -> &str {
        self.text.get(..byte).unwrap_or(&self.text)
    }
}

/// Whether a line may have a password or a secret, even under a misspelt name.
fn may_be_secret(line: &str) -> bool {
    let line = line.to_lowercase();
    let mut words = line.split(|letter: char| !letter.is_alphabetic());
    words.any(|word| nearest(word, ["password", "secret"]).is_some())
}

#[cfg(test)]
impl ConfigFile {
    pub(crate) fn of_text(text: &str) -> Result<Self, CliError> {
        Self::parse("file".to_owned(), text.to_owned())
    }
}
