//! The config file, from its text to the settings of a node, and the secret file.
//!
//! - No error or report quotes a password. An input that ends in `password = ` is given one.
//! - The namespaces survive the text in which they reach other nodes and the warm file.

use crate::{contains, secret_from};
use ringcached_cli::testing::read_config;
use ringcached_credentials::KeyringText;
use ringcached_namespace::NamespaceList;
use std::io::Write;
use tempfile::NamedTempFile;

pub(crate) fn check(input: &[u8]) {
    let _ = KeyringText::parse(&String::from_utf8_lossy(input));
    // The files that an input names are opened, and some of these block.
    if contains(input, "/dev") || contains(input, "/proc") {
        return;
    }
    let password = secret_from(input);
    let mut file = NamedTempFile::new().unwrap();
    file.write_all(input).unwrap();
    if input.ends_with(b"\npassword = ") {
        writeln!(file, "'{password}'").unwrap();
    }
    let shown = match read_config(file.path()) {
        Ok((settings, tables)) => {
            let text = settings.namespaces.to_string();
            assert_eq!(text.parse::<NamespaceList>().unwrap(), settings.namespaces);
            format!("{settings:?} {tables:?}")
        }
        Err(error) => error.to_string(),
    };
    assert!(!shown.contains(&password), "{shown}");
}

#[test]
fn the_corpus_has_the_current_format() {
    read_config(concat!(env!("CARGO_MANIFEST_DIR"), "/corpus/config/tables").as_ref()).unwrap();
}
