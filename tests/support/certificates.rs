//! Certificates that are their own authority.

use crate::support::node::path;
use rcgen::{CertificateParams, DnType, KeyPair};
use std::fs;

/// Writes a self-signed certificate for an address or a name, and its key. Returns both paths. No two
/// tests may use the same file name.
pub(crate) fn self_signed(file_name: &str, subject: &str) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new([subject.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, subject);
    let write = |what: &str, text: String| {
        let path = path(&format!("{file_name}-{what}.pem"));
        fs::write(&path, text).unwrap();
        path.display().to_string()
    };
    (write("cert", params.self_signed(&key).unwrap().pem()), write("key", key.serialize_pem()))
}
