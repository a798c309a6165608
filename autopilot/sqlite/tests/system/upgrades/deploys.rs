//! Deploys during which a server dies or stops, and those that change a rule.

use std::sync::Arc;
use std::time::Duration;

use autopilot_node::Node;
use autopilot_node::internals::support::wait_until;

use super::builds::{Build, CAREFUL, CORRECTED, OLD, ONLY_OLD};
use super::results::{make_leader, read, write};
use super::{InFile, Server};
use crate::{http, start, wait_for_note};

async fn wait_for_verification<B: Build>(node: &Node<B>, code: &str) {
    wait_until(code, async || node.verify().await.is_ok_and(|it| it.result.code == code)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn majority_does_not_overrule_a_server_that_was_rolled_back() {
    let mut cluster = start(3, InFile::<OLD>::builder).await;
    write(cluster.node(0), 1).await;
    wait_for_verification(cluster.node(0), "agree").await;
    cluster.upgrade(2, InFile::<CORRECTED>::builder).await;
    write(cluster.node(0), 2).await;
    assert_eq!(read(cluster.node_as::<InFile<CORRECTED>>(2)).await, [1, 500_002]);
    cluster.upgrade(2, InFile::<OLD>::builder).await;

    wait_for_verification(cluster.node(0), "no-majority").await;
    wait_for_note(cluster.node(0), "--keep").await;
    assert_eq!(read(cluster.node(2)).await, [1, 500_002]);
    let keep = "POST /v1/operator/raft/verify?keep=n2";
    wait_until("the choice", async || http(cluster.node(0).addresses().http, keep, b"").await.0 == 200).await;
    wait_for_verification(cluster.node(0), "agree").await;
    assert_eq!(read(cluster.node(0)).await, [1, 500_002]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_database_of_a_build_is_held_back() {
    let mut cluster = start(2, InFile::<OLD>::builder).await;
    for _ in 0..2 {
        cluster.add_with(InFile::<CORRECTED>::builder).await;
    }
    cluster.ready().await;
    write(cluster.node(0), 1).await;
    wait_for_verification(cluster.node(0), "differ-across-versions").await;
    let leave = async |index| loop {
        let (status, body) = http(cluster.node(index).addresses().http, "PUT /v1/agent/leave", b"").await;
        if status == 200 || String::from_utf8_lossy(&body).contains("last-with-state") {
            return (status, index);
        }
    };
    let mut results = <[_; 2]>::from(tokio::join!(leave(0), leave(1)));
    results.sort_unstable();
    let [(200, _), (409, last)] = results else { panic!("{results:?}") };
    let remove = format!("DELETE /v1/operator/raft/peer?id=n{last}");
    assert_eq!(http(cluster.node(last).addresses().http, &remove, b"").await.0, 409);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn last_old_leader_acknowledges_nothing_that_its_death_would_lose() {
    let mut cluster = start(3, InFile::<OLD>::builder).await;
    write(cluster.node(0), 1).await;
    for index in 0..2 {
        cluster.upgrade(index, InFile::<CAREFUL>::builder).await;
        cluster.ready().await;
    }
    make_leader(cluster.node(2)).await;
    assert!(!cluster.node(2).write(ONLY_OLD).await);
    cluster.crash(2).await;
    let survivor = cluster.node_as::<InFile<CAREFUL>>(0);
    write(survivor, 2).await;
    assert_eq!(read(survivor).await, [1, 2]);
    cluster.restart(2).await;
    assert_eq!(read(cluster.node(2)).await, [1, 2]);
    wait_for_verification(cluster.node(2), "agree").await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn old_leader_of_release_0_1_6_sets_its_state_aside_before_a_snapshot_replaces_it() {
    let mut cluster = start(3, InFile::<OLD>::builder).await;
    write(cluster.node(2), 1).await;
    read(cluster.node(2)).await;
    let term = cluster.node(2).raft().current_metrics().term.0.to_string();
    cluster.crash(2).await;
    let record = format!("{term}\n{:08x}\n", crc32fast::hash(term.as_bytes()));
    std::fs::write(cluster.data_dir(2).join("old-leader"), record).unwrap();
    write(cluster.node(0), 2).await;
    for node in cluster.running() {
        read(node).await;
        node.raft().snapshot().await.unwrap();
        node.raft().compact_log().await;
    }
    cluster.restart(2).await;
    assert_eq!(read(cluster.node(2)).await, [1, 2]);
    wait_for_note(cluster.node(2), "keeps writes that this cluster may lack").await;

    let files = std::fs::read_dir(cluster.data_dir(2)).unwrap().map(|it| it.unwrap().path());
    let backups: Vec<_> = files.filter_map(|it| std::fs::read(it.join("backup.snap")).ok()).collect();
    let [backup] = &backups[..] else { panic!("{} backups", backups.len()) };
    let address = cluster.node(2).addresses().http;
    wait_until("the restore", async || http(address, "PUT /v1/snapshot", backup).await.0 == 200).await;
    assert_eq!(read(cluster.node(2)).await, [1]);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn orderly_stop_finishes_the_requests_that_it_has_accepted() {
    let [entered, released] = [(); 2].map(|()| Arc::new(tokio::sync::Semaphore::new(0)));
    let builder = {
        let (entered, released) = (Arc::clone(&entered), Arc::clone(&released));
        move || {
            let (entered, released) = (Arc::clone(&entered), Arc::clone(&released));
            InFile::<OLD>::builder().routes(move |node| {
                let slow = async move || {
                    entered.add_permits(1);
                    released.acquire().await.unwrap().forget();
                    node.propose(&7).await?.unwrap();
                    node.read(|state| format!("{:?}", InFile::<OLD>::numbers(state).last())).await
                };
                autopilot_node::axum::Router::new().route("/slow", autopilot_node::axum::routing::post(slow))
            })
        }
    };
    let mut cluster = start(3, builder).await;
    for is_leader in [false, true] {
        let index = (cluster.leader().await + usize::from(!is_leader)) % 3;
        let node = cluster.node(index).clone();
        let request = tokio::spawn(http(node.addresses().http, "POST /slow", b""));
        entered.acquire().await.unwrap().forget();
        let release = async {
            node.stopping().await;
            // Long enough for a stop that does not wait.
            tokio::time::sleep(Duration::from_millis(500)).await;
            released.add_permits(1);
        };
        tokio::join!(cluster.stop(index), release);
        assert_eq!(request.await.unwrap(), (200, b"Some(7)".to_vec()));
        assert!(!node.write(8).await);
        drop(node);
        cluster.restart(index).await;
        cluster.ready().await;
    }
    cluster.shutdown().await;
}
