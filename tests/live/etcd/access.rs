//! Certificates, users, and endpoints that are not what they should be.

use std::process::Command;

use live_tests::agent::{binary, run};
use serde_json::json;

use super::members::{Etcd, url};
use super::watcher::{Watcher, once};

#[test]
fn a_member_that_asks_for_a_certificate_is_watched_with_one() {
    let Some(mut etcd) = Etcd::new() else { return };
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
    once(&etcd, "", 1, "needs the certificate of an authority");
    once(&etcd, "--cacert ca.pem", 1, "cannot be reached");
    once(&etcd, &good.replace("ca.pem", "other/ca.pem"), 1, "invalid peer certificate");
    once(&etcd, &good.replace("me-key", "n0-key"), 1, "does not go with me.pem");
}

#[test]
fn with_users_a_watcher_logs_in_and_again_when_its_token_is_gone() {
    let Some(mut etcd) = Etcd::of_three() else { return };
    etcd.join();
    etcd.insist(0, "auth/user/add", &json!({ "name": "root", "password": "se:cret" }));
    etcd.insist(0, "auth/role/add", &json!({ "name": "root" }));
    etcd.insist(0, "auth/user/grant", &json!({ "user": "root", "role": "root" }));
    etcd.insist(0, "auth/enable", &json!({}));
    once(&etcd, "", 1, "give a user with the role root");
    once(&etcd, "--user root:wrong", 1, "cannot log in as root");
    once(&etcd, "--user root:se:cret", 0, "would promote n3");
    std::fs::write(etcd.folder.path().join("password"), "se:cret\r\n").unwrap();
    let mut watcher = Watcher::start(&etcd, "--act --user root --password-file password");
    watcher.says("n3 promoted");
    (0..4).for_each(|member| etcd.kill(member));
    watcher.says("unreachable:");
    (0..4).for_each(|member| etcd.start(member, 4, "existing"));
    watcher.says("acting:");
}

#[test]
fn another_cluster_is_never_taken_for_the_watched_one() {
    let Some(mut etcd) = Etcd::new().map(|etcd| etcd.found(1)) else { return };
    let mut other = Etcd::new().unwrap().found(1);
    once(
        &etcd,
        &format!("--endpoints {},{}", etcd.members[0].client, other.members[0].client),
        1,
        "different clusters",
    );
    once(&etcd, &format!("--endpoints {}", etcd.members[0].peer), 1, "is it a client URL");
    let mut watcher = Watcher::start(&etcd, "--act");
    watcher.says("acting:");
    etcd.kill(0);
    other.kill(0);
    other.members[0].client.clone_from(&etcd.members[0].client);
    other.start(0, 1, "new");
    watcher.says("another cluster answers there");
    assert_eq!(other.status(0)["header"]["revision"], "1");
}
