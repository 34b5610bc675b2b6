//! One request of a sequence, before its server and run are known. Keys begin with a placeholder,
//! and CAS tokens refer to earlier replies.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

/// The prefix of every key. Its replacement has the same length, also in base64.
pub(crate) const PLACEHOLDER: &str = "@@@@@@";

/// The protocol of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Protocol {
    Text,
    Binary,
}

/// A part of a request.
#[derive(Clone, Debug)]
pub(crate) enum Part {
    Bytes(Vec<u8>),
    /// An earlier CAS token in decimal, counted back from the latest one.
    Decimal(usize),
    /// An earlier CAS token in eight bytes, counted back from the latest one.
    Word(usize),
}

/// One request.
#[derive(Clone, Debug)]
pub(crate) struct Step {
    pub(crate) protocol: Protocol,
    parts: Vec<Part>,
    /// Whether no request may follow, because this one claims to be longer than it is. The reply
    /// then ends after the client has closed its side.
    pub(crate) ends: bool,
}

impl Step {
    pub(crate) fn text(line: impl AsRef<[u8]>) -> Self {
        Self::of(Protocol::Text, vec![Part::Bytes(line.as_ref().to_vec())])
    }

    pub(crate) fn of(protocol: Protocol, parts: Vec<Part>) -> Self {
        Self { protocol, parts, ends: false }
    }

    pub(crate) fn ending(self) -> Self {
        Self { ends: true, ..self }
    }

    pub(crate) fn starts_with(&self, prefix: &[u8]) -> bool {
        matches!(self.parts.first(), Some(Part::Bytes(bytes)) if bytes.starts_with(prefix))
    }

    /// The bytes to send in the run with this name, to the server that has shown these CAS tokens.
    pub(crate) fn bytes(&self, run: &str, tokens: &[u64]) -> Vec<u8> {
        let token = |back: usize| match tokens.len() {
            0 => 1,
            len => tokens[len - 1 - back % len],
        };
        let parts = self.parts.iter().map(|part| match part {
            // Replace before the parts are joined: a token may end in a byte of the placeholder.
            Part::Bytes(bytes) => named(bytes, run),
            Part::Decimal(back) => token(*back).to_string().into_bytes(),
            Part::Word(back) => token(*back).to_be_bytes().to_vec(),
        });
        parts.flatten().collect()
    }
}

fn named(bytes: &[u8], run: &str) -> Vec<u8> {
    let named = replaced(bytes, PLACEHOLDER, run);
    replaced(&named, &STANDARD.encode(PLACEHOLDER), &STANDARD.encode(run))
}

fn replaced(bytes: &[u8], from: &str, to: &str) -> Vec<u8> {
    assert_eq!(from.len(), to.len(), "lengths are part of requests");
    let mut bytes = bytes.to_vec();
    let mut at = 0;
    while at + from.len() <= bytes.len() {
        if bytes[at..].starts_with(from.as_bytes()) {
            bytes[at..at + from.len()].copy_from_slice(to.as_bytes());
            at += from.len();
        } else {
            at += 1;
        }
    }
    bytes
}
