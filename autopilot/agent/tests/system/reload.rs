//! Reloading the configuration of a running server.

use std::time::Duration;

use super::fixtures::{Cluster, quick_elections};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn reload_applies_only_reloadable_settings() {
    let cluster = Cluster::start_with(1, |config| {
        quick_elections(config);
        config.raft.lease_reads = true;
    })
    .await;
    let agent = &cluster[0];
    let initial = agent.node().config();
    let mut updated = initial.clone();
    updated.raft.trailing_logs = 77;
    updated.raft.election_timeout *= 2;
    "elsewhere".clone_into(&mut updated.zone);
    agent.reload(&updated).await.expect("reload");
    let reloaded = agent.raft().reloadable_config();
    assert_eq!(reloaded.trailing_logs, 77);
    assert_eq!(
        reloaded.election_timeout, initial.raft.election_timeout,
        "leases depend on the election timeout"
    );
    updated.raft.trailing_logs = 78;
    updated.raft.heartbeat_interval = Duration::from_secs(3_600);
    agent.reload(&updated).await.expect_err("the heartbeat interval exceeds the election timeout");
    assert_eq!(agent.raft().reloadable_config(), reloaded, "a failed reload changes nothing");
    updated.raft.heartbeat_interval = initial.raft.election_timeout / 2;
    agent.reload(&updated).await.expect("the heartbeat interval fits the new election timeout");
    assert_eq!(agent.raft().reloadable_config().heartbeat_interval, initial.raft.heartbeat_interval);
}
