//! Certificates, users, and endpoints that are not what they should be.

use std::net::TcpListener;
use std::process::Command;

use base64::prelude::*;
use live_tests::agent::{binary, run, run_with};
use live_tests::wait;
use rcgen::ExtendedKeyUsagePurpose;
use serde_json::json;

use super::members::{Etcd, commits, url};
use super::watcher::{Watcher, command, once};

fn enable_users(etcd: &Etcd) {
    etcd.insist(0, "auth/user/add", &json!({ "name": "root", "password": "se:cret" }));
    etcd.insist(0, "auth/role/add", &json!({ "name": "root" }));
    etcd.insist(0, "auth/user/grant", &json!({ "user": "root", "role": "root" }));
    etcd.insist(0, "auth/enable", &json!({}));
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_member_that_asks_for_a_certificate_is_watched_with_one() {
    let mut etcd = Etcd::new();
    for folder in [".", "other"] {
        let made = ["tls", "init", "n0=127.0.0.1", "--client", "me", "--dir", folder];
        assert!(run(Command::new(binary()).current_dir(etcd.folder.path()).args(made)).status.success());
    }
    let flags = "--client-cert-auth --trusted-ca-file=ca.pem --cert-file=n0.pem --key-file=n0-key.pem";
    etcd.members[0].flags = flags.split(' ').map(String::from).collect();
    etcd.members[0].client = url().replace("http", "https");
    etcd.start(0, 1, "new");
    let good = "--cacert ca.pem --cert me.pem --key me-key.pem";
    once(&etcd, good, 0, "etcd: healthy");
    Watcher::start(&etcd, &format!("--act {good}")).says("acting:");
    once(&etcd, "", 1, "no CA certificate is given");
    once(&etcd, "--cacert ca.pem", 1, "cannot be reached");
    once(&etcd, &good.replace("ca.pem", "other/ca.pem"), 1, "invalid peer certificate");
    once(&etcd, &good.replace("me-key", "n0-key"), 1, "does not go with me.pem");

    // etcd moves to another CA, and the watcher's files follow one by one.
    let mut watcher = Watcher::start(&etcd, good);
    watcher.says("etcd: healthy");
    let folder = etcd.folder.path().to_owned();
    let replace = |file: &str| std::fs::rename(folder.join("other").join(file), folder.join(file)).unwrap();
    replace("me.pem");
    watcher.says("the previous TLS files stay in use");
    etcd.kill(0);
    watcher.says("unreachable");
    ["ca.pem", "n0.pem", "n0-key.pem", "me-key.pem"].into_iter().for_each(replace);
    etcd.start(0, 1, "existing");
    watcher.says("etcd: healthy");
}

#[test]
#[ignore = "slow: runs etcd"]
fn with_users_a_watcher_logs_in_and_again_when_its_token_is_gone() {
    let mut etcd = Etcd::of_three();
    etcd.join();
    enable_users(&etcd);
    once(&etcd, "", 1, "specify a user with the role root");
    once(&etcd, "--user root:wrong", 1, "cannot log in as root");
    once(&etcd, "--user root:se:cret", 0, "would promote n3");
    // A learner refuses logins.
    let flags = format!(
        "--once --user root:se:cret --endpoints {},{}",
        etcd.members[3].client, etcd.members[0].client
    );
    let output = String::from_utf8(run(&mut command(&etcd, &flags)).stdout).unwrap();
    assert!(output.contains("learner") && !output.contains("cannot log in"), "{output}");
    std::fs::write(etcd.folder.path().join("password"), "se:cret\r\n").unwrap();
    let mut watcher = Watcher::start(&etcd, "--act --user root --password-file password");
    watcher.says("n3 promoted");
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
    let password = etcd.folder.path().join("password");
    std::fs::write(&password, "rotated\n").unwrap();
    assert!(run_with(change.stdin(std::fs::File::open(password).unwrap())).status.success());
    (0..4).for_each(|member| etcd.kill(member));
    watcher.says("unreachable:");
    (0..4).for_each(|member| etcd.start(member, 4, "existing"));
    watcher.says("acting:");
}

#[test]
#[ignore = "slow: runs etcd"]
fn another_cluster_is_never_taken_for_the_watched_one() {
    let mut etcd = Etcd::new().found(1);
    let mut other = Etcd::new().found(1);
    once(
        &etcd,
        &format!("--endpoints {},{}", etcd.members[0].client, other.members[0].client),
        1,
        "different clusters",
    );
    once(&etcd, &format!("--endpoints {}", etcd.members[0].peer), 1, "is this a client URL");
    let mut watcher = Watcher::start(&etcd, "--act");
    watcher.says("acting:");
    etcd.kill(0);
    other.kill(0);
    other.members[0].client.clone_from(&etcd.members[0].client);
    other.start(0, 1, "new");
    watcher.says("a different cluster responds at this URL (restart the watcher");
    assert_eq!(other.status(0)["header"]["revision"], "1");
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_watcher_logs_in_again_when_the_log_is_shorter_after_a_restore() {
    let mut etcd = Etcd::new().found(1);
    (0..100).for_each(|_| wait("a write", || commits(&etcd.members[0].client)));
    enable_users(&etcd);
    let mut watcher = Watcher::start(&etcd, "--user root:se:cret");
    watcher.says("etcd: healthy");
    etcd.kill(0);
    watcher.says("unreachable:");
    watcher.process.signal("-STOP");
    // Like a restore, this keeps the ids and users and starts a new log.
    etcd.members[0].flags.push("--data-dir=restored".to_owned());
    let etcd = etcd.found(1);
    enable_users(&etcd);
    watcher.process.signal("-CONT");
    watcher.says("etcd: healthy");
}

/// What `--once` prints for an endpoint that reads each request and closes the connection.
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
fn a_port_without_http_is_explained() {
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
fn a_version_1_certificate_is_named_as_the_problem() {
    let folder = tempfile::tempdir().unwrap();
    let key = rcgen::KeyPair::generate().unwrap();
    let mut der = rcgen::CertificateParams::default().self_signed(&key).unwrap().der().to_vec();
    let version = der.windows(5).position(|field| field == [0xa0, 3, 2, 1, 2]).unwrap();
    der[version + 4] = 0;
    let pem =
        format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", BASE64_STANDARD.encode(der));
    std::fs::write(folder.path().join("old.pem"), pem).unwrap();
    std::fs::write(folder.path().join("key.pem"), key.serialize_pem()).unwrap();
    let flags = ["--cacert=old.pem", "--cert=old.pem", "--key=key.pem"];
    let error = error_with(|command| command.current_dir(folder.path()).args(flags));
    assert!(error.contains("old.pem: only X.509 version 3"), "{error}");
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_server_only_certificate_is_explained() {
    let mut etcd = Etcd::new();
    let write = |name: &str, pem: String| std::fs::write(etcd.folder.path().join(name), pem).unwrap();
    let mut authority = rcgen::CertificateParams::default();
    authority.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    authority.distinguished_name.push(rcgen::DnType::CommonName, "ca");
    let authority =
        rcgen::CertifiedIssuer::self_signed(authority, rcgen::KeyPair::generate().unwrap()).unwrap();
    write("ca.pem", authority.pem());
    for (name, usage) in
        [("n0", ExtendedKeyUsagePurpose::ServerAuth), ("me", ExtendedKeyUsagePurpose::ClientAuth)]
    {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
        params.extended_key_usages = vec![usage];
        write(&format!("{name}.pem"), params.signed_by(&key, &authority).unwrap().pem());
        write(&format!("{name}-key.pem"), key.serialize_pem());
    }
    let flags = "--client-cert-auth --trusted-ca-file=ca.pem --cert-file=n0.pem --key-file=n0-key.pem";
    etcd.members[0].flags = flags.split(' ').map(String::from).collect();
    etcd.members[0].client = url().replace("http", "https");
    etcd.start(0, 1, "new");
    once(&etcd, "--cacert ca.pem --cert me.pem --key me-key.pem", 1, "extended key usage clientAuth");
}
