//! Removal of unresponsive voters, and the quorum of the remaining servers.

use std::time::Duration;

use super::fixtures::{
    Cluster, HEALTH, note_text, quick_elections, read, wait_for_decision, wait_for_json, wait_for_voters,
    write,
};

/// A voter that was removed as dead is promoted at once when it returns, so the cluster survives two more failures.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn returning_voter_restores_quorum_of_five() {
    let mut cluster = Cluster::start_with(5, |config| {
        // A promotion during the test shows that the server did not have to wait for this.
        config.autopilot.server_stabilization_time = Duration::from_secs(3_600);
        config.autopilot.removal.voter_after = Some(Duration::from_millis(500));
    })
    .await;
    let name = cluster.crash(4).await.node_name;
    wait_for_voters(&cluster[0], 4).await;
    let report = wait_for_json(&cluster[0], HEALTH, |body| note_text(body, "fewer-voters").is_some()).await;
    let text = format!("the cluster has 4 voters, down from 5; restart {name}, or add a server");
    assert_eq!(note_text(&report, "fewer-voters"), Some(text.as_str()));
    write(&cluster[0], "while away").await;

    cluster.add(&name).await;
    wait_for_voters(&cluster[0], 5).await;
    wait_for_json(&cluster[0], HEALTH, |body| note_text(body, "fewer-voters").is_none()).await;
    cluster.crash(1).await;
    cluster.crash(1).await;
    assert_eq!(read(&cluster[2]).await, "while away");
    write(&cluster[0], "v").await;
}

/// A reboot outlasts the dead server timeout, and meanwhile another server is lost permanently.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_of_three_form_quorum_after_long_outage() {
    let mut cluster = Cluster::start_with(3, quick_elections).await;
    let name = cluster.crash(2).await.node_name;
    // The server has been dead long enough for removal, but the floor keeps it.
    wait_for_decision(&cluster[0], &name, "floor").await;
    cluster.crash(1).await;
    cluster.add(&name).await;
    write(&cluster[1], "v").await;
}
