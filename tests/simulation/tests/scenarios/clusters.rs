//! Two clusters whose servers, disks and addresses get mixed up, and legacy clusters (bootstrapped without a cluster
//! id) that are assigned one.

use raft::core::{EntryKind, ExpectedPeer, Request};
use raft::{ClusterId, ConfigurationChange, EntryId, LogIndex, Term};
use simulation::options::Options;
use simulation::world::World;

use crate::{change_completed, commit, other_than, seconds};

/// Two fault-free clusters, each with a leader and committed entries. The first is in a much higher term.
fn two_clusters(voters: usize, other_voters: usize) -> World {
    let other = Options { seed: 2, ..Options::fault_free(other_voters, 0) };
    let mut world =
        World::new(Options { other_cluster: Some(Box::new(other)), ..Options::fault_free(voters, 0) });
    raise_term(&mut world, 8);
    commit_in_both(&mut world);
    world.run_for(seconds(1));
    world
}

/// Raises the term by restarting the leader `times` times.
fn raise_term(world: &mut World, times: u64) {
    for _ in 0..times {
        let leader = world.leader();
        world.crash(leader);
        world.start(leader);
    }
    world.leader();
}

fn commit_in_both(world: &mut World) {
    let commit_entries = |world: &mut World| {
        let leader = world.leader();
        commit(world, leader, 3);
    };
    commit_entries(world);
    world.in_other_cluster(commit_entries);
    world.assert_no_failure();
}

fn other_cluster_terms(world: &World) -> Vec<Term> {
    let other = world.other_cluster.as_ref().expect("another cluster");
    (0..other.servers.len()).map(|node| other.core(node).term()).collect()
}

fn foreign_requests(world: &World) -> u64 {
    let other = world.other_cluster.as_ref().expect("another cluster");
    other.counter("clusters: foreign requests") + world.counter("clusters: foreign requests")
}

/// Ends all faults and asserts that each cluster has exactly the writes that it acknowledged.
fn assert_both_converge(mut world: World) {
    assert!(foreign_requests(&world) > 0, "no request crossed between the clusters");
    commit_in_both(&mut world);
    world.assert_converges();
}

#[test]
fn m16_server_added_to_another_cluster_keeps_its_own() {
    let mut world = two_clusters(3, 5);
    let terms = other_cluster_terms(&world);
    for (foreign, as_voter) in [(3, false), (4, true)] {
        let leader = world.leader();
        world.add_foreign_server(leader, foreign, as_voter);
        world.run_for(seconds(3));
        assert_eq!(other_cluster_terms(&world), terms, "the other cluster's terms must not change");
    }
    assert_both_converge(world);
}

/// A cluster that was bootstrapped by an older version and now runs this one.
fn legacy_cluster(voters: usize, spares: usize) -> World {
    World::new(Options { legacy_bootstrap: true, ..Options::fault_free(voters, spares) })
}

fn id(world: &World, node: usize) -> Option<ClusterId> {
    world.core(node).cluster()
}

/// Waits until all running members have the same assigned cluster id, and returns it.
fn wait_for_cluster_id(world: &mut World) -> ClusterId {
    world.wait_for("all members have the same cluster id", |world| {
        let ids: Vec<_> = (0..world.servers.len())
            .filter(|node| world.servers[*node].is_up() && !world.core(*node).configuration().is_empty())
            .map(|node| id(world, node))
            .collect();
        ids[0].is_some_and(ClusterId::is_assigned) && ids.iter().all(|other| *other == ids[0])
    });
    id(world, world.servers.iter().position(|server| server.is_up()).expect("a running server"))
        .expect("ensured by the preceding wait")
}

/// Whether a request carries the entry that assigns an id to a legacy cluster.
fn assigns_cluster_id(request: &Request) -> bool {
    let Request::Append { entries, .. } = request else { return false };
    entries.iter().any(|entry| {
        let EntryKind::Configuration(members) = &entry.kind else { return false };
        members.cluster().is_some_and(ClusterId::is_assigned)
    })
}

#[test]
fn m16_membership_changes_during_id_assignment() {
    let mut world = legacy_cluster(3, 1);
    world.hold_requests = Some(Box::new(|_, _, request| assigns_cluster_id(request)));
    world.wait_for("a leader generates an id", |world| (0..3).any(|node| id(world, node).is_some()));
    let leader = (0..3).find(|node| id(&world, *node).is_some()).expect("ensured by the preceding wait");
    assert!(world.core(leader).commit_index() < world.core(leader).configuration_index());
    let peer = world.servers[3].peer.clone();
    let request = world
        .change_membership(leader, ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address });
    world.deliver_held_messages();
    world.wait_for("the change commits", |world| change_completed(world, request));
    let assigned = wait_for_cluster_id(&mut world);
    world.wait_for("the new server has the id", |world| id(world, 3) == Some(assigned));
    assert!(world.core(3).commit_index() > LogIndex(0));
    world.assert_converges();
}

