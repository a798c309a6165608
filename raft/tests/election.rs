//! The driver of `raft::election`, over an in-memory network that encodes messages as JSON.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::election::{Election, ElectionConfig, ElectionError, ElectionRpc, Request, Response, Role};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

#[derive(Clone, Default)]
struct Memory(Arc<Mutex<BTreeMap<String, Election>>>);

impl ElectionRpc for Memory {
    async fn send(&self, peer: &str, request: Request) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let text = serde_json::to_string(&request)?;
        let peer = self.0.lock().unwrap().get(peer).cloned().ok_or("unknown peer")?;
        let answer = serde_json::to_string(&peer.receive(serde_json::from_str(&text)?))?;
        Ok(serde_json::from_str(&answer)?)
    }
}

const IDS: [&str; 3] = ["n1", "n2", "n3"];

fn start(memory: &Memory, id: &str, peers: &[&str]) -> Election {
    let mut config = ElectionConfig::new(id, peers.iter().copied());
    config.heartbeat_timeout = Duration::from_millis(500);
    config.election_timeout = Duration::from_millis(500);
    config.leader_quorum_timeout = Duration::from_secs(1);
    let election = Election::start(config, memory.clone()).unwrap();
    memory.0.lock().unwrap().insert(id.to_owned(), election.clone());
    election
}

async fn leader(servers: &[Election]) -> Election {
    let found = async {
        loop {
            if let Some(leader) = servers.iter().find(|server| server.is_leader()) {
                return leader.clone();
            }
            sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(Duration::from_secs(60), found).await.unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_or_resigned_leader_is_replaced_and_reported() {
    let memory = Memory::default();
    let mut servers = IDS.map(|id| start(&memory, id, &IDS)).to_vec();
    let (tell, mut told) = mpsc::unbounded_channel();
    for server in &servers {
        let tell = tell.clone();
        server.on_change(move |leader| drop(tell.send(leader.map(str::to_owned))));
    }
    let first = leader(&servers).await;
    let id = first.leader().unwrap();
    while told.recv().await != Some(Some(id.clone())) {}

    let mut changes = first.changes();
    first.stop().await;
    assert_eq!((first.leader(), first.state().role, first.resign()), (None, Role::Shutdown, false));
    while let Some(state) = changes.next().await {
        assert!(state.role == Role::Shutdown || state.leader.as_ref() == Some(&id), "{state:?}");
    }
    memory.0.lock().unwrap().remove(&id);
    servers.retain(|server| server.state().role != Role::Shutdown);

    let second = leader(&servers).await;
    while told.recv().await != Some(second.leader()) {}
    assert!(second.resign() && !second.is_leader());
    leader(&servers).await;
}

#[tokio::test]
async fn peers_can_change_while_leading() {
    let memory = Memory::default();
    let first = start(&memory, "n1", &["n1"]);
    leader(std::slice::from_ref(&first)).await;
    let second = start(&memory, "n2", &["n1", "n2"]);
    first.set_peers(["n1", "n2"]).unwrap();
    let mut changes = second.changes();
    while changes.next().await.unwrap().leader.is_none() {}
    assert_eq!(first.set_peers(["n2"]), Err(ElectionError::NotAPeer { id: "n1".into() }));
    assert_eq!(first.state().peers, ["n1", "n2"]);
}

/// Dropping the last handle stops a server. To its peers this looks like a crash.
#[tokio::test]
async fn dropping_last_handle_stops_server() {
    let memory = Memory::default();
    let server = start(&memory, "n1", &["n1"]);
    leader(std::slice::from_ref(&server)).await;
    let mut changes = server.changes();
    drop(server);
    memory.0.lock().unwrap().clear();
    let mut last = None;
    while let Some(state) = changes.next().await {
        last = Some((state.role, state.leader));
    }
    assert_eq!(last, Some((Role::Shutdown, None)));
}
