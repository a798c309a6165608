//! The thread on which snapshots are written.

use std::io::{self, Read};
use std::sync::mpsc;
use std::thread::{self, ThreadId};

use bytes::Bytes;
use raft::core::Entry;
use raft::{SnapshotWriter, StateMachine};

use crate::support::{Stores, start_single};

struct ThreadRecorder(mpsc::SyncSender<ThreadId>);

impl StateMachine for ThreadRecorder {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        vec![Bytes::new(); commands.len()]
    }

    fn snapshot(&self) -> SnapshotWriter {
        let threads = self.0.clone();
        Box::new(move |_| threads.send(thread::current().id()).map_err(io::Error::other))
    }

    fn restore(&mut self, _: &mut dyn Read) -> io::Result<()> {
        Ok(())
    }
}

#[tokio::test]
async fn snapshots_share_one_thread() {
    let (sender, threads) = mpsc::sync_channel(2);
    let raft = start_single(Stores::default().builder("a", ThreadRecorder(sender))).await;
    for _ in 0..2 {
        raft.propose("x").await.unwrap();
        raft.snapshot().await.unwrap();
    }
    assert_eq!(threads.try_recv().unwrap(), threads.try_recv().unwrap());
}
