//! Invalid security settings prevent a server from starting.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use live_tests::Agent;
use live_tests::agent::{binary, run};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

use super::Credentials;

/// Starts a server that must fail with these flags, and returns the last line of its error.
fn startup_error(credentials: &Credentials, flags: &[String]) -> String {
    let mut agent = Agent::new(&credentials.path(""), "n1");
    agent.flags = flags.to_vec();
    let output = run(&mut agent.command());
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{flags:?}: {text}");
    text.trim().lines().last().unwrap_or_default().to_owned()
}

fn assert_contains(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "{text:?} lacks {word:?}");
    }
}

#[test]
fn mismatched_certificates_fail_startup_with_a_remedy() {
    let credentials = Credentials::new(&["n1", "n2"]);
    let valid = credentials.tls_flags("n1");
    // Replaces the file of one flag: 0 is the CA, 1 the certificate and 2 the key.
    let with = |position: usize, file: &str| {
        let mut flags = valid.clone();
        flags[2 * position + 1] = credentials.file(file);
        startup_error(&credentials, &flags)
    };
    assert_contains(&with(1, "n2.pem"), &["tls.cert", "n2.pem", "was issued for n2", "has the id n1"]);
    assert_contains(&with(2, "n2-key.pem"), &["tls.key", "n2-key.pem", "n1.pem"]);
    assert_contains(&with(2, "n1.pem"), &["tls.key", "n1.pem", "no private key"]);
    assert_contains(&with(1, "missing.pem"), &["tls.cert", "missing.pem"]);
    assert_contains(&startup_error(&credentials, &valid[..4]), &["tls.key", "is missing"]);
    let other = Credentials::new(&["n1"]);
    std::fs::copy(other.path("ca.pem"), credentials.path("other.pem")).expect("failed to copy the file");
    assert_contains(&with(0, "other.pem"), &["tls.cert", "n1.pem", "not signed by a CA in", "other.pem"]);
    set_permissions(credentials.path("n1-key.pem"), Permissions::from_mode(0o644))
        .expect("failed to set permissions");
    assert_contains(
        &startup_error(&credentials, &valid),
        &["tls.key", "accessible to other users", "chmod 600"],
    );
    let identity = std::fs::read_to_string(credentials.path("n1/identity")).expect("a data directory");
    assert!(!identity.contains("n1"), "a failed start must not claim the data directory: {identity}");
}

#[test]
fn expired_certificate_fails_startup() {
    let credentials = Credentials::new(&["n1"]);
    let ca_key = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&ca_key).expect("failed to sign");
    let issuer = Issuer::new(params, ca_key);
    let mut params = CertificateParams::new(vec!["n1".to_owned()]).expect("names");
    params.not_before = date_time_ymd(2001, 1, 1);
    params.not_after = date_time_ymd(2002, 1, 1);
    let key =
        KeyPair::from_pem(&std::fs::read_to_string(credentials.path("n1-key.pem")).expect("valid UTF-8"))
            .expect("a key");
    let expired = params.signed_by(&key, &issuer).expect("failed to sign");
    std::fs::write(credentials.path("ca.pem"), ca.pem()).expect("failed to write the file");
    std::fs::write(credentials.path("n1.pem"), expired.pem()).expect("failed to write the file");
    let text = startup_error(&credentials, &credentials.tls_flags("n1"));
    assert_contains(&text, &["tls.cert", "n1.pem", "expired on 2002-01-01", "autopilot tls init"]);
}

#[test]
fn invalid_settings_fail_startup_with_a_remedy() {
    let credentials = Credentials::new(&["n1"]);
    let file = credentials.path("wrong.toml");
    let with = |text: &str| {
        std::fs::write(&file, text).expect("failed to write the file");
        startup_error(&credentials, &["--config".to_owned(), credentials.file("wrong.toml")])
    };
    let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    assert_contains(
        &with("[[token]]\nname = \"a\"\nhash = \"abc\""),
        &["token.hash", "\"a\"", "autopilot token new"],
    );
    assert_contains(&with("[[token]]\nname = \"a\""), &["token.hash", "is missing for \"a\""]);
    for (previous, problem) in [("abc", "not a SHA-256"), (hash, "equals the hash of \"a\"")] {
        let entry = format!("[[token]]\nname = \"a\"\nhash = \"{hash}\"\nprevious_hash = \"{previous}\"");
        assert_contains(&with(&entry), &["token.previous_hash", problem]);
    }
    assert_contains(
        &with(&format!("[[token]]\nname = \"a\"\nhash = \"{hash}\"\nwrites = true")),
        &["wrong.toml:4", "writes"],
    );
    assert_contains(
        &with(&format!("[[token]]\nname = \"a\"\nhash = \"{hash}\"\noperate = \"x\"")),
        &["wrong.toml:4", "operate"],
    );
    assert_contains(&with("[[token]]\nhash = \"a\""), &["token.name"]);
    assert_contains(&with("[tls]\ncertificate = \"a\""), &["wrong.toml:2", "certificate"]);
    assert_contains(&with("[limits]\nconnections = -1"), &["wrong.toml:2", "connections"]);
    assert_contains(&with("[tls]\noptional = true"), &["tls.cert", "is missing"]);
}

#[test]
fn generated_files_are_never_overwritten() {
    let credentials = Credentials::new(&["n1"]);
    let before = std::fs::read(credentials.path("n1-key.pem")).expect("a generated file");
    for arguments in [&["tls", "init", "n2", "n1"][..], &["token", "new", "ops"], &["tls", "init", "a/b"]] {
        let output = run(Command::new(binary()).current_dir(credentials.path("")).args(arguments));
        assert!(!output.status.success(), "{arguments:?}");
    }
    assert!(!credentials.path("n2.pem").exists(), "a failed command must write nothing");
    assert_eq!(std::fs::read(credentials.path("n1-key.pem")).expect("a generated file"), before);
    for file in ["ca.pem", "ca-key.pem", "n1.pem", "n1-key.pem", "ops.token"] {
        let mode = std::fs::metadata(credentials.path(file)).expect("a generated file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
}
