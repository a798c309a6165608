//! More servers vote than is good for writes.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_eighth_voter_is_told_of_and_keeps_its_vote() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents: Vec<Agent> = Vec::new();
    for name in ["a", "b", "c", "d", "e", "f", "g", "h"] {
        let first: Vec<&Agent> = agents.first().into_iter().collect();
        let agent = start(dir.path(), name, 8, &first).await;
        agents.push(agent);
    }
    let notes = |answer: &Answer| answer.json()["Notes"][0]["Code"] == "many-voters";
    let health = until(&agents[0], "/v1/operator/autopilot/health", |answer| {
        answer.status == StatusCode::OK && notes(answer)
    });
    let text = health.await.json()["Notes"][0]["Text"].as_str().expect("text").to_owned();
    assert!(text.starts_with("the cluster has 8 voters"), "{text}");
    let state = get(&agents[0], "/v1/operator/autopilot/state").await;
    assert!(notes(&state), "{}", state.text());
    assert_eq!(state.json()["Voters"].as_array().map(Vec::len), Some(8));
    for agent in agents {
        agent.stop().await;
    }
}
