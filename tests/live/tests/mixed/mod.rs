//! Clusters that mix servers of the `raft` crate with servers of hashicorp/raft.
//!
//! Needs Go, and the module from a proxy or the cache.

mod cluster;
mod managed;

use cluster::{Cluster, Implementation};

/// Each implementation leads in turn. All servers must agree on its writes, on a member that it adds from a snapshot
/// and on that member's removal, also after the leader crashes and after all servers restart.
fn check_both_implementations_lead(first: Implementation) {
    let mut cluster = Cluster::bootstrap([first, first.other(), first]);
    for implementation in [first, first.other()] {
        cluster.transfer_leadership_to(implementation);
        cluster.write(&format!("{implementation:?}-leads"));
        cluster.wait_for_convergence();
        cluster.execute("snapshot");
        let new_server = cluster.add(implementation.other());
        cluster.wait_for_convergence();
        let restored = cluster.members[new_server].send("restore-count");
        assert_eq!(
            restored.as_deref(),
            Ok("1"),
            "the new server must restore the snapshot of {implementation:?}"
        );
        cluster.remove(new_server);
        cluster.wait_for_convergence();

        let leader = cluster.transfer_leadership_to(implementation);
        cluster.members[leader].kill();
        cluster.write(&format!("{implementation:?}-is-gone"));
        cluster.restart(leader);
        cluster.wait_for_convergence();
    }
    for member in &mut cluster.members {
        member.kill();
    }
    for server in 0..cluster.members.len() {
        cluster.restart(server);
    }
    cluster.write("after-a-restart");
    cluster.wait_for_convergence();
}

#[test]
#[ignore = "needs Go"]
fn both_implementations_lead_after_rust_bootstrap() {
    check_both_implementations_lead(Implementation::Rust);
}

#[test]
#[ignore = "needs Go"]
fn both_implementations_lead_after_hashicorp_bootstrap() {
    check_both_implementations_lead(Implementation::Hashicorp);
}

/// hashicorp/raft writes configurations without the extra fields that the `raft` crate adds to the wire format. A Rust
/// server that has missed the latest such configuration must still work with one that has it.
#[test]
#[ignore = "needs Go"]
fn server_catches_up_on_hashicorp_configuration_changes() {
    let mut cluster =
        Cluster::bootstrap([Implementation::Rust, Implementation::Hashicorp, Implementation::Rust]);
    cluster.write("initial");
    cluster.wait_for_convergence();
    let absent = 2;
    cluster.members[absent].kill();
    cluster.transfer_leadership_to(Implementation::Hashicorp);
    let new_server = cluster.add(Implementation::Rust);
    cluster.remove(new_server);
    cluster.write("changed");

    let leader = cluster.transfer_leadership_to(Implementation::Rust);
    cluster.restart(absent);
    cluster.write("back");
    cluster.wait_for_convergence();
    cluster.members[leader].kill();
    cluster.write("without-the-other");
    cluster.restart(leader);
    cluster.wait_for_convergence();
}

/// The server received its whole state from a leader that drops those extra fields, and is the only one left with the
/// latest entries.
#[test]
#[ignore = "needs Go"]
fn server_added_by_hashicorp_leader_can_lead() {
    let mut cluster =
        Cluster::bootstrap([Implementation::Rust, Implementation::Hashicorp, Implementation::Hashicorp]);
    cluster.write("initial");
    cluster.wait_for_convergence();
    let leader = cluster.transfer_leadership_to(Implementation::Hashicorp);
    cluster.execute("snapshot");
    cluster.add(Implementation::Rust);
    cluster.wait_for_convergence();
    // This leaves the new server, the leader, and a server that will miss the end of the log.
    cluster.remove(if leader == 1 { 2 } else { 1 });
    cluster.wait_for_convergence();
    cluster.members[0].kill();
    cluster.write("without-the-first");
    cluster.members[1].kill();
    cluster.restart(0);
    cluster.write("without-hashicorp");
    cluster.wait_for_convergence();
}

#[test]
#[ignore = "needs Go"]
fn hashicorp_cluster_migrates_one_server_at_a_time() {
    let mut cluster = Cluster::bootstrap([Implementation::Hashicorp; 3]);
    for number in 0..3 {
        cluster.write(&format!("{number}-migrated"));
        cluster.execute("snapshot");
        cluster.add(Implementation::Rust);
        cluster.remove(0);
        cluster.wait_for_convergence();
    }
    for server in 0..cluster.members.len() {
        cluster.members[server].kill();
        cluster.write(&format!("{server}-is-down"));
        cluster.restart(server);
    }
    cluster.wait_for_convergence();
}
