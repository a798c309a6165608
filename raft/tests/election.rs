//! `raft::election` over an in-memory network that encodes messages as JSON. Its driver reads the system clock.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::election::{Election, ElectionConfig, ElectionError, ElectionRpc, Request, Response, Role};
use tokio::sync::mpsc;

use crate::support::{TIMEOUT, wait_until};

#[derive(Clone, Default)]
struct JsonNetwork(Arc<Mutex<BTreeMap<String, Election>>>);

impl ElectionRpc for JsonNetwork {
    async fn send(&self, peer: &str, request: Request) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let text = serde_json::to_string(&request)?;
        let peer = self.0.lock().unwrap().get(peer).cloned().ok_or("unknown peer")?;
        let response = serde_json::to_string(&peer.receive(serde_json::from_str(&text)?))?;
        Ok(serde_json::from_str(&response)?)
    }
}

const IDS: [&str; 3] = ["n1", "n2", "n3"];

fn start(network: &JsonNetwork, id: &str, peers: &[&str]) -> Election {
    let mut config = ElectionConfig::new(id, peers.iter().copied());
    config.heartbeat_timeout = Duration::from_millis(500);
    config.election_timeout = Duration::from_millis(500);
    // A leader stays, however late the responses are.
    config.leader_quorum_timeout = TIMEOUT;
    let election = Election::start(config, network.clone()).unwrap();
    network.0.lock().unwrap().insert(id.to_owned(), election.clone());
    election
}

async fn leader(servers: &[Election]) -> Election {
    let mut leader = None;
    wait_until("a leader", || {
        leader = servers.iter().find(|server| server.is_leader()).cloned();
        leader.is_some()
    })
    .await;
    leader.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_or_resigned_leader_is_replaced_and_reported() {
    let network = JsonNetwork::default();
    let mut servers = IDS.map(|id| start(&network, id, &IDS)).to_vec();
    let (sender, mut notifications) = mpsc::unbounded_channel();
    for server in &servers {
        let sender = sender.clone();
        server.on_change(move |leader| drop(sender.send(leader.map(str::to_owned))));
    }
    let first = leader(&servers).await;
    let id = first.leader().unwrap();
    while notifications.recv().await != Some(Some(id.clone())) {}

    let mut changes = first.changes();
    first.stop().await;
    assert_eq!((first.leader(), first.state().role, first.resign()), (None, Role::Shutdown, false));
    while let Some(state) = changes.next().await {
        assert!(state.role == Role::Shutdown || state.leader.as_ref() == Some(&id), "{state:?}");
    }
    network.0.lock().unwrap().remove(&id);
    servers.retain(|server| server.state().role != Role::Shutdown);

    let second = leader(&servers).await;
    while notifications.recv().await != Some(second.leader()) {}
    assert!(second.resign() && !second.is_leader());
    leader(&servers).await;
}

#[tokio::test]
async fn peers_can_change_while_leading() {
    let network = JsonNetwork::default();
    let first = start(&network, "n1", &["n1"]);
    leader(std::slice::from_ref(&first)).await;
    let second = start(&network, "n2", &["n1", "n2"]);
    first.set_peers(["n1", "n2"]).unwrap();
    let mut changes = second.changes();
    while changes.next().await.unwrap().leader.is_none() {}
    assert_eq!(first.set_peers(["n2"]), Err(ElectionError::NotAPeer { id: "n1".into() }));
    assert_eq!(first.state().peers, ["n1", "n2"]);
}

/// Dropping the last handle stops a server. To its peers this looks like a crash.
#[tokio::test]
async fn dropping_last_handle_stops_server() {
    let network = JsonNetwork::default();
    let server = start(&network, "n1", &["n1"]);
    leader(std::slice::from_ref(&server)).await;
    let mut changes = server.changes();
    drop(server);
    network.0.lock().unwrap().clear();
    let mut last = None;
    while let Some(state) = changes.next().await {
        last = Some((state.role, state.leader));
    }
    assert_eq!(last, Some((Role::Shutdown, None)));
}

#[tokio::test]
async fn each_election_has_a_higher_term_and_stopping_ends_the_timer() {
    let mut config = ElectionConfig::new("n1", ["n1"]);
    config.heartbeat_timeout = Duration::from_millis(10);
    let server = Election::start(config, JsonNetwork::default()).unwrap();
    assert_eq!(format!("{server:?}"), r#"Election { id: "n1", .. }"#);
    let mut changes = server.changes();
    for term in [1, 2] {
        let elected = async { while changes.next().await.unwrap().role != Role::Leader {} };
        tokio::time::timeout(TIMEOUT, elected).await.unwrap();
        assert_eq!((server.term(), server.leader_term()), (term, Some(term)));
        assert!(tokio::time::timeout(Duration::ZERO, changes.next()).await.is_err(), "nothing has changed");
        assert!(server.resign());
    }
    server.stop().await;
    assert_eq!(server.leader_term(), None);
    let metrics = tokio::runtime::Handle::current().metrics();
    wait_until("the end of the timer", || metrics.num_alive_tasks() == 0).await;
}
