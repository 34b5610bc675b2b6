//! The flash file of a node, from `--flash` or from extstore's options.

use super::args::ServeArgs;
use super::extended::Extended;
use ringcached_node::FlashConfig;
use ringcached_terminal::CliError;
use std::path::{Path, PathBuf};

/// The most threads that read the file. No disk gains from more reads at once.
const READERS_MAX: usize = 256;

pub(super) fn config(
    args: &ServeArgs,
    extended: &Extended,
) -> Result<Option<FlashConfig>, CliError> {
    let files: Vec<_> = args.flash.iter().chain(&extended.flash_files).collect();
    let Some(file) = files.first() else { return Ok(None) };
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
            args.warm_file.as_deref().map(resolved) == Some(resolved(file.path())),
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
        ..FlashConfig::new(file.path().to_owned(), file.bytes())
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
}
