//! The token that authorizes admin requests, and signatures that do so without revealing it.
//!
//! The program that listens at an admin address need not be a node, so the command line never sends
//! the token. It asks for a challenge, and signs its request together with that. Each connection has
//! its own challenge and ends after the signed request, so a signature works once.

use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use ringcached_transport::Secret;
use std::fmt;
use subtle::ConstantTimeEq;

/// Length of a token in text form: 32 bytes in hexadecimal.
const TEXT_BYTES: usize = 64;

/// The header by which a request asks for a challenge, and in which a refusal has it. The connection
/// then stays open for the signed request.
pub const CHALLENGE_HEADER: &str = "ringcached-challenge";

/// The token that authorizes admin requests. It is derived from the cluster's secret, so operators
/// who have the secret need nothing else.
///
/// Without a secret it is derived from the cluster's name, which is public. Such a node listens
/// only on its own machine, whose users may join the cluster anyway. The token then protects
/// against web pages: a browser sends the header to another origin only if the node allows it, and
/// the node never does.
#[derive(Clone)]
pub struct Token(Box<str>);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(not shown)")
    }
}

impl Token {
    /// The token of all clusters with this secret.
    #[must_use]
    pub fn of_secret(secret: &Secret) -> Self {
        Self::written(secret.admin_token(""))
    }

    /// The token of a cluster without a secret, which runs on this machine only.
    #[must_use]
    pub fn of_name(cluster: &str) -> Self {
        Self::written(Secret::of_machine().admin_token(cluster))
    }

    fn written(bytes: [u8; TEXT_BYTES / 2]) -> Self {
        Self(hex(&bytes).into())
    }

    /// The token in text form, as clients send it.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }

    /// The value of `Authorization` for this one request, on the connection with this challenge.
    /// `target` is the path with its query.
    #[must_use]
    pub fn sign(&self, method: &str, target: &str, challenge: &str) -> String {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.0.as_bytes());
        let signature = hmac::sign(&key, format!("{method} {target} {challenge}").as_bytes());
        format!("Signature {}", hex(signature.as_ref()))
    }

    /// Compares in constant time, so the duration reveals nothing about the token.
    pub(super) fn is(&self, token: &[u8]) -> bool {
        self.0.as_bytes().ct_eq(token).into()
    }
}

/// The random text that a signed request on one connection has to include.
#[derive(Clone, Debug)]
pub(super) struct Challenge(String);

impl Challenge {
    /// `None` if the machine has no random numbers.
    pub(super) fn random() -> Option<Self> {
        let mut bytes = [0; 16];
        SystemRandom::new().fill(&mut bytes).ok()?;
        Some(Self(hex(&bytes)))
    }

    pub(super) fn text(&self) -> &str {
        &self.0
    }
}

fn hex(bytes: &[u8]) -> String {
    let digit = |digit: u8| char::from(b"0123456789abcdef"[usize::from(digit)]);
    bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_without_a_secret_have_tokens_by_their_names() {
        let one = Token::of_name("one");
        let other = Token::of_name("other");
        assert!(one.is(one.text().as_bytes()) && one.text().len() == TEXT_BYTES);
        assert!(!one.is(other.text().as_bytes()));
        assert!(!one.is(b"") && !one.is(&one.text().as_bytes()[1..]));
        assert_eq!(format!("{one:?}"), "Token(not shown)");
    }

    #[test]
    fn whoever_has_the_secret_needs_nothing_else() {
        let secret = Secret::new("correct horse battery staple").unwrap();
        assert!(Token::of_secret(&secret).is(Token::of_secret(&secret).text().as_bytes()));
        assert_ne!(Token::of_secret(&secret).text(), Token::of_name("").text());
    }
}
