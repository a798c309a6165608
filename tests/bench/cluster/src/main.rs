//! A cluster of `raft` and `autopilot` in one process, with default settings.
//!
//! It reads one command per line, and responds with one line. Servers are numbered from 0.
//!
//! * `start N` starts a server, with its data if it has run before, and asks the leader to add it.
//! * `kill N` stops a server without telling the others.
//! * `voters` responds with the leader and then all voters, or with nothing if there is no leader.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::time::Duration;

use autopilot::ledger::LedgerStateMachine;
use autopilot::{Autopilot, Changes, Promoter, PromoterInput, RaftApplication, Supervisor, supervise};
use bytes::Bytes;
use load::{Error, Options};
use raft::core::Entry;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{Configuration, Raft, Role, Server, SnapshotWriter, StateMachine};

/// After how much silence the application reports a server as failed.
const DEAD_AFTER: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_millis(50);

struct Cluster {
    config: autopilot::Config,
    /// How many servers should vote, unless all do.
    target: Option<usize>,
    network: MemoryNetwork,
    data: BTreeMap<String, (MemoryLog, MemorySnapshots)>,
    running: BTreeMap<String, (Raft, Supervisor)>,
}

impl Cluster {
    async fn bootstrap(options: &Options) -> Result<Self, Error> {
        let (voters, standbys): (usize, usize) = (options.require("voters"), options.require("standbys"));
        let config = autopilot::Config { min_quorum: options.require("min-quorum"), ..Default::default() };
        let mut cluster = Self {
            config,
            target: (standbys > 0).then_some(voters),
            network: MemoryNetwork::new(),
            data: BTreeMap::new(),
            running: BTreeMap::new(),
        };
        let mut members = Vec::new();
        for number in 0..voters + standbys {
            let name = number.to_string();
            let id = name.as_str();
            cluster.start(id).await?;
            members.push(if number < voters { Server::voter(id, id) } else { Server::nonvoter(id, id) });
        }
        cluster.running["0"].0.bootstrap(Configuration::new(members)).await?;
        Ok(cluster)
    }

    async fn start(&mut self, id: &str) -> Result<(), Error> {
        let (log, snapshots) = self.data.entry(id.to_owned()).or_default().clone();
        let (machine, ledger) = LedgerStateMachine::new(NoOp);
        let builder = Raft::builder(id, machine).transport(self.network.transport(id));
        let raft = builder.log_store(log).snapshots(snapshots).start().await?;
        let application = RaftApplication::new(&raft, DEAD_AFTER).config(self.config.clone()).ledger(ledger);
        let mut autopilot = Autopilot::builder(raft.clone(), application);
        if let Some(target) = self.target {
            autopilot = autopilot.promoter(Target(target));
        }
        let supervisor = supervise(raft.leadership(), autopilot);
        self.running.insert(id.to_owned(), (raft, supervisor));
        Ok(())
    }

    async fn add(&self, id: &str) {
        loop {
            if let Some(autopilot) = self.leader().and_then(|(_, supervisor)| supervisor.current())
                && autopilot.add_server(id, id).await.is_ok()
            {
                return;
            }
            tokio::time::sleep(RETRY).await;
        }
    }

    fn leader(&self) -> Option<&(Raft, Supervisor)> {
        self.running.values().find(|(raft, _)| raft.current_metrics().role == Role::Leader)
    }

    fn voters(&self) -> String {
        let Some((raft, _)) = self.leader() else { return String::new() };
        let mut words = vec![raft.id().to_string()];
        words.extend(raft.current_metrics().configuration.voters().map(|voter| voter.id.to_string()));
        words.join(" ")
    }

    async fn obey(&mut self, command: &str) -> Result<String, Error> {
        match command.split_once(' ') {
            Some(("start", id)) => {
                self.start(id).await?;
                self.add(id).await;
            }
            Some(("kill", id)) => {
                let (raft, _supervisor) = self.running.remove(id).ok_or("the server does not run")?;
                raft.shutdown().await;
            }
            None if command == "voters" => return Ok(self.voters()),
            _ => return Err(format!("unknown command: {command}").into()),
        }
        Ok(String::new())
    }
}

/// Keeps this many servers voting.
struct Target(usize);

impl Promoter for Target {
    fn name(&self) -> &str {
        "target"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let preferred = input.reliable_voters().chain(input.candidates());
        input.changes_to(preferred.take(self.0), "it fills the target")
    }
}

struct NoOp;

impl StateMachine for NoOp {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        Box::new(|_| Ok(()))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut cluster = Cluster::bootstrap(&Options::from_args()).await?;
    while let Some(command) = tokio::task::spawn_blocking(|| io::stdin().lines().next()).await? {
        println!("{}", cluster.obey(&command?).await?);
    }
    Ok(())
}
