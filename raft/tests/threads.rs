//! The threads on which a state machine runs. One that never blocks applies commands on the server's own task.

use std::io::{self, Read};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};

use bytes::Bytes;
use raft::core::Entry;
use raft::{Raft, SnapshotWriter, StateMachine};

use crate::support::{RaftExt as _, Stores, start_single, with_timeout};

/// Counts commands, and responds with the count and whether it ran on the apply thread.
#[derive(Clone, Default)]
struct Counter {
    count: Arc<AtomicU64>,
    snapshot_threads: Arc<Mutex<Vec<ThreadId>>>,
}

impl StateMachine for Counter {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let on_thread = thread::current().name() == Some("raft-apply");
        let respond = |command: &Entry| {
            assert_ne!(command.data, "panic");
            format!("{} {on_thread}", self.count.fetch_add(1, Ordering::SeqCst) + 1).into()
        };
        commands.iter().map(respond).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let count = self.count.load(Ordering::SeqCst);
        let threads = Arc::clone(&self.snapshot_threads);
        Box::new(move |out| {
            threads.lock().unwrap().push(thread::current().id());
            out.write_all(&count.to_le_bytes())
        })
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        let mut count = [0; 8];
        state.read_exact(&mut count)?;
        self.count.store(u64::from_le_bytes(count), Ordering::SeqCst);
        Ok(())
    }

    fn never_blocks(&self) -> bool {
        true
    }
}

async fn start(counter: &Counter, stores: &Stores) -> Raft {
    start_single(stores.builder("a", counter.clone())).await
}

#[tokio::test]
async fn commands_apply_once_across_snapshots_and_restart() {
    let (counter, stores) = (Counter::default(), Stores::default());
    let raft = start(&counter, &stores).await;
    for count in 1..=300 {
        assert_eq!(raft.propose("x").await.unwrap().response, format!("{count} false"));
        raft.linearizable_read().await.unwrap();
        if count % 120 == 0 {
            raft.snapshot().await.unwrap();
        }
    }
    let threads = counter.snapshot_threads.lock().unwrap().clone();
    assert_eq!(threads, [threads[0]; 2], "snapshots should share one thread");
    let large = raft.propose_all(vec![Bytes::from(vec![0; 64 << 10]); 200]).await;
    for (result, count) in large.into_iter().zip(301..) {
        assert!(result.unwrap().response.starts_with(format!("{count} ").as_bytes()));
    }
    raft.shutdown().await;
    assert_eq!(Arc::strong_count(&counter.count), 1, "shutdown should drop the state machine");
    let raft = start(&Counter::default(), &stores).await;
    assert!(raft.propose("x").await.unwrap().response.starts_with(b"501 "));
}

#[tokio::test]
async fn panic_fails_proposal_and_reports_storage_failure() {
    let raft = start(&Counter::default(), &Stores::default()).await;
    assert!(with_timeout("the proposal", raft.propose("panic")).await.unwrap_err().may_be_applied());
    raft.wait_for("the storage failure", |metrics| metrics.storage_failed).await;
}
