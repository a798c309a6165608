//! Failure of a sync that many commands share (catalogue D02).

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::{EntryKind, Write};
use raft::storage::{LogStore, MemoryLog, MemorySnapshots, Recovered, StorageError};
use raft::testing::{Faults, Faulty, Operation};
use raft::transport::MemoryNetwork;
use raft::{Config, Configuration, ProposeError, Raft, Server};
use tokio::task::JoinSet;

use crate::cluster_support::{Gate, Journal, address};

/// Ends a test that hangs; nothing is expected to take that long.
const PATIENCE: Duration = Duration::from_secs(60);

/// A log behind a gate, so that what comes meanwhile shares the next write.
struct Gated(Faulty<MemoryLog>, Gate);

impl LogStore for Gated {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        self.0.recover()
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        self.1.pass();
        self.0.write(writes)
    }
}

/// The commands that a log holds.
fn commands(log: &MemoryLog) -> BTreeSet<String> {
    let entries = log.clone().recover().unwrap().entries;
    let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command);
    commands.map(|entry| crate::cluster_support::text(&entry.data)).collect()
}

/// One sync fails, and the next would succeed. Every proposal in or after the failed write gets an error, and no later sync
/// acknowledges it.
#[tokio::test]
async fn d02_failed_sync_fails_all_waiting_proposals() {
    for spared in 0..4 {
        let (faults, gate, log) = (Faults::new(), Gate::default(), MemoryLog::new());
        let journal = Journal::default();
        let raft = Raft::builder("a", journal.clone())
            .config(Config { append_entries_max: 8, ..Config::default() })
            .log_store(Gated(faults.store(log.clone()), gate.clone()))
            .snapshots(MemorySnapshots::default())
            .transport(MemoryNetwork::new().transport(address("a")))
            .start()
            .await
            .unwrap();
        let one = Configuration::new(vec![Server::voter("a", address("a"))]);
        raft.bootstrap(one).await.unwrap();
        raft.metrics().wait_for(|metrics| metrics.ready).await.unwrap();
        raft.propose("before").await.unwrap();

        faults.fail(Operation::Write, spared);
        let mut waiting = JoinSet::new();
        for wave in 0..6 {
            // While the gate blocks one write, the rest of the wave accumulates into the next.
            gate.set(true);
            for n in 0..20 {
                let raft = raft.clone();
                let command = format!("{wave}.{n}");
                waiting.spawn(async move { (command.clone(), raft.propose(command).await) });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            gate.set(false);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut acknowledged = BTreeSet::from(["before".to_owned()]);
        let (mut refused, mut total) = (0, 121);
        let all = async {
            while let Some(done) = waiting.join_next().await {
                let (command, outcome) = done.unwrap();
                match outcome {
                    Ok(_) => drop(acknowledged.insert(command)),
                    Err(ProposeError::OutcomeUnknown) => refused += 1,
                    Err(error) => {
                        assert!(!error.may_be_applied(), "{error}");
                        refused += 1;
                    }
                }
            }
        };
        tokio::time::timeout(PATIENCE, all).await.unwrap();
        // On a slow machine the waves may have needed too few writes to reach the fault.
        while faults.failed() == 0 {
            match raft.propose(format!("more {total}")).await {
                Ok(_) => drop(acknowledged.insert(format!("more {total}"))),
                Err(_) => refused += 1,
            }
            total += 1;
        }
        assert_eq!(faults.failed(), 1, "expected exactly one failed sync");
        let durable = commands(&log);
        assert!(acknowledged.is_subset(&durable), "{:?}", acknowledged.difference(&durable));
        assert_eq!(acknowledged.len() + refused, total);
        assert!(refused > 0);
        assert_eq!(durable, acknowledged, "the log should hold exactly the acknowledged commands");
        assert!(raft.metrics().borrow().storage_failed);
        raft.propose("after").await.expect_err("the server should stay failed after the disk recovers");
        let applied: BTreeSet<String> =
            journal.0.lock().unwrap().iter().map(crate::cluster_support::text).collect();
        assert_eq!(applied, acknowledged);
        raft.shutdown().await;
    }
}
