//! Servers that rejoin after being removed.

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
