//! Whole servers that leave: never at the price of the quorum, and gone once that is said.

use std::path::Path;
use std::time::Duration;

use axum::http::StatusCode;

use crate::Agent;
use crate::tests::{Answer, call, config, form, get, healthy, leader_of, start, three, until};

/// Three servers of which none goes by itself.
async fn three_that_stay(dir: &Path) -> Vec<Agent> {
    let mut agents: Vec<Agent> = Vec::new();
    for name in ["a", "b", "c"] {
        let mut config = config(dir, name, 3, &agents.iter().collect::<Vec<_>>());
        config.autopilot.cleanup_dead_servers = false;
        agents.push(Agent::start(config).await.expect("start"));
    }
    healthy(&agents[0], 3).await;
    agents
}

async fn leave(agent: &Agent) -> Answer {
    call(agent, "PUT", "/v1/agent/leave", "").await
}

/// Who is in the configuration, as this server has it.
fn members(agent: &Agent) -> Vec<String> {
    let configuration = agent.raft().configuration().configuration;
    configuration.servers().iter().map(|server| server.id.to_string()).collect()
}

/// What gossip says of a server here.
async fn status(agent: &Agent, name: &str) -> serde_json::Value {
    let members = get(agent, "/v1/agent/members").await.json();
    let list = members.as_array().expect("a list").iter();
    list.clone().find(|member| member["Name"] == name).expect("it is known")["Status"].clone()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_that_was_told_that_it_may_stop_is_not_given_leadership() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = three(dir.path()).await;
    let leader = leader_of(&agents).await;
    healthy(&agents[0], 3).await;
    let told = &agents[(leader + 1) % 3];
    let may_stop = format!("/v1/operator/autopilot/safe-to-stop?server={}", told.id());
    let answer = call(&agents[0], "PUT", &may_stop, "").await;
    assert_eq!(answer.status, StatusCode::OK, "{}", answer.text());
    let path = format!("/v1/operator/raft/transfer-leader?id={}", told.id());
    let refused = call(&agents[0], "POST", &path, "").await;
    assert_eq!(refused.status, StatusCode::CONFLICT, "{}", refused.text());
    assert!(refused.text().contains("approved to stop"), "{}", refused.text());
    assert_eq!(leader_of(&agents).await, leader);
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn a_server_that_the_others_need_is_told_why_and_stays() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = three_that_stay(dir.path()).await;
    agents.swap_remove(2).stop().await;
    for agent in &agents {
        let refused = leave(agent).await;
        assert_eq!(refused.status, StatusCode::CONFLICT, "{}", refused.text());
        let answer = refused.json();
        assert_eq!((&answer["Server"], &answer["Safe"]), (&agent.id().as_str().into(), &false.into()));
        assert_eq!(answer["Reasons"][0]["Code"], "quorum-after");
        assert!(
            answer["Reasons"][1]["Text"].as_str().is_some_and(|text| text.starts_with("c: ")),
            "{answer}"
        );
        assert_eq!(status(agent, &agent.id().as_str()[3..]).await, 1, "it does not leave any more");
    }
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true", "the two go on");

    agents.push(start(dir.path(), "c", 3, &[&agents[0]]).await);
    healthy(&agents[0], 3).await;
    let left = leave(&agents[1]).await;
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    agents.swap_remove(1).leave().await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "w").await.text(), "true");
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_says_that_it_has_left_is_in_no_configuration_and_shown_as_left() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(three(dir.path()).await);
    healthy(&agents[0], 3).await;
    let leader = leader_of(&agents).await;
    // Also the one that leads.
    let leaver = agents.swap_remove(leader);
    let (id, name) = (leaver.id().to_string(), leaver.id().as_str()[3..].to_owned());
    let left = leave(&leaver).await;
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    let leads = agents.iter().find(|agent| agent.raft().current_metrics().role == raft::Role::Leader);
    assert!(!members(leads.expect("one of them leads")).contains(&id));
    for agent in &agents {
        until(agent, "/v1/agent/members", |answer| {
            let members = answer.json();
            let mut list = members.as_array().expect("a list").iter();
            list.any(|member| member["Name"] == name.as_str() && member["Status"] == 3)
        })
        .await;
    }
    leaver.leave_requested().await;
    leaver.leave().await;
    for agent in agents {
        agent.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_voter_leaves_once_a_newcomer_has_its_vote_and_its_data() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut config = config(dir.path(), "a", 1, &[]);
    // Nobody gets a vote by waiting.
    config.autopilot.server_stabilization_time = Duration::from_secs(3_600);
    let first = Agent::start(config).await.expect("start");
    form(std::slice::from_ref(&first)).await;
    healthy(&first, 1).await;
    assert_eq!(call(&first, "PUT", "/v1/kv/k", "v").await.text(), "true");
    // At once, before it is a member.
    let second = start(dir.path(), "b", 0, &[&first]).await;
    until(&first, "/v1/agent/members", |answer| answer.json().as_array().map(Vec::len) == Some(2)).await;
    let left = leave(&first).await;
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    first.leave().await;
    assert_eq!(members(&second), ["id-b"]);
    assert_eq!(get(&second, "/v1/kv/k?raw").await.text(), "v");
    assert_eq!(call(&second, "PUT", "/v1/kv/k", "w").await.text(), "true");
    second.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_that_leave_at_once_do_not_cost_the_quorum() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(three(dir.path()).await);
    healthy(&agents[0], 3).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    let leader = leader_of(&agents).await;
    agents.swap(0, leader);
    let (one, other) = tokio::join!(leave(&agents[0]), leave(&agents[1]));
    assert_eq!(
        (one.status, other.status),
        (StatusCode::OK, StatusCode::OK),
        "{} {}",
        one.text(),
        other.text()
    );
    let last = agents.swap_remove(2);
    for agent in agents {
        agent.leave().await;
    }
    assert_eq!(members(&last), [last.id().as_str()]);
    assert_eq!(get(&last, "/v1/kv/k?raw").await.text(), "v");
    last.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_cluster_whose_servers_all_leave_goes_on_with_the_last_one() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let a = start(dir.path(), "a", 2, &[]).await;
    let b = start(dir.path(), "b", 2, &[&a]).await;
    healthy(&a, 2).await;
    assert_eq!(call(&a, "PUT", "/v1/kv/k", "v").await.text(), "true");
    let (one, other) = tokio::join!(leave(&a), leave(&b));
    assert_eq!(
        (one.status, other.status),
        (StatusCode::OK, StatusCode::OK),
        "{} {}",
        one.text(),
        other.text()
    );
    let last = if members(&a).contains(&"id-b".to_owned()) { "b" } else { "a" };
    a.leave().await;
    b.leave().await;
    let again = start(dir.path(), last, 2, &[]).await;
    healthy(&again, 1).await;
    assert_eq!(get(&again, "/v1/kv/k?raw").await.text(), "v");
    again.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "slow"]
