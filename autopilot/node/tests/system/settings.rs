//! How the settings of builder calls, files and flags merge.

use std::process::ExitCode;

use autopilot_node::Setup;
use autopilot_node::internals::support::{discard, wait_until};
use autopilot_node::process::Args;
use clap::{Args as _, FromArgMatches};
use serde_json::json;

use crate::{counter, http, with_local_ports};

/// The SHA-256 of `abc`.
pub(crate) const HASH: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn later_settings_override_only_what_they_name() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("tokens.toml");
    let write = |threshold: u64, anonymous: &str| {
        let tokens = format!("[[token]]\nname = 'admin'\nhash = '{HASH}'\n{anonymous}");
        std::fs::write(&file, format!("zone = 'file'\n[raft]\nsnapshot_threshold = {threshold}\n{tokens}"))
            .expect("written");
    };
    write(100, "[[token]]\nname = 'anonymous'\noperate = true");
    let builder = with_local_ports(counter(), &directory.path().join("data"))
        .configure(|config| {
            config.zone = "code".to_owned();
            config.datacenter = "east".to_owned();
        })
        .setup(Setup::from_file(&file).expect("valid"))
        .configure(|config| config.raft.trailing_logs = 7)
        .setup(Setup::from_settings(&json!({ "datacenter": "dc1", "bootstrap_expect": 1 })).expect("valid"));
    let node = builder.start().await.expect("the node starts");
    let config = node.config();
    assert_eq!((config.zone.as_str(), config.datacenter.as_str()), ("file", "dc1"));
    assert_eq!(config.data_dir, directory.path().join("data"));
    assert_eq!(http(&node, "GET /v1/snapshot", b"").await.0, 403);

    // A reload reads the file again, and keeps what the program has set.
    write(200, "");
    assert_eq!(http(&node, "PUT /v1/agent/reload", b"").await.0, 200);
    let raft = node.raft().reloadable_config();
    assert_eq!((raft.snapshot_threshold, raft.trailing_logs), (200, 7));
    assert_eq!(http(&node, "PUT /v1/agent/reload", b"").await.0, 403);
    node.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn flags_override_the_builder_and_keep_its_tokens() {
    let directory = tempfile::tempdir().expect("a directory");
    let tokens =
        json!({ "zone": "code", "datacenter": "east", "token": [{ "name": "admin", "hash": HASH }] });
    let (started, node) = tokio::sync::oneshot::channel();
    let builder =
        with_local_ports(counter(), directory.path()).setup(Setup::from_settings(&tokens).expect("valid"));
    let builder = builder.endpoints(|node| {
        let _ = started.send(node);
        Vec::new()
    });
    let flags = ["counter", "--zone", "flag", "--bootstrap-expect", "1", "--log-level", "error"];
    let matches = Args::augment_args(clap::Command::new("counter")).get_matches_from(flags);
    let args = Args::from_arg_matches(&matches).expect("valid");
    let process = std::thread::spawn(move || builder.run(&args));

    let node = node.await.expect("the node starts");
    assert_eq!((node.config().zone.as_str(), node.config().datacenter.as_str()), ("flag", "east"));
    assert_eq!(node.config().data_dir, directory.path());
    assert_eq!(http(&node, "GET /v1/snapshot", b"").await.0, 403);
    node.stop().await;
    assert_eq!(process.join().expect("the process thread exits"), ExitCode::SUCCESS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn join_function_finds_another_server() {
    let directory = tempfile::tempdir().expect("a directory");
    let builder = |name| with_local_ports(counter(), &directory.path().join(name));
    let first = builder("first").start().await.expect("the node starts");
    let gossip = first.addresses().gossip;
    let second = builder("second").join_with(move || async move { Ok(vec![gossip.to_string()]) });
    let second = second.start().await.expect("the node starts");
    wait_until("they meet", async || first.members().member(second.id().as_str()).is_some()).await;
    discard(&[&first, &second]).await;
}
