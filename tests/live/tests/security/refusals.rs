//! Settings that would lock the wrong people out, or nobody.

use std::fs::{Permissions, set_permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use live_tests::Agent;
use live_tests::agent::{binary, run};
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair, date_time_ymd};

use super::Keys;

/// What a server says last that does not start with these flags.
fn refused(keys: &Keys, flags: &[String]) -> String {
    let mut agent = Agent::new(&keys.path(""), "n1");
    agent.flags = flags.to_vec();
    let output = run(&mut agent.command());
    let text = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{flags:?}: {text}");
    text.trim().lines().last().unwrap_or_default().to_owned()
}

fn check(text: &str, words: &[&str]) {
    for word in words {
        assert!(text.contains(word), "{text:?} does not say {word:?}");
    }
}

#[test]
fn certificates_that_do_not_fit_stop_a_start_and_say_what_to_do() {
    let keys = Keys::new(&["n1", "n2"]);
    let good = keys.tls("n1");
    let with = |at: usize, file: &str| {
        let mut flags = good.clone();
        flags[2 * at + 1] = keys.file(file);
        refused(&keys, &flags)
    };
    check(&with(1, "n2.pem"), &["tls.cert", "n2.pem", "was issued for n2", "has the id n1"]);
    check(&with(2, "n2-key.pem"), &["tls.key", "n2-key.pem", "n1.pem"]);
    check(&with(2, "n1.pem"), &["tls.key", "n1.pem", "no private key"]);
    check(&with(1, "missing.pem"), &["tls.cert", "missing.pem"]);
    check(&refused(&keys, &good[..4]), &["tls.key", "is missing"]);
    let other = Keys::new(&["n1"]);
    std::fs::copy(other.path("ca.pem"), keys.path("other.pem")).expect("copied");
    check(&with(0, "other.pem"), &["tls.cert", "n1.pem", "not signed by a CA in", "other.pem"]);
    set_permissions(keys.path("n1-key.pem"), Permissions::from_mode(0o644)).expect("changed");
    check(&refused(&keys, &good), &["tls.key", "accessible to other users", "chmod 600"]);
    let identity = std::fs::read_to_string(keys.path("n1/identity")).expect("a data directory");
    assert!(!identity.contains("n1"), "the folder belongs to nobody yet: {identity}");
}

#[test]
fn a_certificate_that_has_ended_stops_a_start() {
    let keys = Keys::new(&["n1"]);
    let authority = KeyPair::generate().expect("a key");
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let own = params.self_signed(&authority).expect("signed");
    let issuer = Issuer::new(params, authority);
    let mut params = CertificateParams::new(vec!["n1".to_owned()]).expect("names");
    (params.not_before, params.not_after) = (date_time_ymd(2001, 1, 1), date_time_ymd(2002, 1, 1));
    let key =
        KeyPair::from_pem(&std::fs::read_to_string(keys.path("n1-key.pem")).expect("text")).expect("a key");
    let ended = params.signed_by(&key, &issuer).expect("signed");
    std::fs::write(keys.path("ca.pem"), own.pem()).expect("written");
    std::fs::write(keys.path("n1.pem"), ended.pem()).expect("written");
    let text = refused(&keys, &keys.tls("n1"));
    check(&text, &["tls.cert", "n1.pem", "expired on 2002-01-01", "autopilot tls init"]);
}

#[test]
fn entries_that_make_no_sense_stop_a_start_and_say_what_to_do() {
    let keys = Keys::new(&["n1"]);
    let file = keys.path("wrong.toml");
    let with = |text: &str| {
        std::fs::write(&file, text).expect("written");
        refused(&keys, &["--config".to_owned(), keys.file("wrong.toml")])
    };
    let hash = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    check(&with("[[token]]\nname = \"a\"\nhash = \"abc\""), &["token.hash", "\"a\"", "autopilot token new"]);
    check(&with("[[token]]\nname = \"a\""), &["token.hash", "is missing for \"a\""]);
    check(
        &with(&format!("[[token]]\nname = \"a\"\nhash = \"{hash}\"\nwrites = true")),
        &["wrong.toml:4", "writes"],
    );
    check(
        &with(&format!("[[token]]\nname = \"a\"\nhash = \"{hash}\"\noperate = \"x\"")),
        &["wrong.toml:4", "operate"],
    );
    check(&with("[[token]]\nhash = \"a\""), &["token.name"]);
    check(&with("[tls]\ncertificate = \"a\""), &["wrong.toml:2", "certificate"]);
    check(&with("[limits]\nconnections = -1"), &["wrong.toml:2", "connections"]);
    check(&with("[tls]\noptional = true"), &["tls.cert", "is missing"]);
}

#[test]
fn nothing_that_was_made_is_overwritten() {
    let keys = Keys::new(&["n1"]);
    let before = std::fs::read(keys.path("n1-key.pem")).expect("it is there");
    for arguments in [&["tls", "init", "n2", "n1"][..], &["token", "new", "ops"], &["tls", "init", "a/b"]] {
        let output = run(Command::new(binary()).current_dir(keys.path("")).args(arguments));
        assert!(!output.status.success(), "{arguments:?}");
    }
    assert!(!keys.path("n2.pem").exists(), "all or nothing");
    assert_eq!(std::fs::read(keys.path("n1-key.pem")).expect("it is there"), before);
    for file in ["ca.pem", "ca-key.pem", "n1.pem", "n1-key.pem", "ops.token"] {
        let mode = std::fs::metadata(keys.path(file)).expect("it is there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600, "{file}");
    }
}
