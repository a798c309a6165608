//! Recovery from a lost quorum with a peers file.

use std::path::Path;

use raft::storage::{DataDirectory, LogOptions};
use raft::{Config, recovery};

use crate::support::{Cluster, CommandRecorder, RaftExt as _, Stores, address, run_in_own_process};

/// Starts a server on the real disk. Returns whether it recovered from a peers file.
async fn add(cluster: &mut Cluster, dir: &Path, id: &'static str) -> bool {
    let mut data = DataDirectory::open(dir.join(id)).unwrap();
    let options = LogOptions::default();
    let recovered =
        recovery::recover_from_file(&mut data, &id.into(), options, 2, &mut CommandRecorder::default());
    let log = data.log(options).unwrap();
    let snapshots = data.snapshots(2).unwrap();
    let machine = CommandRecorder::default();
    cluster
        .add_with(id, Stores::default(), machine, |builder| builder.log_store(log).snapshots(snapshots))
        .await;
    recovered.unwrap().is_some()
}

#[tokio::test(start_paused = true)]
async fn single_server_recovers_from_peers_file() {
    run_in_own_process!();
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::in_memory(Config::default());
    for id in ["a", "b", "c"] {
        assert!(!add(&mut cluster, dir.path(), id).await);
    }
    let cluster = cluster.with_voters(&[]).await;
    let mut expected: Vec<String> = (0..30).map(|n| n.to_string()).collect();
    for command in &expected {
        cluster["a"].raft.propose(command.clone()).await.unwrap();
    }
    cluster.shutdown().await;

    let file = dir.path().join("a").join(recovery::PEERS_FILE);
    std::fs::write(&file, r#"[{"id": "a", "address": "a:1"}]"#).unwrap();
    let mut cluster = Cluster::in_memory(Config::default());
    assert!(add(&mut cluster, dir.path(), "a").await && !file.exists());
    let a = cluster["a"].raft.clone();
    a.wait_until_ready().await;
    assert_eq!(cluster["a"].commands(), expected);
    assert_eq!(a.configuration().configuration.servers().len(), 1);

    // A wiped server joins and catches up.
    std::fs::remove_dir_all(dir.path().join("b")).unwrap();
    add(&mut cluster, dir.path(), "b").await;
    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    a.propose("after").await.unwrap();
    expected.push("after".to_owned());
    cluster.wait_for("catching up", |server| server.commands() == expected).await;
}
