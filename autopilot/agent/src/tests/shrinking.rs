//! Voters that were removed for their silence, and what the others can do without them.

use super::*;

/// Whoever waits for a probation here waits for an hour.
async fn five(dir: &Path) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for name in ["a", "b", "c", "d", "e"] {
        let mut config = config(dir, name, 5, &agents.iter().collect::<Vec<_>>());
        config.autopilot.server_stabilization_time = Duration::from_secs(3_600);
        config.autopilot.removal.voter_after = Some(Duration::from_millis(500));
        agents.push(Agent::start(config).await.expect("start"));
    }
    healthy(&agents[0], 5).await;
    agents
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_of_five_are_a_quorum_once_the_removed_one_is_back() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = five(dir.path()).await;
    let leader = leader_of(&agents).await;
    agents.swap(0, leader);
    let health = "/v1/operator/autopilot/health";
    let away = agents.pop().expect("five");
    let name = away.id().as_str().trim_start_matches("id-").to_owned();
    away.stop().await;
    until(&agents[0], "/v1/operator/raft/configuration", |answer| voters(answer) == 4).await;
    let told = until(&agents[0], health, |answer| answer.json()["Notes"].is_array()).await.json();
    assert_eq!(told["Notes"][0]["Code"], "fewer-voters");
    let text = format!("the cluster has 4 voters, down from 5; restart {name}, or add a server");
    assert_eq!(told["Notes"][0]["Text"], text.as_str());

    let mut back = config(dir.path(), &name, 5, &[&agents[0]]);
    back.autopilot.server_stabilization_time = Duration::from_secs(3_600);
    let back = Agent::start(back).await.expect("start");
    until(&agents[0], "/v1/operator/raft/configuration", |answer| voters(answer) == 5).await;
    until(&agents[0], health, |answer| answer.json()["Notes"].is_null()).await;
    for _ in 0..2 {
        agents.pop().expect("four").stop().await;
    }
    until(&agents[0], "/v1/kv/k?raw", |answer| answer.status == StatusCode::NOT_FOUND).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    for agent in agents.into_iter().chain([back]) {
        agent.stop().await;
    }
}

/// A reboot takes longer than a dead server is kept, and another one is lost for good meanwhile.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_two_of_three_are_a_quorum_however_long_the_third_was_away() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(three(dir.path()).await);
    let leader = leader_of(&agents).await;
    healthy(&agents[0], 3).await;
    agents.swap(0, leader);
    let away = agents.pop().expect("three");
    let (id, name) = (away.id().to_string(), away.id().as_str().trim_start_matches("id-").to_owned());
    away.stop().await;
    // It has been dead for long enough, and stays all the same.
    until(&agents[0], "/v1/operator/autopilot/state", |answer| {
        let decisions = answer.json()["Decisions"].as_array().cloned().unwrap_or_default();
        decisions.iter().any(|d| d["Server"] == id.as_str() && d["Reason"]["Code"] == "floor")
    })
    .await;
    agents.pop().expect("two").stop().await;
    let back = start(dir.path(), &name, 3, &[&agents[0]]).await;
    until(&back, "/v1/kv/k?raw", |answer| answer.status == StatusCode::NOT_FOUND).await;
    assert_eq!(call(&back, "PUT", "/v1/kv/k", "v").await.text(), "true");
    for agent in agents.into_iter().chain([back]) {
        agent.stop().await;
    }
}
