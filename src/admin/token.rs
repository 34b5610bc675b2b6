//! The token that authorizes admin requests.

use ringcached_transport::Secret;
use std::fmt;
use subtle::ConstantTimeEq;

/// Length of a token in text form: 32 bytes in hexadecimal.
const TEXT_BYTES: usize = 64;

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
        let digit = |digit: u8| char::from(b"0123456789abcdef"[usize::from(digit)]);
        let text: String =
            bytes.iter().flat_map(|byte| [digit(byte >> 4), digit(byte & 15)]).collect();
        Self(text.into())
    }

    /// The token in text form, as clients send it.
    #[must_use]
    pub fn text(&self) -> &str {
        &self.0
    }

    /// Compares in constant time, so the duration reveals nothing about the token.
    pub(super) fn is(&self, token: &[u8]) -> bool {
        self.0.as_bytes().ct_eq(token).into()
    }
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
