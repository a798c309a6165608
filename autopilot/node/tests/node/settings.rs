//! How the settings of builder calls and files merge.

use autopilot_node::Setup;
use serde_json::json;

use crate::{counter, http, placed};

/// The SHA-256 of `abc`.
const HASH: &str = "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";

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
    let builder = placed(counter(), &directory.path().join("data"))
        .configure(|config| (config.zone, config.datacenter) = ("code".to_owned(), "east".to_owned()))
        .setup(Setup::from_file(&file).expect("valid"))
        .configure(|config| config.raft.trailing_logs = 7)
        .setup(Setup::from_settings(&json!({ "datacenter": "dc1", "bootstrap_expect": 1 })).expect("valid"));
    let node = builder.start().await.expect("it starts");
    let (config, address) = (node.config(), node.addresses().http);
    assert_eq!((config.zone.as_str(), config.datacenter.as_str()), ("file", "dc1"));
    assert_eq!(config.data_dir, directory.path().join("data"));
    assert_eq!(http(address, "GET /v1/snapshot", b"").await.0, 403);

    // A reload reads the file again, and keeps what the program has set.
    write(200, "");
    assert_eq!(http(address, "PUT /v1/agent/reload", b"").await.0, 200);
    let raft = node.raft().reloadable_config();
    assert_eq!((raft.snapshot_threshold, raft.trailing_logs), (200, 7));
    assert_eq!(http(address, "PUT /v1/agent/reload", b"").await.0, 403);
    node.stop().await;
}
