//! The watcher with client certificates, user authentication and misconfigured endpoints.

use std::net::TcpListener;
use std::process::Command;

use base64::prelude::*;
use live_tests::agent::{binary, run, run_with_stdin};
use live_tests::wait_for;
use rcgen::ExtendedKeyUsagePurpose;
use serde_json::json;

use super::members::{Etcd, try_write, url};
use super::watcher::{Watcher, command, run_once};

fn enable_users(etcd: &Etcd) {
    etcd.call_until_ok(0, "auth/user/add", &json!({ "name": "root", "password": "se:cret" }));
    etcd.call_until_ok(0, "auth/role/add", &json!({ "name": "root" }));
    etcd.call_until_ok(0, "auth/user/grant", &json!({ "user": "root", "role": "root" }));
    etcd.call_until_ok(0, "auth/enable", &json!({}));
}

#[test]
#[ignore = "needs etcd"]
fn watcher_uses_and_reloads_client_certificates() {
    let mut etcd = Etcd::new();
    for dir in [".", "other"] {
        let arguments = ["tls", "init", "n0=127.0.0.1", "--client", "me", "--dir", dir];
        assert!(run(Command::new(binary()).current_dir(etcd.dir.path()).args(arguments)).status.success());
    }
    let flags = "--client-cert-auth --trusted-ca-file=ca.pem --cert-file=n0.pem --key-file=n0-key.pem";
    etcd.members[0].flags = flags.split(' ').map(String::from).collect();
    etcd.members[0].client = url().replace("http", "https");
    etcd.start(0, 1, "new");
    let valid_flags = "--cacert ca.pem --cert me.pem --key me-key.pem";
    run_once(&etcd, valid_flags, 0, "etcd: healthy");
    Watcher::start(&etcd, &format!("--act {valid_flags}")).wait_for_output("acting:");
    run_once(&etcd, "", 1, "no CA certificate is given");
    run_once(&etcd, "--cacert ca.pem", 1, "cannot be reached");
    run_once(&etcd, &valid_flags.replace("ca.pem", "other/ca.pem"), 1, "invalid peer certificate");
    run_once(&etcd, &valid_flags.replace("me-key", "n0-key"), 1, "does not go with me.pem");

    // etcd moves to another CA, and the watcher's files follow one by one.
    let mut watcher = Watcher::start(&etcd, valid_flags);
    watcher.wait_for_output("etcd: healthy");
    let dir = etcd.dir.path().to_owned();
    let replace = |file: &str| std::fs::rename(dir.join("other").join(file), dir.join(file)).unwrap();
    replace("me.pem");
    watcher.wait_for_output("the previous TLS files stay in use");
    etcd.kill(0);
    watcher.wait_for_output("unreachable");
    ["ca.pem", "n0.pem", "n0-key.pem", "me-key.pem"].into_iter().for_each(replace);
    etcd.start(0, 1, "existing");
    watcher.wait_for_output("etcd: healthy");
}

#[test]
#[ignore = "needs etcd"]
fn watcher_logs_in_again_after_token_loss() {
    let mut etcd = Etcd::with_three_voters();
    etcd.join_learner();
    enable_users(&etcd);
    run_once(&etcd, "", 1, "specify a user with the role root");
    run_once(&etcd, "--user root:wrong", 1, "cannot log in as root");
    run_once(&etcd, "--user root:se:cret", 0, "would promote n3");
    // A learner refuses logins.
    let flags = format!(
        "--once --user root:se:cret --endpoints {},{}",
        etcd.members[3].client, etcd.members[0].client
    );
    let output = String::from_utf8(run(&mut command(&etcd, &flags)).stdout).unwrap();
    assert!(output.contains("learner") && !output.contains("cannot log in"), "{output}");
    std::fs::write(etcd.dir.path().join("password"), "se:cret\r\n").unwrap();
    let mut watcher = Watcher::start(&etcd, "--act --user root --password-file password");
    watcher.wait_for_output("n3 promoted");
    let mut change = Command::new("etcdctl");
    change.env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
    change.args([
        "--endpoints",
        &etcd.members[0].client,
        "--user=root:se:cret",
        "user",
        "passwd",
        "root",
        "--interactive=false",
    ]);
    let password = etcd.dir.path().join("password");
    std::fs::write(&password, "rotated\n").unwrap();
    assert!(run_with_stdin(change.stdin(std::fs::File::open(password).unwrap())).status.success());
    (0..4).for_each(|member| etcd.kill(member));
    watcher.wait_for_output("unreachable:");
    (0..4).for_each(|member| etcd.start(member, 4, "existing"));
    watcher.wait_for_output("acting:");
}

