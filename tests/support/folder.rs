//! Temporary folders for the files of a test.

use std::env;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use tempfile::TempDir;

/// An empty folder, which is deleted with its files when this is dropped.
#[derive(Debug)]
pub(crate) struct Folder(TempDir);

impl Folder {
    pub(crate) fn new() -> Self {
        // Nodes report resolved paths, and on macOS this one leads through a link.
        let parent = env::temp_dir().canonicalize().unwrap();
        Self(TempDir::with_prefix_in("ringcached-test-", parent).unwrap())
    }

    pub(crate) fn path(&self) -> &Path {
        self.0.path()
    }

    pub(crate) fn join(&self, name: impl AsRef<Path>) -> PathBuf {
        self.path().join(name)
    }

    /// Writes a file that only its owner may read, and returns its path.
    pub(crate) fn write(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let file = self.join(name);
        fs::write(&file, content).unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        file
    }

    /// Writes the secret of a cluster. All tests use one seed, so that keys have the same owners
    /// on all machines.
    pub(crate) fn secret_file(&self) -> PathBuf {
        self.write(
            "secret",
            "seed = correct horse battery staple\nsecret = the secret of all tests\n",
        )
    }
}