#[test]
fn m16_leader_crashing_during_id_assignment_adopts_successor_id() {
    let mut world = legacy_cluster(3, 0);
    world.request_filter = Some(Box::new(|_, _, request| !assigns_cluster_id(request)));
    world.wait_for("a leader generates an id", |world| (0..3).any(|node| id(world, node).is_some()));
    let first = (0..3).find(|node| id(&world, *node).is_some()).expect("ensured by the preceding wait");
    let generated = id(&world, first);
    world.run_for(seconds(1) / 10);
    world.crash(first);
    world.request_filter = None;
    let leader = world.leader();
    commit(&mut world, leader, 3);
    world.run_for(seconds(3));
    assert_eq!(id(&world, leader), None, "the crashed server may hold a different id");
    world.start(first);
    assert_ne!(Some(wait_for_cluster_id(&mut world)), generated, "the first id was never committed");
    world.assert_converges();
}

/// A documented limit. The entries that assign the id and add the server reach only that server.
#[test]
fn server_with_abandoned_id_joins_only_after_wipe() {
    let mut world = legacy_cluster(3, 1);
    world.request_filter = Some(Box::new(|_, to, request| to == 3 || !assigns_cluster_id(request)));
    world.wait_for("a leader generates an id", |world| (0..3).any(|node| id(world, node).is_some()));
    let first = (0..3).find(|node| id(&world, *node).is_some()).expect("ensured by the preceding wait");
    let peer = world.servers[3].peer.clone();
    let addition = ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address };
    world.change_membership(first, addition.clone());
    world.wait_for("the new server has the id", |world| id(world, 3).is_some());
    world.crash(first);
    world.run_for(seconds(3));
    world.request_filter = None;
    world.start(first);
    let leader = world.leader();
    world.wait_for("the next id is assigned", |world| id(world, leader).is_some());
    let request = world.change_membership(leader, addition);
    world.wait_for("the change commits", |world| change_completed(world, request));
    world.run_for(seconds(3));
    assert_ne!(id(&world, 3), id(&world, leader));
    world.assert_converges();
    assert_eq!(world.counter("servers emptied for a missed cluster id"), 1);
}

/// The others ignore the server's vote requests, so they would never learn its term in time if it kept raising that.
#[test]
fn unreached_initial_voter_with_short_timeout_prevents_no_election() {
    let config = raft::Config { pre_vote: false, election_timeout: seconds(2), ..raft::Config::default() };
    let options = Options { distinct_cluster_ids: true, config: config.clone(), ..Options::fault_free(3, 0) };
    let mut world = World::new(options);
    world.request_filter = Some(Box::new(|from, to, _| from != 2 && to != 2));
    let leader = world.leader();
    commit(&mut world, leader, 3);
    world.run_for(seconds(1));
    let short = seconds(1) / 5;
    world.reload_config(2, &raft::Config { election_timeout: short, ..config });
    world.servers[2].election_timeout = short;
    world.run_for(seconds(30));
    world.crash(leader);
    (world.servers[leader].permanently_down, world.servers[leader].replaced) = (true, true);
    world.assert_converges();
}

/// Right after bootstrap, a server with an old disk sends a request under the third member's name.
#[test]
fn m16_initial_voter_with_leader_keeps_acknowledged_entries() {
    let mut world = World::new(Options::fault_free(3, 0));
    world.request_filter = Some(Box::new(|_, _, request| !matches!(request, Request::Append { .. })));
    world.wait_for("a leader is elected", |world| (0..3).any(|node| world.leads(node)));
    let leader = (0..3).find(|node| world.leads(*node)).expect("ensured by the preceding wait");
    let follower = other_than(&world, &[leader]);
    let third = other_than(&world, &[leader, follower]);
    let value = world.propose(leader);
    // The follower stores the entry but does not learn that it is committed.
    world.request_filter = Some(Box::new(move |_, to, request| match request {
        Request::Append { commit, .. } => to == follower && *commit == LogIndex(0),
        _ => true,
    }));
    world.wait_for("the write is acknowledged", |world| world.acknowledged(value));
    assert_eq!(world.core(follower).commit_index(), LogIndex(0));
    let (term, last) = (world.core(follower).term(), world.core(follower).last());
    // The request carries a different cluster id (`epoch`).
    let expected_peer = ExpectedPeer { epoch: ClusterId::bootstrapped(7 << 32).0, ..ExpectedPeer::default() };
    let request = Request::Append {
        term: Term(term.0 + 9),
        prev: EntryId::default(),
        entries: Vec::new(),
        commit: LogIndex(0),
    };
    world.inject_request_expecting(third, follower, request, Some(expected_peer));
    world.run_for(seconds(1) / 100);
    assert_eq!((world.core(follower).term(), world.core(follower).last()), (term, last));
    world.assert_converges();
}