async fn who_means_it_leaves_although_the_others_need_it() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = three_that_stay(dir.path()).await;
    agents.swap_remove(2).stop().await;
    let left = call(&agents[1], "PUT", "/v1/agent/leave?force", "").await;
    assert_eq!(left.status, StatusCode::OK, "{}", left.text());
    let [one, other] = <[Agent; 2]>::try_from(agents).expect("two are left");
    tokio::join!(one.leave(), other.leave());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_can_be_changed_while_it_runs_is() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let started = config(dir.path(), "a", 1, &[]);
    let agent = Agent::start(started.clone()).await.expect("start");
    let mut other = started.clone();
    other.raft.trailing_logs = 77;
    other.raft.election_timeout *= 2;
    "elsewhere".clone_into(&mut other.zone);
    agent.reload(&other).await.expect("it fits");
    let reloaded = agent.raft().reloadable_config();
    assert_eq!(reloaded.trailing_logs, 77);
    assert_eq!(reloaded.election_timeout, started.raft.election_timeout, "leases rest on it");
    other.raft.trailing_logs = 78;
    other.raft.heartbeat_interval = Duration::from_secs(3_600);
    agent.reload(&other).await.expect_err("no leader would last");
    assert_eq!(agent.raft().reloadable_config(), reloaded, "all or nothing");
    agent.stop().await;
}
