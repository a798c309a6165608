//! Follows the ways out in `docs/operations/cluster-down.md`. `sides` has those of a fence and a conflict. The
//! statuses that need a faulty application are in the tests `failures`, `repair` and `upgrades` of the node and of
//! SQLite.

use live_tests::agent::free_port;
use live_tests::{Agent, Cluster, wait_for};
use serde_json::json;

use super::App;
use super::sides::{follow, wait_for_fence, way_out};

const APP: App = App::Agent;
const DISPUTED: &str = "no leader, but another side of its cluster has one";

/// The first of three servers is recovered. Returns the writes before and after that.
fn recovered() -> (Cluster, [usize; 2]) {
    let mut cluster = APP.start(3);
    let before = APP.write_up_to(&cluster.agents[0], 5);
    cluster.agents[1..].iter_mut().for_each(Agent::kill);
    follow(&cluster.agents[0], way_out(&cluster.agents[0], "no leader"), "operator raft recover", &["--yes"]);
    let after = APP.write_up_to(&cluster.agents[0], 10);
    (cluster, [before, after])
}

/// The recovered server moves, and then comes across the second.
fn disputed() -> (Cluster, [usize; 2], &'static str) {
    let (mut cluster, writes) = recovered();
    let agent = &mut cluster.agents[0];
    agent.kill();
    [agent.raft, agent.gossip, agent.http] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    cluster.restart(1);
    cluster.restart(0);
    let advice = way_out(&cluster.agents[1], DISPUTED);
    (cluster, writes, advice)
}

#[test]
fn server_that_has_met_its_recovered_cluster_rejoins_instead_of_recovering() {
    let (cluster, [_, writes], advice) = disputed();
    let lost = &cluster.agents[1];
    let error = APP.try_count_writes(lost).expect_err("no leader");
    assert!(!error.contains("raft recover"), "{error}");
    let refusal = lost.cli(&["operator", "raft", "recover", "--yes"]).expect_err("a refusal");
    follow(lost, &refusal, "snapshot save --stale", &[&cluster.dir().join("lost.snap").to_string_lossy()]);
    follow(lost, advice, "operator raft rejoin", &[]);
    APP.assert_write_count(&cluster, writes);
}

#[test]
fn disputed_side_is_kept_once_its_voters_run() {
    let (mut cluster, [writes, _], advice) = disputed();
    cluster.agents[2].start(&[]);
    follow(&cluster.agents[1], advice, "operator raft keep", &["--yes"]);
    follow(&cluster.agents[0], &wait_for_fence(&cluster.agents[0]), "operator raft rejoin", &[]);
    APP.assert_write_count(&cluster, writes);
}

#[test]
fn fenced_server_does_not_displace_the_replacement_with_its_id() {
    let (mut cluster, [_, writes]) = recovered();
    cluster.restart(1);
    wait_for_fence(&cluster.agents[1]);
    let mut replacement = Agent::new(&cluster.dir().join("replacement"), "n2");
    std::fs::create_dir_all(&replacement.data).expect("a directory");
    replacement.start(&["--join", &cluster.agents[0].gossip]);
    wait_for("readiness", || replacement.request("GET", "/readyz", b"")?.ok());
    let refusal = cluster.agents[1].cli(&["operator", "raft", "rejoin"]).expect_err("a refusal");
    assert!(refusal.contains(&format!("the id of the member at {}", replacement.raft)), "{refusal}");
    APP.write_up_to(&replacement, writes + 1);
}

#[test]
fn recovery_that_never_had_a_leader_stops_nobody() {
    let mut cluster = APP.start(3);
    cluster.agents.iter_mut().for_each(Agent::kill);
    let peers = Vec::from_iter(cluster.agents.iter().map(|it| json!({"id": it.name, "address": it.raft})));
    std::fs::write(cluster.agents[0].data.join("peers.json"), json!(peers).to_string()).expect("a file");
    (0..3).for_each(|server| cluster.restart(server));
    let advice = wait_for_fence(&cluster.agents[0]);
    let writes = APP.write_up_to(&cluster.agents[1], 5);
    follow(&cluster.agents[0], &advice, "operator raft rejoin", &[]);
    APP.assert_write_count(&cluster, writes);
}

#[test]
fn removed_server_serves_again_once_it_is_readmitted() {
    let mut cluster = APP.start(1);
    let index = cluster.add("n2", &[]);
    let (first, second) = (&cluster.agents[0], &cluster.agents[index]);
    wait_for("readiness", || second.request("GET", "/readyz", b"")?.ok());
    wait_for("the removal", || first.cli(&["operator", "raft", "remove-peer", "--id=n2"]));
    follow(first, way_out(second, "not a cluster member"), "operator autopilot readmit", &["n2"]);
    wait_for("readiness", || second.request("GET", "/readyz", b"")?.ok());
}

#[test]
fn server_with_failed_storage_serves_again_on_a_fixed_disk() {
    let mut cluster = APP.start(1);
    let writes = APP.write_up_to(&cluster.agents[0], 5);
    let agent = &mut cluster.agents[0];
    // The next segment cannot be created.
    let (log, moved) = (agent.data.join("log"), agent.data.join("moved"));
    std::fs::rename(&log, &moved).expect("renamed");
    std::fs::write(&log, "").expect("a file");
    let write = || agent.request("PUT", "/v1/kv/large", &vec![7; 512 << 10])?.ok();
    assert!((0..200).any(|_| write().is_err()));
    assert!(!agent.wait_for_exit().success());
    agent.wait_for_log("repair the disk, and start this server again");
    std::fs::remove_file(&log).expect("removed");
    std::fs::rename(moved, log).expect("renamed");
    cluster.restart(0);
    APP.assert_write_count(&cluster, writes);
}
