//! Recovery from a lost quorum with a peers file.

use std::time::Duration;

use raft::storage::{DataDirectory, LogOptions};
use raft::transport::MemoryNetwork;
use raft::{Raft, recovery};

use crate::support::{CommandRecorder, RaftExt as _, address, voters};

#[tokio::test]
async fn single_server_recovers_from_peers_file() {
    let dir = tempfile::tempdir().unwrap();
    let network = MemoryNetwork::new();
    let start = |id: &'static str, network: MemoryNetwork| {
        let mut data = DataDirectory::open(dir.path().join(id)).unwrap();
        let recovered = recovery::recover_from_file(
            &mut data,
            &id.into(),
            LogOptions::default(),
            2,
            &mut CommandRecorder::default(),
        )
        .unwrap();
        async move {
            let recorder = CommandRecorder::default();
            let raft = Raft::builder(id, recorder.clone())
                .log_store(data.log(LogOptions::default()).unwrap())
                .snapshots(data.snapshots(2).unwrap())
                .transport(network.transport(address(id)))
                .start()
                .await
                .unwrap();
            (raft, recorder, recovered)
        }
    };
    let mut servers = Vec::new();
    for id in ["a", "b", "c"] {
        servers.push(start(id, network.clone()).await.0);
    }
    servers[0].bootstrap(voters(&["a", "b", "c"])).await.unwrap();
    let mut leader = 0;
    for n in 0..30 {
        if n == 29 {
            // With only two servers left, the last command must reach the disk of the one that is recovered.
            servers[2].shutdown().await;
        }
        loop {
            match servers[leader].propose(format!("{n}")).await {
                Ok(_) => break,
                // The command may be applied twice; the comparison below removes duplicates.
                Err(_) => leader = (leader + 1) % 3,
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    for server in servers {
        server.shutdown().await;
    }

    let file = dir.path().join("a").join(recovery::PEERS_FILE);
    std::fs::write(&file, r#"[{"id": "a", "address": "a:1"}]"#).unwrap();
    let network = MemoryNetwork::new();
    let (a, recorder, recovered) = start("a", network.clone()).await;
    assert!(recovered.is_some() && !file.exists());
    a.wait_until_ready().await;
    let expected: Vec<String> = (0..30).map(|n| n.to_string()).collect();
    let content = |recorder: &CommandRecorder| {
        let mut commands = recorder.commands();
        commands.dedup();
        commands
    };
    assert_eq!(content(&recorder), expected);
    assert_eq!(a.configuration().configuration.servers().len(), 1);

    // A wiped server joins and catches up.
    std::fs::remove_dir_all(dir.path().join("b")).unwrap();
    let (b, recorder, _) = start("b", network).await;
    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    let end = a.propose("after").await.unwrap().id.index;
    b.wait_for("catching up", |m| m.applied_index >= end).await;
    assert_eq!(content(&recorder), [expected, vec!["after".to_owned()]].concat());
    for server in [a, b] {
        server.shutdown().await;
    }
}
