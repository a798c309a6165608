//! The watcher's health checks. A cluster or member is healthy only if it can commit, and a member is declared dead
//! only if the leader's metrics confirm it.

use autopilot::Cluster;
use live_tests::wait_for;
use serde_json::json;
use tokio::runtime::Runtime;

use super::adapter::adapter;
use super::members::{Etcd, try_write, url};
use super::proxy;
use super::watcher::{Watcher, run_once};

#[test]
#[ignore = "needs etcd"]
fn hung_learner_of_idle_single_voter_is_not_promoted() {
    let mut etcd = Etcd::new().bootstrap(1);
    etcd.call_until_ok(
        0,
        "cluster/member/add",
        &json!({ "peerURLs": [etcd.members[1].peer], "isLearner": true }),
    );
    etcd.start(1, 2, "existing");
    // etcd itself accepts a learner that has 90% of the log.
    (0..100).for_each(|_| wait_for("a write", || try_write(&etcd.members[0].client)));
    run_once(&etcd, "", 0, "would promote n1");
    etcd.hang_disk(1);
    let mut watcher = Watcher::start(&etcd, "--act");
    watcher.wait_for_output("n1 is unhealthy");
    run_once(&etcd, "", 2, "n1 is unhealthy");
    assert_eq!(etcd.member_list(0), "n0 (n1)");
    wait_for("a write", || try_write(&etcd.members[0].client));
    // Stopping strace unblocks the disk.
    etcd.members[1].tracer = None;
    etcd.wait_for_members("n0 n1");
}

#[test]
#[ignore = "needs etcd"]
fn only_probes_append_entries_and_create_no_revision() {
    let etcd = Etcd::new().bootstrap(1);
    let (runtime, adapter) = (Runtime::new().unwrap(), adapter(&etcd));
    let mut watcher = Watcher::start(&etcd, "--format json --autopilot-update-interval 500ms");
    watcher.wait_for_polls();
    let before = etcd.status(0);
    watcher.wait_for_polls();
    assert_eq!(etcd.status(0)["raftIndex"], before["raftIndex"]);
    wait_for("a no-op", || runtime.block_on(adapter.write_noop()).map_err(|error| error.to_string()));
    assert_ne!(etcd.status(0)["raftIndex"], before["raftIndex"]);
    assert_eq!(etcd.status(0)["header"]["revision"], "1");
}

#[test]
#[ignore = "needs etcd"]
fn alarm_that_blocks_writes_makes_cluster_unhealthy() {
    let etcd = Etcd::new().bootstrap(1);
    let id = etcd.status(0)["header"]["member_id"].clone();
    for alarm in ["NOSPACE", "CORRUPT"] {
        let set = |action| {
            etcd.call_until_ok(
                0,
                "maintenance/alarm",
                &json!({ "action": action, "memberID": id, "alarm": alarm }),
            )
        };
        set("ACTIVATE");
        assert!(try_write(&etcd.members[0].client).is_err());
        run_once(&etcd, "", 2, alarm);
        set("DEACTIVATE");
        run_once(&etcd, "", 0, "etcd: healthy");
    }
}

#[test]
#[ignore = "needs etcd"]
fn two_leaders_are_reported_from_any_endpoints() {
    let mut etcd = Etcd::with_three_voters();
    etcd.kill(2);
    etcd.members[2].flags = vec!["--force-new-cluster".to_owned(), format!("--listen-peer-urls={}", url())];
    etcd.start(2, 3, "new");
    etcd.members[..3].iter().for_each(|member| wait_for("a write", || try_write(&member.client)));
    for member in &etcd.members[..2] {
        run_once(
            &etcd,
            &format!("--endpoints {},{}", member.client, etcd.members[2].client),
            2,
            "two leaders",
        );
    }
}

#[test]
#[ignore = "needs etcd"]
fn member_is_not_declared_dead_without_leader_metrics() {
    let (mut etcd, backend) = (Etcd::new(), url());
    etcd.members[0].flags.push(format!("--listen-client-urls={backend}"));
    let faults = proxy::start(&etcd.members[0].client, &backend);
    faults.lock().forbid_metrics = true;
    let etcd = etcd.bootstrap(1);
    etcd.call_until_ok(
        0,
        "cluster/member/add",
        &json!({ "peerURLs": [etcd.members[1].peer], "isLearner": true }),
    );
    let mut watcher =
        Watcher::start(&etcd, "--act --dead-after 1s --format json --autopilot-update-interval 1s");
    watcher.wait_for_output("403 Forbidden");
    watcher.wait_for_polls();
    let dead = r#""NodeStatus":"failed""#;
    assert!(!watcher.output().contains(dead));
    faults.lock().forbid_metrics = false;
    watcher.wait_for_output(dead);
}

#[test]
#[ignore = "needs etcd"]
fn watcher_suggests_min_quorum_to_restore_tolerance() {
    let mut etcd = Etcd::new().bootstrap(4);
    let mut watcher = Watcher::start(&etcd, "--act --dead-after 1s --format json");
    watcher.wait_for_output("acting");
    watcher.wait_for_polls();
    let dead = if etcd.is_leader(3) { 2 } else { 3 };
    etcd.kill(dead);
    watcher
        .wait_for_output("no failure, while 3 voters would tolerate one failure; --autopilot-min-quorum 3");
    watcher.process.signal("TERM");
    let _shrinking = Watcher::start(&etcd, "--act --dead-after 1s --autopilot-min-quorum 3");
    etcd.wait_for_members(&format!("n0 n1 n{}", 5 - dead));
    etcd.kill(1);
    wait_for("a write", || try_write(&etcd.members[0].client));
}

/// <https://github.com/etcd-io/etcd/issues/15247>: a leader that is stuck in a sync keeps claiming to lead.
#[test]
#[ignore = "needs etcd"]
fn hung_leader_is_no_second_leader_and_gets_replaced() {
    let mut etcd = Etcd::with_three_voters();
    etcd.join_learner();
    let mut watcher = Watcher::start(&etcd, "--act --voters 3 --dead-after 1s");
    watcher.wait_for_output("n3 does not vote");
    let hung = wait_for("a leader", || (0..3).find(|member| etcd.is_leader(*member)).ok_or_else(String::new));
    etcd.hang_disk(hung);
    wait_for("a write", || try_write(&etcd.members[(hung + 1) % 3].client));
    watcher.wait_for_output(&format!("n{hung} is unhealthy"));
    etcd.kill(hung);
    etcd.wait_for_members(&"n0 n1 n2 n3".replace(&format!("n{hung} "), ""));
    assert!(!watcher.output().contains("two leaders"));
    wait_for("a write", || try_write(&etcd.members[3].client));
}
