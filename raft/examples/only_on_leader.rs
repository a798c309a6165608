//! Runs a job only on the leader of three servers. The transport is in memory; `election.rs` uses HTTP.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use raft::election::{Election, ElectionConfig, ElectionRpc, Request, Response};

#[derive(Clone, Default)]
struct InMemoryRpc(Arc<Mutex<BTreeMap<String, Election>>>);

impl ElectionRpc for InMemoryRpc {
    async fn send(&self, peer: &str, request: Request) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let peer = self.0.lock().unwrap().get(peer).cloned().ok_or("not there yet")?;
        Ok(peer.receive(request))
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let ids = ["n1", "n2", "n3"];
    let rpc = InMemoryRpc::default();
    for id in ids {
        let mut config = ElectionConfig::new(id, ids);
        config.heartbeat_timeout = Duration::from_millis(500);
        rpc.0.lock().unwrap().insert(id.to_owned(), Election::start(config, rpc.clone())?);
    }
    let servers = rpc.0.lock().unwrap().clone();
    let mut jobs = 0;
    while jobs < 3 {
        tokio::time::sleep(Duration::from_millis(100)).await;
        for (id, _) in servers.iter().filter(|(_, election)| election.is_leader()) {
            println!("{id} does the job");
            jobs += 1;
        }
    }
    Ok(())
}
