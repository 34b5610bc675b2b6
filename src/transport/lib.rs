//! How nodes reach each other: [`gossip`] for membership, and QUIC links for everything else
//! ([`peers`]). The cluster's [`Keyring`] and the [`Tls`] certificates say who may take part.
//!
//! This crate moves bytes and reports events. What they mean for keys is decided in
//! `ringcached-node`.

pub mod gossip;
mod keyring;
pub mod peers;
mod secret;
mod tls;

pub use keyring::{Keyring, KeyringText, SecretError};
pub use secret::{SECRETS_FILE_BYTES_MAX, Secret, is_public};
pub use tls::{
    ClientCertificates, ClientFiles, Tls, TlsError, TlsFiles, TlsVersion, certificate_names,
    is_tls_violation,
};
