//! The flash file of a node, from `--flash` or from extstore's options.

use super::args::ServeArgs;
use super::extended::Extended;
use ringcached_node::{FLASH_BYTES_MIN, FlashConfig};
use ringcached_terminal::numbers::binary_bytes;
use ringcached_terminal::{CliError, units};
use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;

/// The most threads that read the file. No disk gains from more reads at once.
const READERS_MAX: usize = 256;

/// A file and its size, written as `PATH:SIZE`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SizedFile {
    path: PathBuf,
    bytes: u64,
}

impl FromStr for SizedFile {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "expected PATH:SIZE, such as /var/lib/ringcached/flash:500g".to_owned();
        let (path, size) =
            text.rsplit_once(':').filter(|(path, _)| !path.is_empty()).ok_or_else(wrong)?;
        if !size.starts_with(|first: char| first.is_ascii_digit()) {
            return Err(format!("{}, without a page type", wrong()));
        }
        let bytes = units::bytes(size)?;
        if bytes < FLASH_BYTES_MIN {
            return Err(format!(
                "`{size}` is less than {}; give a size with a unit, such as 500g",
                binary_bytes(FLASH_BYTES_MIN)
            ));
        }
        Ok(Self { path: path.into(), bytes })
    }
}

impl fmt::Display for SizedFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.path.display(), self.bytes)
    }
}

pub(super) fn config(
    args: &ServeArgs,
    extended: &Extended,
) -> Result<Option<FlashConfig>, CliError> {
    let files: Vec<_> = args.flash.iter().chain(&extended.flash_files).collect();
    let Some(&SizedFile { path, bytes }) = files.first() else { return Ok(None) };
    let readers = extended.flash_readers.unwrap_or(FlashConfig::READERS);
    let wrongs = [
        (
            files.len() > 1,
            "a node has one flash file, but --flash and -o ext_path name several; stripe the disks, or run a \
             node for each",
        ),
        (
            args.disable_evictions,
            "-M: a flash file overwrites its oldest items, so it can't be used without evictions",
        ),
        (
            args.warm_file.as_deref().map(resolved) == Some(resolved(path)),
            "--warm-file: the flash file needs a path of its own",
        ),
        (!(1..=READERS_MAX).contains(&readers), "-o ext_threads: must be from 1 to 256"),
    ];
    if let Some((_, why)) = wrongs.into_iter().find(|(is_wrong, _)| *is_wrong) {
        return Err(CliError::usage(why));
    }
    Ok(Some(FlashConfig {
        readers,
        policy: extended.flash_policy,
        ..FlashConfig::new(path.clone(), *bytes)
    }))
}

/// Follows the links and dots in the path of a file that may not exist yet.
fn resolved(path: &Path) -> PathBuf {
    let path = Path::new(".").join(path);
    let in_real_folder = || Some(path.parent()?.canonicalize().ok()?.join(path.file_name()?));
    path.canonicalize().ok().or_else(in_real_folder).unwrap_or(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_spellings_of_a_new_file_are_one_path() {
        assert_eq!(resolved("absent".as_ref()), resolved("serve/../absent".as_ref()));
        assert_ne!(resolved("absent".as_ref()), resolved("serve/absent".as_ref()));
    }

    #[test]
    fn a_file_has_a_path_and_a_size_with_a_unit() {
        let file = |path: &str, bytes| Ok(SizedFile { path: path.into(), bytes });
        assert_eq!("/data/file:9G".parse(), file("/data/file", 9 << 30));
        assert_eq!("a:b:64m".parse(), file("a:b", 64 << 20));
        for wrong in ["/data/file", ":9G", "f:", "f:0m", "f:64", "f:1GB", "f:64m:compact"] {
            assert!(wrong.parse::<SizedFile>().is_err(), "{wrong}");
        }
    }
}
