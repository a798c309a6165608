//! Uses all three libraries: `raft` replicates the data, `autopilot` manages membership on the leader, and a policy
//! from `promoter-plugins` chooses the voters.
//!
//! The transport is in memory. `raft/examples/three_servers.rs` uses disks and sockets.

use std::collections::BTreeMap;
use std::error::Error;
use std::io::{self, Read, Write};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use autopilot::{
    ApplicationError, ApplicationIntegration, Autopilot, Config, Event, KnownServer, State, Supervisor,
    supervise,
};
use bytes::Bytes;
use promoter_plugins::{Policies, Zones};
use raft::core::Entry;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Raft, Server, SnapshotWriter, StateMachine};

/// The data: the zone of each server. A command is `ID ZONE`. Clones share the data.
#[derive(Clone, Default)]
struct Inventory(Arc<Mutex<BTreeMap<String, String>>>);

impl StateMachine for Inventory {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let mut zones = self.0.lock().unwrap();
        let mut apply = |command: &Entry| {
            let text = String::from_utf8_lossy(&command.data);
            let (id, zone) = text.split_once(' ').unwrap_or((&text, ""));
            zones.insert(id.to_owned(), zone.to_owned());
            Bytes::new()
        };
        commands.iter().map(&mut apply).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let zones = self.0.lock().unwrap().clone();
        Box::new(move |out: &mut dyn Write| {
            zones.iter().try_for_each(|(id, zone)| writeln!(out, "{id} {zone}"))
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let text = io::read_to_string(state)?;
        let zones = text.lines().filter_map(|line| line.split_once(' '));
        *self.0.lock().unwrap() = zones.map(|(id, zone)| (id.to_owned(), zone.to_owned())).collect();
        Ok(())
    }
}

/// Autopilot's callbacks into the program. The other methods have defaults.
#[async_trait]
impl ApplicationIntegration for Inventory {
    async fn config(&self) -> Option<Config> {
        Some(Config {
            // Keeps the example fast, even on a busy machine.
            server_stabilization_time: Duration::from_millis(300),
            last_contact_threshold: Duration::from_secs(3),
            ..Config::default()
        })
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        let known = |(id, zone): (&String, &String)| {
            // Set `node_status` from your failure detector, such as gossip. Here all servers are alive.
            let mut server = KnownServer::alive(id.as_str(), format!("{id}:8300"));
            server.meta = Arc::new([("zone".to_owned(), zone.clone())].into());
            server
        };
        Ok(self.0.lock().unwrap().iter().map(known).collect())
    }

    async fn notify_events(&self, events: &[Event]) {
        events
            .iter()
            .for_each(|event| println!("autopilot: {} {}: {}", event.what, event.server, event.reason));
    }
}

async fn start(network: &MemoryNetwork, id: &str) -> Result<(Raft, Inventory, Supervisor), Box<dyn Error>> {
    let inventory = Inventory::default();
    let raft = Raft::builder(id, inventory.clone())
        .config(raft::Config { election_timeout: Duration::from_secs(5), ..raft::Config::default() })
        .log_store(MemoryLog::new())
        .snapshots(MemorySnapshots::default())
        .transport(network.transport(format!("{id}:8300")))
        .start()
        .await?;
    let autopilot =
        Autopilot::builder(raft.clone(), inventory.clone()).promoter(Policies::from(Zones::by("zone")));
    let interval = Duration::from_millis(200);
    let supervisor =
        supervise(raft.leadership(), autopilot.update_interval(interval).reconcile_interval(interval));
    Ok((raft, inventory, supervisor))
}

/// Waits until autopilot's state matches the condition. This server must be the leader.
async fn wait_for_state(
    supervisor: &Supervisor,
    condition: impl FnMut(&Arc<State>) -> bool,
) -> Result<Autopilot, Box<dyn Error>> {
    let running =
        supervisor.changes().wait_for(Option::is_some).await?.clone().ok_or("autopilot is not running")?;
    tokio::time::timeout(Duration::from_secs(60), running.state_changes().wait_for(condition)).await??;
    Ok(running)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let network = MemoryNetwork::new();
    let (first, _, supervisor) = start(&network, "n1").await?;
    let (second, replica, next_supervisor) = start(&network, "n2").await?;
    let _others = (start(&network, "n3").await?, start(&network, "n4").await?);

    first.bootstrap(Configuration::new(vec![Server::voter("n1", "n1:8300")])).await?;
    let autopilot = wait_for_state(&supervisor, |_| true).await?;
    for (id, zone) in [("n1", "a"), ("n2", "b"), ("n3", "c"), ("n4", "c")] {
        first.propose(format!("{id} {zone}")).await?;
        if id != "n1" {
            autopilot.add_server(id, format!("{id}:8300")).await?;
        }
    }
    wait_for_state(&supervisor, |state| state.healthy && state.voters.len() == 3).await?;

    first.transfer_leadership(Some("n2".into())).await?;
    let autopilot =
        wait_for_state(&next_supervisor, |state| state.healthy && state.voters.len() == 3).await?;
    println!("n2 leads, voters: {:?}", autopilot.state().voters);

    second.linearizable_read().await?; // after this, the local copy is up to date
    assert_eq!(replica.0.lock().unwrap()["n4"], "c");
    Ok(())
}
