//! Servers that were away for a while, and what they were removed for meanwhile.

use live_tests::http::get;
use live_tests::{Cluster, wait};

/// As a virtual machine that is moved, or one behind a switch that restarts.
#[test]
#[ignore = "slow"]
fn a_server_that_was_silent_and_removed_comes_back_by_itself() {
    let cluster = Cluster::start(4);
    let frozen = cluster.follower();
    let name = &cluster.agents[frozen].name;
    let asked = cluster.running().into_iter().find(|n| *n != frozen).expect("three others");
    cluster.agents[frozen].signal("STOP");
    wait("the silent server to be removed", || {
        let members = cluster.members(asked)?;
        if members.iter().any(|member| member.id == *name) { Err(format!("{members:?}")) } else { Ok(()) }
    });
    wait("a write", || cluster.write(asked, "meanwhile", "written"));
    cluster.agents[frozen].signal("CONT");
    cluster.settle();
    cluster.serves("all four again");
}

#[test]
#[ignore = "slow"]
fn a_server_that_a_person_removed_is_reported_as_locked_out_until_it_is_readmitted() {
    let cluster = Cluster::start(3);
    let removed = cluster.follower();
    let (name, leader) = (&cluster.agents[removed].name, cluster.leader());
    let at_leader = |path: &str| cluster.agents[leader].url(path);
    let peer = at_leader(&format!("/v1/operator/raft/peer?id={name}&by=night"));
    assert_eq!(live_tests::http::request("DELETE", &peer, b"").map(|answer| answer.status), Ok(200));
    wait("the report", || {
        let health = get(&at_leader("/v1/operator/autopilot/health"))?.json();
        let out = &health["LockedOut"][0];
        let told =
            out["ID"] == name.as_str() && out["Reason"].as_str().is_some_and(|why| why.contains("removed"));
        if told { Ok(()) } else { Err(health.to_string()) }
    });
    let stone = at_leader(&format!("/v1/operator/autopilot/tombstones?server={name}"));
    wait("the way back", || live_tests::http::request("DELETE", &stone, b"")?.ok());
    cluster.settle();
    let health = get(&at_leader("/v1/operator/autopilot/health")).map(|answer| answer.json());
    assert_eq!(health.map(|health| health["LockedOut"].clone()), Ok(serde_json::Value::Null));
}
