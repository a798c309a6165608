//! Group commit: when a sync that many commands share fails, none of them may be acknowledged (D02 in
//! `tests/simulation/catalogue.md`).

use std::collections::BTreeSet;

use raft::core::EntryKind;
use raft::storage::{LogStore, MemoryLog};
use raft::testing::{Faults, Operation};
use raft::{Config, ProposeError};

use crate::support::{
    CommandRecorder, Gate, GatedLog, RaftExt as _, memory_builder, start_single, with_timeout,
};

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
        let mut last = raft.propose("before").await.unwrap().id.index.0;

        faults.fail(Operation::Write, writes_before_failure);
        let mut acknowledged = BTreeSet::from(["before".to_owned()]);
        let mut refused = 0;
        while faults.failed() == 0 {
            let propose = |n| {
                let command = format!("{last}.{n}");
                raft.spawn(async move |raft| raft.propose(command.clone()).await.map(|_| command))
            };
            // While the closed gate blocks one log write, the rest of the burst accumulates into the next.
            write_gate.close();
            let mut burst = vec![propose(0)];
            write_gate.reached().await;
            burst.extend((1..20).map(propose));
            last += 20;
            raft.wait_for("the burst", |metrics| metrics.last.index.0 == last).await;
            write_gate.open();
            for proposal in burst {
                match with_timeout("a proposal", proposal).await.unwrap() {
                    Ok(command) => _ = acknowledged.insert(command),
                    Err(error) => {
                        std::assert_matches!(error, ProposeError::OutcomeUnknown { .. });
                        refused += 1;
                    }
                }
            }
        }
        assert_eq!(faults.failed(), 1, "expected exactly one failed sync");
        let durable = commands(&log);
        assert!(refused >= 19, "the failed write or the next should hold the rest of a burst: {refused}");
        assert_eq!(durable, acknowledged, "the log should hold exactly the acknowledged commands");
        raft.wait_for("the storage failure", |metrics| metrics.storage_failed).await;
        raft.propose("after").await.expect_err("the server should stay failed after the disk recovers");
        let applied: BTreeSet<String> = recorder.commands().into_iter().collect();
        assert_eq!(applied, acknowledged);
        raft.shutdown().await;
    }
}
