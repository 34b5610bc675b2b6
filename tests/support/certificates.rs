//! Certificates that are their own authority.

use crate::support::folder::Folder;
use rcgen::{CertificateParams, DnType, KeyPair};

/// Writes a self-signed certificate for an address or a name, and its key. Returns both paths.
pub(crate) fn self_signed(folder: &Folder, file_name: &str, subject: &str) -> (String, String) {
    let key = KeyPair::generate().unwrap();
    let mut params = CertificateParams::new([subject.to_owned()]).unwrap();
    params.distinguished_name.push(DnType::CommonName, subject);
    let write = |what: &str, text: String| {
        folder.write(&format!("{file_name}-{what}.pem"), text).display().to_string()
    };
    (write("cert", params.self_signed(&key).unwrap().pem()), write("key", key.serialize_pem()))
}
