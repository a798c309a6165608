//! Servers that rejoin after being removed.

use live_tests::http::get;
use live_tests::{Cluster, wait_for};

/// For example during a live migration or a switch reboot.
#[test]
fn frozen_server_rejoins_after_automatic_removal() {
    let cluster = Cluster::start(4);
    let frozen = cluster.follower();
    let name = &cluster.agents[frozen].name;
    let via = cluster.running().into_iter().find(|n| *n != frozen).expect("three others");
    cluster.agents[frozen].signal("STOP");
    wait_for("the silent server to be removed", || {
        let members = cluster.members(via)?;
        if members.iter().any(|member| member.id == *name) { Err(format!("{members:?}")) } else { Ok(()) }
    });
    wait_for("a write", || cluster.write(via, "meanwhile", "written"));
    cluster.agents[frozen].signal("CONT");
    cluster.wait_until_stable();
    cluster.assert_writes_replicate("all four again");
}

#[test]
fn manually_removed_server_is_reported_until_readmitted() {
    let cluster = Cluster::start(3);
    let removed = cluster.follower();
    let (name, leader) = (&cluster.agents[removed].name, cluster.leader());
    let leader_url = |path: &str| cluster.agents[leader].url(path);
    let peer = leader_url(&format!("/v1/operator/raft/peer?id={name}&by=alice"));
    assert_eq!(live_tests::http::request("DELETE", &peer, b"").map(|response| response.status), Ok(200));
    wait_for("the report", || {
        let health = get(&leader_url("/v1/operator/autopilot/health"))?.json();
        let locked_out = &health["LockedOut"][0];
        let reported = locked_out["ID"] == name.as_str()
            && locked_out["Reason"].as_str().is_some_and(|reason| reason.contains("removed"));
        if reported { Ok(()) } else { Err(health.to_string()) }
    });
    let tombstone = leader_url(&format!("/v1/operator/autopilot/tombstones?server={name}"));
    wait_for("the readmission", || live_tests::http::request("DELETE", &tombstone, b"")?.ok());
    cluster.wait_until_stable();
    let health = get(&leader_url("/v1/operator/autopilot/health")).map(|response| response.json());
    assert_eq!(health.map(|health| health["LockedOut"].clone()), Ok(serde_json::Value::Null));
}
