//! The warning about a voter count that slows down writes.

use axum::http::StatusCode;

use super::fixtures::{Response, note_text, start, wait_for};
use crate::Agent;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn eighth_voter_is_reported_but_not_demoted() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents: Vec<Agent> = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let first: Vec<&Agent> = agents.first().into_iter().collect();
        let agent = start(dir.path(), name, 8, &first).await;
        agents.push(agent);
    }
    let has_note = |response: &Response| {
        response.status == StatusCode::OK && note_text(&response.json(), "many-voters").is_some()
    };
    let health = wait_for(&agents[0], "/v1/operator/autopilot/health", has_note).await.json();
    let text = note_text(&health, "many-voters").expect("the note");
    assert!(text.starts_with("the cluster has 8 voters"), "{text}");
    let state = wait_for(&agents[0], "/v1/operator/autopilot/state", has_note).await;
    assert_eq!(state.json()["Voters"].as_array().map(Vec::len), Some(8));
    for agent in agents {
        agent.stop().await;
    }
}
