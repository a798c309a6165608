//! Servers whose disk was wiped or replaced by an older copy. A server that lost acknowledged writes must not help to
//! elect a leader that lacks them, so its vote does not count until the leader readmits it by demoting it and promoting
//! it again. The cluster heals without an operator.
//!
//! The prefix `d12_` links a test to the entry for this kind of data loss in `tests/simulation/catalogue.md`. The
//! rationale is in `raft/src/core/incarnation.rs`.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use live_tests::agent::disable_dead_server_cleanup;
use live_tests::http::get;
use live_tests::{Agent, Cluster, wait_for};

/// What a server logs when it finds that its data is missing or incomplete.
const DATA_LOSS_LOG: &str = "this server is new to the cluster or has lost its data";

/// The acknowledged keys and values.
type Acknowledged = BTreeMap<String, String>;

/// Writes `count` keys, retrying each until it is acknowledged.
fn write(cluster: &Cluster, through: usize, name: &str, count: usize, acknowledged: &mut Acknowledged) {
    for number in 0..count {
        let (key, value) = (format!("{name}/{number}"), format!("value {number}"));
        wait_for("an acknowledged write", || cluster.write(through, &key, &value));
        acknowledged.insert(key, value);
    }
}

/// Asserts that every running server has all acknowledged writes.
fn assert_all_replicated(cluster: &Cluster, acknowledged: &Acknowledged) {
    for from in cluster.running() {
        for (key, value) in acknowledged {
            let found = wait_for("an acknowledged key", || cluster.read_local(from, key));
            assert_eq!(&found, value, "{key} at {}", cluster.agents[from].name);
        }
    }
}

/// Returns the leader's address according to one server, in quotes.
fn reported_leader(cluster: &Cluster, via: usize) -> Result<String, String> {
    Ok(get(&cluster.agents[via].url("/v1/status/leader"))?.ok()?.trim().to_owned())
}

/// Waits until no server knows a leader, then asserts that none is elected for several election timeouts and writes fail.
fn assert_no_leader(cluster: &Cluster) {
    const NO_LEADER: &str = "\"\"";
    for via in cluster.running() {
        wait_for("the old leader to be forgotten", || match reported_leader(cluster, via)? {
            leader if leader == NO_LEADER => Ok(()),
            leader => Err(leader),
        });
    }
    for _ in 0..40 {
        for via in cluster.running() {
            let leader = wait_for("the leader's address", || reported_leader(cluster, via));
            assert_eq!(leader, NO_LEADER, "{} has a leader", cluster.agents[via].name);
        }
        std::thread::sleep(Duration::from_millis(250));
    }
    for via in cluster.running() {
        let written = cluster.write(via, "never", "must not be acknowledged");
        assert!(written.is_err(), "{} acknowledged a write without a quorum", cluster.agents[via].name);
    }
}

/// Waits until the only server with all acknowledged writes is the leader.
fn wait_until_leader(cluster: &Cluster, server: usize) {
    wait_for("the up-to-date server to lead", || {
        let members = cluster.members(server)?;
        let leads = members.iter().any(|member| member.leader && member.id == cluster.agents[server].name);
        if leads { Ok(()) } else { Err(format!("{members:?}")) }
    });
}

fn count_in_log(cluster: &Cluster, server: usize, text: &str) -> usize {
    cluster.agents[server].log().matches(text).count()
}

fn data_loss_reports(cluster: &Cluster, server: usize) -> usize {
    count_in_log(cluster, server, DATA_LOSS_LOG)
}

/// Returns the leader, the follower under test, and the third server.
fn roles(cluster: &Cluster) -> (usize, usize, usize) {
    let leader = cluster.leader();
    let others: Vec<usize> = cluster.running().into_iter().filter(|server| *server != leader).collect();
    (leader, others[0], others[1])
}

/// Asserts that the cluster has healed. It also stops `third` for a while, so that every commit needs `victim`, the
/// server that lost data.
fn assert_healed(cluster: &mut Cluster, victim: usize, third: usize, acknowledged: &mut Acknowledged) {
    cluster.wait_until_stable();
    assert_all_replicated(cluster, acknowledged);
    cluster.agents[third].kill();
    wait_for("a write that needs the recovered server", || cluster.write(victim, "needed", "it votes"));
    acknowledged.insert("needed".to_owned(), "it votes".to_owned());
    cluster.restart(third);
    cluster.wait_until_stable();
    assert_all_replicated(cluster, acknowledged);
    cluster.assert_writes_replicate("all-three");
}

