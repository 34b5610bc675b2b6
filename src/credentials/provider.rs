//! The cryptography behind TLS and QUIC.

use std::sync::Arc;
use tokio_rustls::rustls::crypto::{CryptoProvider, ring};

/// The algorithms of all TLS connections and links. They include no post-quantum key exchange.
#[must_use]
#[expect(
    deprecated,
    reason = "rustls prefers aws-lc, a large C library that every first build would have to compile"
)]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}
