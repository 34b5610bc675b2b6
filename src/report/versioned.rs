//! The version that every JSON answer and every command's JSON output begins with.

use serde::Serialize;

/// The version of all JSON, also of the commands. It increases when a field is removed or changes
/// its meaning.
const SCHEMA_VERSION: u32 = 1;

/// A JSON object that begins with the version.
#[derive(Serialize)]
pub struct Versioned<'a, T> {
    schema_version: u32,
    #[serde(flatten)]
    body: &'a T,
}

impl<'a, T> Versioned<'a, T> {
    /// Puts the version in front of the fields of `body`.
    pub fn new(body: &'a T) -> Self {
        Self { schema_version: SCHEMA_VERSION, body }
    }
}
