//! A cluster of real processes grows, loses its leader and heals without an operator.

use live_tests::{Cluster, wait_for};

fn wait_for_voters(cluster: &Cluster, count: usize) {
    wait_for("the voters", || {
        let members = cluster.members(cluster.leader())?;
        let voters = members.iter().filter(|member| member.voter).count();
        if voters == count && members.len() == count { Ok(()) } else { Err(format!("{members:?}")) }
    });
}

#[test]
fn servers_join_get_promoted_and_replace_dead_voter() {
    live_tests::agent::set_binary(env!("CARGO_BIN_EXE_autopilot"));
    let mut cluster = Cluster::start(3);
    cluster.add("n4", &[]);
    cluster.add("n5", &[]);
    wait_for_voters(&cluster, 5);
    let value = "written before the leader dies";
    wait_for("a write", || cluster.write(0, "kept", value));

    let dead = cluster.leader();
    let name = cluster.agents[dead].name.clone();
    cluster.agents[dead].kill();
    let leader = cluster.leader();
    assert_ne!(leader, dead);
    wait_for("the dead server to be removed", || {
        let members = cluster.members(cluster.leader())?;
        if members.iter().any(|member| member.id == name) { Err(format!("{members:?}")) } else { Ok(()) }
    });
    wait_for_voters(&cluster, 4);

    let replacement = cluster.add("n6", &[]);
    wait_for_voters(&cluster, 5);
    cluster.wait_until_stable();
    wait_for("the replacement to catch up", || {
        let found = cluster.read_local(replacement, "kept")?;
        if found == value { Ok(()) } else { Err(found) }
    });
    cluster.assert_writes_replicate("after the replacement");
}
