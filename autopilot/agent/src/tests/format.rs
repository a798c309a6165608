//! The stored format rises only for data that an older release would lose.

use super::fixtures::{call, start_single, wait_for_healthy};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_shows_the_oldest_release_that_reads_the_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let (agent, key) = (start_single(dir.path()).await, "k".repeat(1500));
    let (get, delete) =
        (format!(r#"[{{"KV": {{"Verb": "get", "Key": "{key}"}}}}]"#), format!("/v1/kv/{key}"));
    for (method, path, body, status, oldest) in [
        ("PUT", "/v1/txn", get.as_str(), 409, "0.1.0-beta"),
        ("DELETE", &delete, "", 200, "0.1.0-beta"),
        ("PUT", "/v1/session/create", r#"{"Checks": []}"#, 200, "0.1.0"),
        ("PUT", "/v1/session/create", "{}", 200, "0.1.1"),
    ] {
        assert_eq!(call(&agent, method, path, body.to_owned()).await.status, status);
        assert_eq!(wait_for_healthy(&agent, 1).await.json()["OldestRelease"], oldest);
    }
    assert!(agent.node().store().has_format_marker());
    agent.stop().await;
}
