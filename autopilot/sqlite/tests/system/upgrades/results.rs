//! What a server does about a result that another build has decided.

use autopilot_node::Node;
use autopilot_node::internals::support::wait_until;

use super::builds::{Build, CAREFUL, CORRECTED, EXPENSIVE, INVALID, OLD, THRIFTY};
use super::{InFile, InSqlite, Server, wait_for_status};
use crate::{http, start};

pub(super) async fn make_leader<B: Build>(node: &Node<B>) {
    let transfer = format!("POST /v1/operator/raft/transfer-leader?id={}", node.id());
    wait_until("the transfer", async || {
        http(node.addresses().http, &transfer, b"").await;
        node.is_leader()
    })
    .await;
}

pub(super) async fn write<B: Build>(node: &Node<B>, number: u32) {
    wait_until("a write", async || node.write(number).await).await;
}

/// Returns the distinct numbers once the server serves. A write that timed out may have been repeated.
pub(super) async fn read<B: Build>(node: &Node<B>) -> Vec<u32> {
    let mut numbers = None;
    wait_until("a read", async || {
        numbers = node.numbers().await;
        numbers.is_some()
    })
    .await;
    let mut numbers = numbers.unwrap();
    numbers.dedup();
    numbers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn rejection_from_before_a_restart_spares_a_copy_of_the_state() {
    let mut cluster = start(3, InSqlite::<OLD>::builder).await;
    write(cluster.node(0), 1).await;
    cluster.stop(0).await;
    write(cluster.node(1), 2).await;
    assert!(cluster.node(1).propose(&INVALID.into()).await.unwrap().is_err());
    for index in [1, 2] {
        read(cluster.node(index)).await;
        cluster.upgrade(index, InSqlite::<OLD>::builder).await;
    }
    cluster.upgrade(0, InSqlite::<CAREFUL>::builder).await;
    let node = cluster.node_as::<InSqlite<CAREFUL>>(0);
    assert_eq!(read(node).await, [1, 2]);
    assert_eq!(node.raft().current_metrics().restored_index.0, 0);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn server_with_another_meter_has_the_result_that_the_client_got() {
    let mut cluster = start(3, InFile::<OLD>::builder).await;
    let thrifty = (cluster.leader().await + 1) % 3;
    cluster.upgrade(thrifty, InFile::<THRIFTY>::builder).await;
    let (old, new) = (cluster.node((thrifty + 1) % 3), cluster.node_as::<InFile<THRIFTY>>(thrifty));
    write(old, 1).await;
    // The second round has a thrifty leader, which the other two overrule.
    for _ in 0..2 {
        assert!(old.propose(&EXPENSIVE).await.unwrap().is_err());
        assert_eq!([read(old).await, read(new).await], [[1], [1]]);
        make_leader(new).await;
    }
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lost_database_waits_for_the_build_that_wrote_it_or_for_the_operator() {
    for is_loss_accepted in [false, true] {
        let mut cluster = start(1, InFile::<OLD>::builder).await;
        write(cluster.node(0), 1).await;
        cluster.stop(0).await;
        std::fs::remove_file(cluster.data_dir(0).join("list.db")).unwrap();
        cluster.upgrade(0, InFile::<CORRECTED>::builder).await;
        let node = cluster.node_as::<InFile<CORRECTED>>(0);
        wait_for_status(node, "it cannot apply a committed entry", "accept-loss").await;
        let accept = async |index| {
            http(node.addresses().http, &format!("POST /v1/operator/raft/accept-loss?index={index}"), b"")
                .await
        };
        let (status, text) = accept(0).await;
        assert_eq!(status, 409);
        if is_loss_accepted {
            let text = String::from_utf8(text).unwrap();
            let index = text.split_once("log index ").unwrap().1.split_once(';').unwrap().0;
            assert_eq!(accept(index.parse::<u64>().unwrap()).await.0, 200);
            assert_eq!(read(node).await, [500_001]);
        } else {
            cluster.upgrade(0, InFile::<OLD>::builder).await;
            assert_eq!(read(cluster.node(0)).await, [1]);
        }
        cluster.shutdown().await;
    }
}
