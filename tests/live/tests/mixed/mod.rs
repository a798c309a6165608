//! Clusters in which some servers are of the `raft` crate and the others of hashicorp/raft.
//!
//! Needs Go, and the module from its proxy or its cache.

mod cluster;

use cluster::{Cluster, Kind};

/// Each kind leads in turn. What is written under it, a member that it takes in with its snapshot, and one that it removes,
/// are the same for all; also after its crash, and after a restart of everybody.
fn each_kind_leads(founder: Kind) {
    let mut cluster = Cluster::found([founder, founder.other(), founder]);
    for kind in [founder, founder.other()] {
        cluster.lead_by(kind);
        cluster.write(&format!("{kind:?}-leads"));
        cluster.agree();
        cluster.order("snapshot");
        let newcomer = cluster.add(kind.other());
        cluster.agree();
        let restored = cluster.members[newcomer].ask("restored");
        assert_eq!(restored.as_deref(), Ok("1"), "the newcomer took the snapshot of {kind:?}");
        cluster.remove(newcomer);
        cluster.agree();

        let leader = cluster.lead_by(kind);
        cluster.members[leader].kill();
        cluster.write(&format!("{kind:?}-is-gone"));
        cluster.restart(leader);
        cluster.agree();
    }
    for member in &mut cluster.members {
        member.kill();
    }
    for which in 0..cluster.members.len() {
        cluster.restart(which);
    }
    cluster.write("after-a-restart");
    cluster.agree();
}

#[test]
#[ignore = "needs Go"]
fn each_kind_leads_a_cluster_that_ours_founded() {
    each_kind_leads(Kind::Ours);
}

#[test]
#[ignore = "needs Go"]
fn each_kind_leads_a_cluster_that_theirs_founded() {
    each_kind_leads(Kind::Theirs);
}

/// hashicorp/raft writes configurations without what only we know. A server of ours that has not seen the newest one and one
/// that has still understand each other.
#[test]
#[ignore = "needs Go"]
fn who_missed_what_the_other_kind_changed_follows_again() {
    let mut cluster = Cluster::found([Kind::Ours, Kind::Theirs, Kind::Ours]);
    cluster.write("founded");
    cluster.agree();
    let absent = 2;
    cluster.members[absent].kill();
    cluster.lead_by(Kind::Theirs);
    let newcomer = cluster.add(Kind::Ours);
    cluster.remove(newcomer);
    cluster.write("changed");

    let leader = cluster.lead_by(Kind::Ours);
    cluster.restart(absent);
    cluster.write("back");
    cluster.agree();
    cluster.members[leader].kill();
    cluster.write("without-the-other");
    cluster.restart(leader);
    cluster.agree();
}

/// It got all it has from a leader that keeps nothing of what only we know, and is the only one left with the newest entries.
#[test]
#[ignore = "needs Go"]
fn who_joined_under_the_other_kind_can_lead() {
    let mut cluster = Cluster::found([Kind::Ours, Kind::Theirs, Kind::Theirs]);
    cluster.write("founded");
    cluster.agree();
    let leader = cluster.lead_by(Kind::Theirs);
    cluster.order("snapshot");
    cluster.add(Kind::Ours);
    cluster.agree();
    // The newcomer, one that leads, and one that lacks the end of the log.
    cluster.remove(if leader == 1 { 2 } else { 1 });
    cluster.agree();
    cluster.members[0].kill();
    cluster.write("without-the-founder");
    cluster.members[1].kill();
    cluster.restart(0);
    cluster.write("without-the-other-kind");
    cluster.agree();
}

#[test]
#[ignore = "needs Go"]
fn a_cluster_of_theirs_becomes_one_of_ours_server_by_server() {
    let mut cluster = Cluster::found([Kind::Theirs; 3]);
    for number in 0..3 {
        cluster.write(&format!("{number}-are-ours"));
        cluster.order("snapshot");
        cluster.add(Kind::Ours);
        cluster.remove(0);
        cluster.agree();
    }
    for which in 0..cluster.members.len() {
        cluster.members[which].kill();
        cluster.write(&format!("{which}-is-down"));
        cluster.restart(which);
    }
    cluster.agree();
}