#[test]
#[ignore = "needs etcd"]
fn watcher_refuses_a_different_cluster() {
    let mut etcd = Etcd::new().bootstrap(1);
    let mut other = Etcd::new().bootstrap(1);
    run_once(
        &etcd,
        &format!("--endpoints {},{}", etcd.members[0].client, other.members[0].client),
        1,
        "different clusters",
    );
    run_once(&etcd, &format!("--endpoints {}", etcd.members[0].peer), 1, "is this a client URL");
    let mut watcher = Watcher::start(&etcd, "--act");
    watcher.wait_for_output("acting:");
    etcd.kill(0);
    other.kill(0);
    other.members[0].client.clone_from(&etcd.members[0].client);
    other.start(0, 1, "new");
    watcher.wait_for_output("a different cluster responds at this URL (restart the watcher");
    assert_eq!(other.status(0)["header"]["revision"], "1");
}

#[test]
#[ignore = "needs etcd"]
fn watcher_logs_in_again_after_restore() {
    let mut etcd = Etcd::new().bootstrap(1);
    (0..100).for_each(|_| wait_for("a write", || try_write(&etcd.members[0].client)));
    enable_users(&etcd);
    let mut watcher = Watcher::start(&etcd, "--user root:se:cret");
    watcher.wait_for_output("etcd: healthy");
    etcd.kill(0);
    watcher.wait_for_output("unreachable:");
    watcher.process.signal("STOP");
    // Like a restore, this keeps the ids and users and starts a new log.
    etcd.members[0].flags.push("--data-dir=restored".to_owned());
    let etcd = etcd.bootstrap(1);
    enable_users(&etcd);
    watcher.process.signal("CONT");
    watcher.wait_for_output("etcd: healthy");
}

/// Returns the error of `--once` against an endpoint that closes each connection after reading the request.
fn error_with(configure: impl FnOnce(&mut Command) -> &mut Command) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || listener.incoming().flatten().for_each(|it| drop(it.peek(&mut [0]))));
    let mut command = Command::new(binary());
    let output =
        run(configure(command.env_clear().args(["watch", "etcd", "--once", "--endpoints", &endpoint])));
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn non_http_port_is_explained() {
    let error = error_with(|command| command);
    assert!(error.contains("--listen-client-http-urls"), "{error}");
}

#[test]
fn empty_variables_count_as_unset() {
    for name in ["USER", "PASSWORD", "CACERT", "CERT", "KEY"] {
        let error = error_with(|command| command.env(format!("ETCDCTL_{name}"), ""));
        assert!(error.contains("cannot be reached"), "{name}: {error}");
    }
}

#[test]
fn x509_v1_certificate_is_explained() {
    let dir = tempfile::tempdir().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut der = rcgen::CertificateParams::default().self_signed(&key).unwrap().der().to_vec();
    let version = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).unwrap();
    der[version + 4] = 0;
    let pem =
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der));
    std::fs::write(dir.path().join("old.pem"), pem).unwrap();
    std::fs::write(dir.path().join("key.pem"), key.serialize_pem()).unwrap();
    let flags = ["--cacert=old.pem", "--cert=old.pem", "--key=key.pem"];
    let error = error_with(|command| command.current_dir(dir.path()).args(flags));
    assert!(error.contains("old.pem: only X.509 version 3"), "{error}");
}

#[test]
#[ignore = "needs etcd"]
fn server_only_certificate_is_explained() {
    let mut etcd = Etcd::new();
    let write = |name: &str, pem: String| std::fs::write(etcd.dir.path().join(name), pem).unwrap();
    let mut ca = rcgen::CertificateParams::default();
    ca.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    ca.distinguished_name.push(rcgen::DnType::CommonName, "ca");
    let ca = rcgen::CertifiedIssuer::self_signed(ca, rcgen::KeyPair::generate().unwrap()).unwrap();
    write("ca.pem", ca.pem());
    for (name, usage) in
        [("n0", ExtendedKeyUsagePurpose::ServerAuth), ("me", ExtendedKeyUsagePurpose::ClientAuth)]
    {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.extended_key_usages = vec![usage];
        write(&format!("{name}.pem"), params.signed_by(&key, &ca).unwrap().pem());
        write(&format!("{name}-key.pem"), key.serialize_pem());
    }
    let flags = "--client-cert-auth --trusted-ca-file=ca.pem --cert-file=n0.pem --key-file=n0-key.pem";
    etcd.members[0].flags = flags.split(' ').map(String::from).collect();
    etcd.members[0].client = url().replace("http", "https");
    etcd.start(0, 1, "new");
    run_once(&etcd, "--cacert ca.pem --cert me.pem --key me-key.pem", 1, "extended key usage clientAuth");
}
