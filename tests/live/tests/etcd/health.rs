//! A cluster or member is healthy only if it can commit, and dead only on evidence.

use autopilot::Cluster;
use live_tests::wait;
use serde_json::json;
use tokio::runtime::Runtime;

use super::adapter::adapter;
use super::members::{Etcd, commits, url};
use super::proxy;
use super::watcher::{Watcher, once};

#[test]
#[ignore = "slow: runs etcd"]
fn a_learner_whose_disk_hangs_beside_a_single_idle_voter_is_not_promoted() {
    let mut etcd = Etcd::new().found(1);
    etcd.insist(0, "cluster/member/add", &json!({ "peerURLs": [etcd.members[1].peer], "isLearner": true }));
    etcd.start(1, 2, "existing");
    // etcd itself accepts a learner that has 90% of the log.
    (0..100).for_each(|_| wait("a write", || commits(&etcd.members[0].client)));
    once(&etcd, "", 0, "would promote n1");
    etcd.hang_disk(1);
    let mut watcher = Watcher::start(&etcd, "--act");
    watcher.says("n1 is unhealthy");
    once(&etcd, "", 2, "n1 is unhealthy");
    assert_eq!(etcd.listed_by(0), "n0 (n1)");
    wait("a write", || commits(&etcd.members[0].client));
    etcd.members[1].tracer = None;
    etcd.wait_for("n0 n1");
}

#[test]
#[ignore = "slow: runs etcd"]
fn only_a_probe_appends_entries_and_it_creates_no_revision() {
    let etcd = Etcd::new().found(1);
    let (runtime, adapter) = (Runtime::new().unwrap(), adapter(&etcd));
    let mut watcher = Watcher::start(&etcd, "--format json --autopilot-update-interval 500ms");
    watcher.goes_on();
    let before = etcd.status(0);
    watcher.goes_on();
    assert_eq!(etcd.status(0)["raftIndex"], before["raftIndex"]);
    wait("a no-op", || runtime.block_on(adapter.write_noop()).map_err(|error| error.to_string()));
    assert_ne!(etcd.status(0)["raftIndex"], before["raftIndex"]);
    assert_eq!(etcd.status(0)["header"]["revision"], "1");
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_cluster_is_unhealthy_while_an_alarm_blocks_writes() {
    let etcd = Etcd::new().found(1);
    let id = etcd.status(0)["header"]["member_id"].clone();
    for alarm in ["NOSPACE", "CORRUPT"] {
        let set = |action| {
            etcd.insist(0, "maintenance/alarm", &json!({ "action": action, "memberID": id, "alarm": alarm }))
        };
        set("ACTIVATE");
        assert!(commits(&etcd.members[0].client).is_err());
        once(&etcd, "", 2, alarm);
        set("DEACTIVATE");
        once(&etcd, "", 0, "etcd: healthy");
    }
}

#[test]
#[ignore = "slow: runs etcd"]
fn two_leaders_are_an_alarm_whichever_members_are_named() {
    let mut etcd = Etcd::of_three();
    etcd.kill(2);
    etcd.members[2].flags = vec!["--force-new-cluster".to_owned(), format!("--listen-peer-urls={}", url())];
    etcd.start(2, 3, "new");
    etcd.members[..3].iter().for_each(|member| wait("a write", || commits(&member.client)));
    for member in &etcd.members[..2] {
        once(&etcd, &format!("--endpoints {},{}", member.client, etcd.members[2].client), 2, "two leaders");
    }
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_silent_member_is_not_dead_while_the_leader_refuses_its_metrics() {
    let (mut etcd, hidden) = (Etcd::new(), url());
    etcd.members[0].flags.push(format!("--listen-client-urls={hidden}"));
    let faults = proxy::start(&etcd.members[0].client, &hidden);
    faults.lock().forbid_metrics = true;
    let etcd = etcd.found(1);
    etcd.insist(0, "cluster/member/add", &json!({ "peerURLs": [etcd.members[1].peer], "isLearner": true }));
    let mut watcher =
        Watcher::start(&etcd, "--act --dead-after 1s --format json --autopilot-update-interval 1s");
    watcher.says("403 Forbidden");
    watcher.goes_on();
    let dead = r#""NodeStatus":"failed""#;
    assert!(!watcher.output().contains(dead));
    faults.lock().forbid_metrics = false;
    watcher.says(dead);
}

#[test]
#[ignore = "slow: runs etcd"]
fn with_one_of_four_voters_dead_the_watcher_names_the_flag_that_restores_tolerance() {
    let mut etcd = Etcd::new().found(4);
    let mut watcher = Watcher::start(&etcd, "--act --dead-after 1s --format json");
    watcher.says("acting");
    watcher.goes_on();
    let dead = if etcd.leads(3) { 2 } else { 3 };
    etcd.kill(dead);
    watcher.says("no failure, while 3 voters would tolerate one failure; --autopilot-min-quorum 3");
    watcher.process.signal("-TERM");
    let _shrinking = Watcher::start(&etcd, "--act --dead-after 1s --autopilot-min-quorum 3");
    etcd.wait_for(&format!("n0 n1 n{}", 5 - dead));
    etcd.kill(1);
    wait("a write", || commits(&etcd.members[0].client));
}

/// <https://github.com/etcd-io/etcd/issues/15247>: a leader that is stuck in a sync keeps claiming to lead.
#[test]
#[ignore = "slow: runs etcd"]
fn a_leader_whose_disk_hangs_is_no_second_leader_and_is_replaced_once_killed() {
    let mut etcd = Etcd::of_three();
    etcd.join();
    let mut watcher = Watcher::start(&etcd, "--act --voters 3 --dead-after 1s");
    watcher.says("n3 does not vote");
    let hung = wait("a leader", || (0..3).find(|member| etcd.leads(*member)).ok_or_else(String::new));
    etcd.hang_disk(hung);
    wait("a write", || commits(&etcd.members[(hung + 1) % 3].client));
    watcher.says(&format!("n{hung} is unhealthy"));
    etcd.kill(hung);
    etcd.wait_for(&"n0 n1 n2 n3".replace(&format!("n{hung} "), ""));
    assert!(!watcher.output().contains("two leaders"));
    wait("a write", || commits(&etcd.members[3].client));
}
