//! Servers that lost sight of each other, and servers that never belonged together.

use std::collections::BTreeSet;

use super::*;
use crate::Addresses;

/// The same server again, at the addresses where it was, and told to join nobody.
async fn again(dir: &Path, name: &str, at: Addresses) -> Agent {
    let Addresses { http, raft, gossip } = at;
    let config =
        AgentConfig { http_addr: http, raft_addr: raft, gossip_addr: gossip, ..config(dir, name, 3, &[]) };
    Agent::start(config).await.expect("start")
}

async fn stop_all(agents: impl IntoIterator<Item = Agent>) -> Vec<Addresses> {
    let mut addresses = Vec::new();
    for agent in agents {
        addresses.push(agent.addresses());
        agent.stop().await;
    }
    addresses
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn all_servers_answer_again_after_a_power_cut_whoever_joined_whom() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = three(dir.path()).await;
    leader_of(&agents).await;
    assert_eq!(call(&agents[0], "PUT", "/v1/kv/k", "v").await.text(), "true");
    for agent in &agents {
        until(agent, "/v1/agent/members", |answer| answer.json().as_array().is_some_and(|m| m.len() == 3))
            .await;
    }
    let addresses = stop_all(agents).await;
    let mut agents = Vec::new();
    for (name, at) in ["a", "b", "c"].into_iter().zip(addresses).rev() {
        agents.push(again(dir.path(), name, at).await);
    }
    for agent in &agents {
        until(agent, "/v1/kv/k?raw", |answer| answer.text() == "v").await;
        until(agent, "/v1/agent/members", |answer| {
            let members = answer.json();
            members.as_array().is_some_and(|m| m.len() == 3 && m.iter().all(|member| member["Status"] == 1))
        })
        .await;
    }
    stop_all(agents).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_voter_that_stays_down_after_a_power_cut_keeps_its_name() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let agents = three(dir.path()).await;
    healthy(&agents[leader_of(&agents).await], 3).await;
    for agent in &agents {
        until(agent, "/v1/agent/members", |answer| answer.json().as_array().is_some_and(|m| m.len() == 3))
            .await;
    }
    let addresses = stop_all(agents).await;
    let mut agents = Vec::new();
    for (name, at) in ["a", "b"].into_iter().zip(addresses) {
        agents.push(again(dir.path(), name, at).await);
    }
    let all = BTreeSet::from(["a", "b", "c"]);
    for agent in &agents {
        until(agent, "/v1/operator/raft/configuration", |answer| {
            let Some(answer) = answer.status.is_success().then(|| answer.json()) else { return false };
            let servers = answer["Servers"].as_array().into_iter().flatten();
            servers.filter_map(|server| server["Node"].as_str()).collect::<BTreeSet<_>>() == all
        })
        .await;
        until(agent, "/v1/operator/autopilot/state", |answer| {
            let Some(answer) = answer.status.is_success().then(|| answer.json()) else { return false };
            let servers = answer["Servers"].as_object().into_iter().flatten();
            servers.filter_map(|(_, server)| server["Name"].as_str()).collect::<BTreeSet<_>>() == all
        })
        .await;
    }
    stop_all(agents).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_whose_gossip_shows_nobody_hands_requests_to_the_leader_that_it_follows() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::from(three(dir.path()).await);
    let leader = leader_of(&agents).await;
    healthy(&agents[leader], 3).await;
    let mute = agents.remove((leader + 1) % 3);
    until(&mute, "/v1/agent/members", |answer| answer.json().as_array().is_some_and(|m| m.len() == 3)).await;
    let name = mute.id().as_str().trim_start_matches("id-").to_owned();
    let at = mute.addresses();
    for agent in &agents {
        agent.node().members().stop().await;
    }
    mute.stop().await;
    let mute = again(dir.path(), &name, at).await;
    until(&mute, "/v1/kv/k", |answer| answer.status == StatusCode::NOT_FOUND).await;
    assert_eq!(call(&mute, "PUT", "/v1/kv/k", "v").await.text(), "true");
    let members = get(&mute, "/v1/agent/members").await.json();
    assert_eq!(members.as_array().map(Vec::len), Some(1), "{members}");
    stop_all(agents.into_iter().chain([mute])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_server_of_another_cluster_is_refused_by_gossip_and_http_and_nothing_changes() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let mut agents = Vec::new();
    for name in ["a", "b"] {
        let agent = start(dir.path(), name, 1, &[]).await;
        form(std::slice::from_ref(&agent)).await;
        healthy(&agent, 1).await;
        assert_eq!(call(&agent, "PUT", "/v1/kv/name", name).await.text(), "true");
        agents.push(agent);
    }
    let [a, b] = &agents[..] else { unreachable!("two") };
    let mut clusters = Vec::new();
    for agent in &agents {
        let this = get(agent, "/v1/agent/self").await.json();
        let cluster = this["Stats"]["consul"]["cluster"].as_str().expect("text").to_owned();
        assert_eq!(cluster.len(), 16, "{this}");
        until(agent, "/v1/agent/self", |answer| {
            answer.json()["Member"]["Tags"]["cluster"] == cluster.as_str()
        })
        .await;
        clusters.push(cluster);
    }
    assert_ne!(clusters[0], clusters[1]);

    let refused = call(a, "PUT", &format!("/v1/agent/join/{}", b.addresses().gossip), "").await;
    assert_eq!(refused.status, StatusCode::INTERNAL_SERVER_ERROR);
    for cluster in &clusters {
        assert!(refused.text().contains(cluster.as_str()), "{}", refused.text());
    }
    let client: Client<HttpConnector, Full<Bytes>> = Client::builder(TokioExecutor::new()).build_http();
    let handed_on = Request::put(format!("http://{}/v1/kv/name", b.addresses().http))
        .header("x-autopilot-hops", 1)
        .header("x-autopilot-cluster", &clusters[0])
        .body(Full::from("a"))
        .expect("a valid request");
    let answer = client.request(handed_on).await.expect("an answer");
    assert_eq!(answer.status(), StatusCode::INTERNAL_SERVER_ERROR);
    let text = answer.into_body().collect().await.expect("whole").to_bytes();
    assert!(String::from_utf8_lossy(&text).contains(&clusters[1]), "{text:?}");

    for (agent, name) in agents.iter().zip(["a", "b"]) {
        assert_eq!(get(agent, "/v1/kv/name?raw").await.text(), name);
        assert_eq!(get(agent, "/v1/agent/members").await.json().as_array().map(Vec::len), Some(1));
    }
    stop_all(agents).await;
}
