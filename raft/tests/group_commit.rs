//! Group commit: when a sync that many commands share fails, none of them may be acknowledged (D02 in
//! `tests/simulation/catalogue.md`).

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::EntryKind;
use raft::storage::{LogStore, MemoryLog};
use raft::testing::{Faults, Operation};
use raft::{Config, ProposeError};
use tokio::task::JoinSet;

use crate::support::{CommandRecorder, Gate, GatedLog, memory_builder, start_single, with_timeout};

/// The commands stored in a log.
fn commands(log: &MemoryLog) -> BTreeSet<String> {
    let entries = log.clone().recover().unwrap().entries;
    let commands = entries.iter().filter(|entry| entry.kind == EntryKind::Command);
    commands.map(|entry| String::from_utf8_lossy(&entry.data).into_owned()).collect()
}

/// One sync fails, and the next would succeed. Every proposal in or after the failed write gets an error, and no later
/// sync acknowledges it.
#[tokio::test]
async fn d02_failed_sync_fails_all_waiting_proposals() {
    for writes_before_failure in 0..4 {
        let (faults, write_gate, log) = (Faults::new(), Gate::default(), MemoryLog::new());
        let recorder = CommandRecorder::default();
        let builder = memory_builder("a", recorder.clone())
            .config(Config { append_entries_max: 8, ..Config::default() });
        let raft =
            start_single(builder.log_store(GatedLog(faults.store(log.clone()), write_gate.clone()))).await;
        raft.propose("before").await.unwrap();

        faults.fail(Operation::Write, writes_before_failure);
        let mut waiting = JoinSet::new();
        for burst in 0..6 {
            // While the closed gate blocks one log write, the rest of the burst accumulates into the next.
            write_gate.close();
            for n in 0..20 {
                let raft = raft.clone();
                let command = format!("{burst}.{n}");
                waiting.spawn(async move { (command.clone(), raft.propose(command).await) });
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
            write_gate.open();
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let mut acknowledged = BTreeSet::from(["before".to_owned()]);
        let (mut refused, mut total) = (0, 121);
        let collect_outcomes = async {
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
        with_timeout("all proposals", collect_outcomes).await;
        // On a slow machine the bursts may have needed too few writes to reach the fault.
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
        let applied: BTreeSet<String> = recorder.commands().into_iter().collect();
        assert_eq!(applied, acknowledged);
        raft.shutdown().await;
    }
}
