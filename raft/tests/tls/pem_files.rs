//! Errors for unusable PEM files.

use std::fs;
use std::path::Path;

use raft::transport::tls::{MutualTls, TlsError, read_key};

use super::ca::TestCa;

fn load_error(certificate: &Path, key: &Path, ca: &Path) -> TlsError {
    MutualTls::from_pem_files(certificate, key, ca).expect_err("the files should be rejected")
}

#[test]
fn unusable_file_error_names_path_and_reason() {
    let issuer = TestCa::new();
    let (one, other) = (issuer.issue(&["one.example"]), issuer.issue(&["other.example"]));
    let (certificate, key, ca) = (one.certificate.as_path(), one.key.as_path(), one.ca.as_path());
    MutualTls::from_pem_files(certificate, key, ca).unwrap();

    let missing = ca.with_file_name("missing.pem");
    let unreadable = load_error(certificate, &missing, ca);
    assert!(matches!(&unreadable, TlsError::Unreadable { path, .. } if *path == missing), "{unreadable}");
    assert!(unreadable.to_string().contains("missing.pem"), "{unreadable}");

    let swapped = load_error(key, certificate, ca);
    assert!(matches!(&swapped, TlsError::NoCertificate { path, .. } if path == key), "{swapped}");
    let keyless = load_error(certificate, certificate, ca);
    assert!(matches!(&keyless, TlsError::NoKey { path, .. } if path == certificate), "{keyless}");
    let mismatch = load_error(certificate, &other.key, ca);
    assert!(matches!(mismatch, TlsError::Unusable(_)), "{mismatch}");

    let empty = ca.with_file_name("empty.pem");
    fs::write(&empty, "").unwrap();
    let empty_ca = load_error(certificate, key, &empty);
    assert!(matches!(&empty_ca, TlsError::NoCertificate { path, .. } if *path == empty), "{empty_ca}");
    let broken = ca.with_file_name("broken.pem");
    fs::write(&broken, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
    let invalid_ca = load_error(certificate, key, &broken);
    assert!(matches!(invalid_ca, TlsError::Unusable(_)), "{invalid_ca}");

    let large = ca.with_file_name("large.pem");
    fs::write(&large, vec![b'x'; (16 << 20) + 1]).unwrap();
    let unreadable = load_error(&large, key, ca);
    assert!(unreadable.to_string().contains("larger than 16 MiB"), "{unreadable}");
}

#[test]
fn errors_never_hold_the_key() {
    let issuer = TestCa::new();
    let files = issuer.issue(&["one.example"]);
    let pem = fs::read_to_string(&files.key).unwrap();
    let line = pem.lines().nth(1).unwrap();
    let bytes = format!("{:?}", line.as_bytes());
    let one_line = files.ca.with_file_name("one-line.pem");
    for ending in ["", "x"] {
        fs::write(&one_line, pem.replace(['\r', '\n'], " ") + ending).unwrap();
        for path in [&one_line, Path::new(&pem)] {
            for error in [load_error(&files.certificate, path, &files.ca), load_error(path, path, path)] {
                let text = format!("{error} {error:?}");
                assert!(!text.contains(line) && !text.contains(bytes.trim_matches(['[', ']'])), "{text}");
            }
        }
    }
}

#[test]
fn unusable_key_error_gives_the_remedy() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("key.pem");
    for (label, remedy) in [
        ("ENCRYPTED PRIVATE KEY", "-out plain-key.pem"),
        ("PRIVATE KEY", "issue the certificate for a P-256"),
        ("CERTIFICATE", "the key and the certificate are not swapped"),
    ] {
        fs::write(&path, format!("-----BEGIN {label}-----\nAAAA\n-----END {label}-----\n")).unwrap();
        let error = read_key(&path).unwrap_err().to_string();
        assert!(error.contains(remedy), "{error}");
    }
}