/// Only the leader and the wiped voter had the latest writes. Without the leader, the wiped voter and the third server
/// are a majority, but must not elect a leader until a server with those writes returns.
#[test]
fn d12_wiped_voter_cannot_elect_before_readmission() {
    let mut cluster = Cluster::start_with(3, |_, agent| disable_dead_server_cleanup(agent));
    let (leader, victim, third) = roles(&cluster);
    let mut acknowledged = Acknowledged::new();
    write(&cluster, leader, "before", 5, &mut acknowledged);
    cluster.agents[third].kill();
    write(&cluster, leader, "without-the-third", 20, &mut acknowledged);
    cluster.agents[victim].kill();
    cluster.agents[leader].kill();
    fs::remove_dir_all(&cluster.agents[victim].data).expect("the data directory");
    let before = data_loss_reports(&cluster, victim);
    cluster.restart(victim);
    cluster.restart(third);
    assert_no_leader(&cluster);
    cluster.restart(leader);
    wait_until_leader(&cluster, leader);
    assert_healed(&mut cluster, victim, third, &mut acknowledged);
    assert!(data_loss_reports(&cluster, victim) > before, "the wiped server must report its data loss");
}

/// The server bootstrapped alone, and restarts the same way, without `--join`. In a cluster of three it is still a
/// member by then. In a cluster of four, autopilot has removed it.
#[test]
fn wiped_bootstrap_server_rejoins_its_cluster() {
    for others in [&["n2", "n3"][..], &["n2", "n3", "n4"]] {
        let mut cluster = Cluster::start(1);
        for name in others {
            cluster.add(name, &[]);
        }
        cluster.wait_until_stable();
        let mut acknowledged = Acknowledged::new();
        write(&cluster, 0, "before", 5, &mut acknowledged);
        cluster.agents[0].kill();
        wait_for("the others to continue without n1", || {
            let members = cluster.members(1)?;
            let stays = members.iter().any(|member| member.id == "n1");
            let leads = members.iter().any(|member| member.leader);
            if leads && stays == (others.len() == 2) { Ok(()) } else { Err(format!("{members:?}")) }
        });
        fs::remove_dir_all(&cluster.agents[0].data).expect("the data directory");
        cluster.agents[0].start(&["--bootstrap-expect", "1"]);
        cluster.wait_until_stable();
        assert_all_replicated(&cluster, &acknowledged);
        assert_eq!(
            count_in_log(&cluster, 0, "bootstrapped a new cluster"),
            1,
            "it must bootstrap only on its first start"
        );
    }
}

fn copy_all(from: &Path, to: &Path) {
    fs::create_dir_all(to).expect("a directory");
    for entry in fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let target: PathBuf = to.join(path.file_name().expect("a name"));
        if path.is_dir() {
            copy_all(&path, &target);
        } else {
            fs::copy(&path, &target).expect("a copy");
        }
    }
}

/// An older copy is detected if its first contact is a leader that saw it acknowledge the missing entries. From then on
/// it is treated as wiped.
#[test]
fn d12_older_disk_copy_is_detected_and_cannot_elect() {
    let mut cluster = Cluster::start_with(3, |_, agent| disable_dead_server_cleanup(agent));
    let (leader, victim, third) = roles(&cluster);
    let mut acknowledged = Acknowledged::new();
    write(&cluster, leader, "before", 10, &mut acknowledged);
    cluster.agents[victim].kill();
    let data = cluster.agents[victim].data.clone();
    let copy = cluster.dir().join("copy");
    copy_all(&data, &copy);
    cluster.restart(victim);
    cluster.wait_until_stable();
    assert_eq!(cluster.leader(), leader, "a follower's restart must not depose the leader");
    cluster.agents[third].kill();
    write(&cluster, leader, "after-the-copy", 30, &mut acknowledged);
    let last = "after-the-copy/29".to_owned();
    wait_for("the follower to apply the last write", || cluster.read_local(victim, &last));

    let before = data_loss_reports(&cluster, victim);
    cluster.agents[victim].kill();
    fs::remove_dir_all(&data).expect("the data directory");
    copy_all(&copy, &data);
    cluster.restart(victim);
    wait_for("the older copy to be detected", || {
        if data_loss_reports(&cluster, victim) > before { Ok(()) } else { Err("not logged yet".to_owned()) }
    });
    // The third server lacks the same writes. The two are a majority, but one of them has lost data.
    cluster.agents[leader].kill();
    cluster.restart(third);
    assert_no_leader(&cluster);
    cluster.restart(leader);
    wait_until_leader(&cluster, leader);
    assert_healed(&mut cluster, victim, third, &mut acknowledged);
}

/// For example a machine cloned from an image that includes the data directory.
#[test]
fn clone_of_running_server_exits() {
    let cluster = Cluster::start(3);
    let victim = cluster.follower();
    let original = &cluster.agents[victim];
    let dir = cluster.dir().join("image");
    let mut copy = Agent::new(&dir, &original.name);
    copy_all(&original.data, &copy.data);
    copy.start(&["--join", &cluster.agents[cluster.leader()].gossip]);
    assert!(!copy.wait_for_exit().success());
    let log = copy.log_tail();
    assert!(log.contains(&format!("{} at {} has the same id", original.name, original.http)), "{log}");
    cluster.wait_until_stable();
    cluster.assert_writes_replicate("without the copy");
}
