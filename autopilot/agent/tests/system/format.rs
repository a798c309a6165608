//! The stored format rises only for data that an older release would lose.

use std::process::Command;

use live_tests::process::printed;

use super::fixtures::{Cluster, call, call_ok, wait_for_healthy};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_shows_the_oldest_release_that_reads_the_data() {
    let cluster = Cluster::start(1).await;
    let key = "k".repeat(1500);
    let get = format!(r#"[{{"KV": {{"Verb": "get", "Key": "{key}"}}}}]"#);
    for (method, path, body, status, oldest) in [
        ("PUT", "/v1/txn", get.as_str(), 409, "0.1.0-beta"),
        ("DELETE", &format!("/v1/kv/{key}"), "", 200, "0.1.0-beta"),
        ("PUT", "/v1/session/create", r#"{"Checks": []}"#, 200, "0.1.0"),
        ("PUT", "/v1/session/create", "{}", 200, "0.1.1"),
    ] {
        assert_eq!(call(&cluster[0], method, path, body.to_owned()).await.status, status);
        assert_eq!(wait_for_healthy(&cluster[0], 1).await.json()["OldestRelease"], oldest);
    }
    // The marker, which stops older releases.
    let backup = cluster.path("backup.snap");
    std::fs::write(&backup, call_ok(&cluster[0], "GET", "/v1/snapshot").await.body).unwrap();
    let inspected =
        Command::new(env!("CARGO_BIN_EXE_autopilot")).args(["snapshot", "inspect"]).arg(backup).output();
    let records = printed(&inspected.unwrap());
    assert!(records.lines().any(|line| line.split_whitespace().take(2).eq(["Format", "1"])), "{records}");
}
