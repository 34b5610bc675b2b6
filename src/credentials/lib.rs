//! The cluster's [`Keyring`] and the [`Tls`] certificates, which say who may take part.

mod keyring;
mod secret;
mod tls;

pub use keyring::{Keyring, KeyringText, SecretError};
pub use secret::{SECRETS_FILE_BYTES_MAX, Secret, is_public};
pub use tls::{
    ClientCertificates, ClientFiles, Tls, TlsError, TlsFiles, TlsVersion, certificate_names,
    certificates, expires_s, is_tls_violation, private_key, warn_of_expiry,
};
