//! Errors for unusable PEM files.

use std::fs;
use std::path::Path;

use raft::transport::tls::{MutualTls, TlsError};

use super::ca::Authority;

fn error(certificate: &Path, key: &Path, authority: &Path) -> TlsError {
    MutualTls::from_pem_files(certificate, key, authority).expect_err("the files should be rejected")
}

#[test]
fn unusable_file_error_names_path_and_reason() {
    let authority = Authority::new();
    let (one, other) = (authority.issue(&["one.example"]), authority.issue(&["other.example"]));
    let (certificate, key, ca) = (one.certificate.as_path(), one.key.as_path(), one.authority.as_path());
    MutualTls::from_pem_files(certificate, key, ca).unwrap();

    let missing = ca.with_file_name("missing.pem");
    let unreadable = error(certificate, &missing, ca);
    assert!(matches!(&unreadable, TlsError::Unreadable { path, .. } if *path == missing), "{unreadable}");
    assert!(unreadable.to_string().contains("missing.pem"), "{unreadable}");

    let swapped = error(key, certificate, ca);
    assert!(matches!(&swapped, TlsError::NoCertificate { path, .. } if path == key), "{swapped}");
    let keyless = error(certificate, certificate, ca);
    assert!(matches!(&keyless, TlsError::NoKey { path, .. } if path == certificate), "{keyless}");
    let mismatch = error(certificate, &other.key, ca);
    assert!(matches!(mismatch, TlsError::Unusable(_)), "{mismatch}");

    let empty = ca.with_file_name("empty.pem");
    fs::write(&empty, "").unwrap();
    let nobody = error(certificate, key, &empty);
    assert!(matches!(&nobody, TlsError::NoCertificate { path, .. } if *path == empty), "{nobody}");
    let broken = ca.with_file_name("broken.pem");
    fs::write(&broken, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
    let nonsense = error(certificate, key, &broken);
    assert!(matches!(nonsense, TlsError::Unusable(_)), "{nonsense}");

    let large = ca.with_file_name("large.pem");
    fs::write(&large, vec![b'x'; (1 << 20) + 1]).unwrap();
    let unreadable = error(&large, key, ca);
    assert!(unreadable.to_string().contains("larger than 1048576 bytes"), "{unreadable}");
}
