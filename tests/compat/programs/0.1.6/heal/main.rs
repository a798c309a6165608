//! An in-process openraft cluster with autopilot: a learner is promoted, a dead voter is removed, and leadership is
//! transferred.
#![allow(clippy::disallowed_methods, reason = "an application starts its own tasks")]

mod network;
mod store;

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use autopilot::testing::FakeApplication;
use autopilot::{Autopilot, Config, KnownServer, NodeStatus, State, Supervisor, supervise};
use autopilot_openraft::OpenRaftCluster;
use autopilot_operator::Operator;
use network::{Network, Raft, Registry};
use store::Store;
use tokio::net::TcpListener;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    // A real application gets liveness from gossip or from its orchestrator.
    let application = FakeApplication::default();
    let second = Duration::from_secs(1);
    let mut config = Config {
        server_stabilization_time: second,
        last_contact_threshold: second,
        min_quorum: 3,
        ..Config::default()
    };
    config.removal.voter_after = Some(second);
    config.health.suspension = second;
    application.set_config(Some(config));

    let servers = Registry::default();
    let mut rafts = Vec::new();
    let mut supervisors = Vec::new();
    for id in 0..4 {
        application.know(KnownServer::alive(id.to_string(), id.to_string()));
        let raft = start(&servers, id).await;
        let cluster = OpenRaftCluster::new(raft.clone());
        let leadership = cluster.leadership();
        let autopilot = Autopilot::builder(cluster, application.clone());
        supervisors.push(Arc::new(supervise(
            leadership,
            autopilot.update_interval(second / 2).reconcile_interval(second),
        )));
        rafts.push(raft);
    }
    rafts[0].initialize(BTreeSet::from([0, 1, 2])).await?;
    wait_until(&supervisors[0], |state| state.healthy).await?;

    rafts[0].add_learner(3, (), false).await?;
    wait_until(&supervisors[0], |state| state.voters.len() == 4).await?;

    rafts[1].shutdown().await?;
    application.status("1", NodeStatus::Failed);
    let autopilot = wait_until(&supervisors[0], |state| state.healthy && state.servers.len() == 3).await?;

    autopilot.transfer_leadership(Some("3".into())).await?;
    wait_until(&supervisors[3], |state| state.healthy && state.voters.len() == 3).await?;

    // The operator API, the web UI and metrics. A real program mounts them on every server.
    let operator = Arc::new(Operator::new(Arc::clone(&supervisors[3])));
    tokio::spawn(Arc::clone(&operator).run());
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/v1/operator/autopilot/safe-to-stop?server=2", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, operator.router()).into_future());
    let client = ureq::Agent::config_builder().proxy(None).build().new_agent();
    let request = move || client.put(url).send_empty()?.body_mut().read_to_string();
    println!("{}", tokio::task::spawn_blocking(request).await??);

    for supervisor in &supervisors {
        supervisor.stop().await;
    }
    for event in application.events().iter().filter(|event| event.is_change()) {
        println!("server {} {}: {}", event.server, event.what, event.reason);
    }
    Ok(())
}

/// Waits until this server is the leader and its autopilot state matches the condition.
async fn wait_until(server: &Supervisor, condition: impl Fn(&State) -> bool) -> Result<Autopilot, String> {
    for _ in 0..1200 {
        if let Some(autopilot) = server.current().filter(|autopilot| condition(&autopilot.state())) {
            return Ok(autopilot);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Err(format!("timed out; last plan: {:?}", server.current().map(|autopilot| autopilot.last_plan())))
}

#[test]
fn example_runs_to_completion() {
    main().unwrap();
}

async fn start(servers: &Registry, id: u64) -> Raft {
    let config = openraft10::Config {
        heartbeat_interval: 100,
        election_timeout_min: 3000,
        election_timeout_max: 4000,
        ..Default::default()
    };
    let store = Store::default();
    let raft = Raft::new(id, Arc::new(config), Network::new(servers), store.clone(), store)
        .await
        .expect("empty stores");
    servers.lock().insert(id, raft.clone());
    raft
}
