//! The warning about a voter count that slows down writes.

use super::fixtures::{Cluster, HEALTH, STATE, list, note_text, wait_for_json};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eighth_voter_is_reported_but_not_demoted() {
    // Without cleanup, a server that gossip takes for dead on a busy machine stays a voter.
    let cluster = Cluster::start_with(8, |config| config.autopilot.cleanup_dead_servers = false).await;
    wait_for_json(&cluster[0], HEALTH, |body| note_text(body, "many-voters").is_some()).await;
    let state = wait_for_json(&cluster[0], STATE, |body| note_text(body, "many-voters").is_some()).await;
    assert_eq!(list(&state["Voters"]).len(), 8);
}
