//! Two clusters whose servers, disks and addresses are taken for each other's, and clusters of an older version that get an id
//! (M16).

use raft::core::{EntryKind, ExpectedPeer, Request};
use raft::{ClusterId, ConfigurationChange, EntryId, LogIndex, Suffrage, Term};
use simulation::options::Options;
use simulation::world::World;

use crate::{changed, commit, other_than, seconds};

/// A calm cluster with another one beside it. Both have a leader, and something committed; ours is in a much newer term.
fn two_clusters(ours: usize, theirs: usize) -> World {
    let other = Options { seed: 2, ..Options::fault_free(theirs, 0) };
    let mut world = World::new(Options { neighbour: Some(Box::new(other)), ..Options::fault_free(ours, 0) });
    in_newer_terms(&mut world, 8);
    go_on(&mut world);
    world.run_for(seconds(1));
    world
}

/// Its leader restarts this often.
fn in_newer_terms(world: &mut World, times: u64) {
    for _ in 0..times {
        let leader = world.leader();
        world.crash(leader);
        world.start(leader);
    }
    world.leader();
}

/// Both clusters commit something.
fn go_on(world: &mut World) {
    let both = |world: &mut World| {
        let leader = world.leader();
        commit(world, leader, 3);
    };
    both(world);
    world.in_neighbour(both);
    world.assert_no_failure();
}

/// In which terms the servers of the other cluster are.
fn their_terms(world: &World) -> Vec<Term> {
    let other = world.neighbour.as_ref().expect("another cluster");
    (0..other.servers.len()).map(|node| other.core(node).term()).collect()
}

fn requests_of_strangers(world: &World) -> u64 {
    let other = world.neighbour.as_ref().expect("another cluster");
    other.count("clusters: foreign requests") + world.count("clusters: foreign requests")
}

/// Ends all mistakes: both clusters have everything that they acknowledged, and nothing else.
fn part(mut world: World) {
    assert!(requests_of_strangers(&world) > 0, "they never met");
    go_on(&mut world);
    world.assert_converges();
}

#[test]
fn m16_a_server_that_is_added_to_another_cluster_stays_in_its_own() {
    let mut world = two_clusters(3, 5);
    let terms = their_terms(&world);
    for (stranger, votes) in [(3, false), (4, true)] {
        let leader = world.leader();
        world.add_foreign_server(leader, stranger, votes);
        world.run_for(seconds(3));
        assert_eq!(their_terms(&world), terms, "nobody there takes notice");
    }
    part(world);
}

#[test]
fn m16_a_trial_server_in_a_new_term_takes_no_member_of_a_cluster_over() {
    let mut world = two_clusters(1, 3);
    in_newer_terms(&mut world, 20);
    let terms = their_terms(&world);
    assert!(world.core(0).term() > terms[1], "the trial server has the higher term");
    world.add_foreign_server(0, 1, false);
    world.run_for(seconds(3));
    assert_eq!(their_terms(&world), terms, "nobody there takes notice");
    part(world);
}

#[test]
fn m16_two_servers_that_get_each_others_addresses_stay_in_their_clusters() {
    let mut world = two_clusters(3, 3);
    let mut their_leader = 0;
    world.in_neighbour(|other| their_leader = other.leader());
    let leader = world.leader();
    let node = other_than(&world, &[leader, their_leader]);
    world.swap_addresses(node);
    let terms = their_terms(&world);
    world.run_for(seconds(3));
    assert_eq!(their_terms(&world), terms, "nobody there takes notice");
    world.in_neighbour(|other| {
        let leader = other.leader();
        tell_address(other, leader, node);
    });
    tell_address(&mut world, leader, node);
    part(world);
}

#[test]
fn m16_a_founder_that_restarts_before_it_learns_of_a_commit_stays_in_its_cluster() {
    let other = Options { seed: 2, ..Options::fault_free(3, 0) };
    let mut world = World::new(Options { neighbour: Some(Box::new(other)), ..Options::fault_free(3, 0) });
    // Server 2 neither leads nor learns a commit index.
    world.filter = Some(Box::new(|from, to, request| {
        from != 2
            && !(to == 2 && matches!(request, Request::Append { commit, .. } if *commit > LogIndex::ZERO))
    }));
    world.in_neighbour(|other| {
        other.filter = Some(Box::new(|from, _, _| from != 2));
        in_newer_terms(other, 4);
        other.filter = None;
    });
    world
        .wait_for("it stores the first leader's entry", |w| w.servers[2].disk.log.last().index > LogIndex(1));
    let before = (id(&world, 2), world.core(2).term());
    world.swap_addresses(2);
    assert_eq!(world.core(2).commit_index(), LogIndex::ZERO);
    world.run_for(seconds(3));
    assert_eq!((id(&world, 2), world.core(2).term()), before);
    world.swap_addresses(2);
    world.filter = None;
    part(world);
}

/// Somebody tells the others where a server is now.
fn tell_address(world: &mut World, leader: usize, node: usize) {
    let peer = world.servers[node].peer.clone();
    let change = ConfigurationChange::AddVoter { id: peer.id, address: peer.address };
    let request = world.change_membership(leader, change);
    world.wait_for("its address changes", |world| changed(world, request));
}

/// Two of three machines get the disks of the other cluster's machines of the same names. To its cluster a server is its disk.
#[test]
fn m16_a_cluster_with_two_disks_of_another_one_goes_on_with_its_own() {
    let mut world = two_clusters(3, 3);
    for node in [1, 2] {
        world.swap_addresses(node);
    }
    world.run_for(seconds(10));
    for node in [1, 2] {
        world.swap_addresses(node);
    }
    part(world);
}

/// A cluster that was founded by an older version, and this one's servers now.
fn of_an_older_version(voters: usize, spares: usize) -> World {
    World::new(Options { legacy_bootstrap: true, ..Options::fault_free(voters, spares) })
}

fn id(world: &World, node: usize) -> Option<ClusterId> {
    world.core(node).cluster()
}

/// Everybody learns the same id, one that was given.
fn named(world: &mut World) -> ClusterId {
    world.wait_for("all have one id", |world| {
        let ids: Vec<_> = (0..world.servers.len())
            .filter(|node| world.servers[*node].is_up() && !world.core(*node).configuration().is_empty())
            .map(|node| id(world, node))
            .collect();
        ids[0].is_some_and(ClusterId::is_assigned) && ids.iter().all(|other| *other == ids[0])
    });
    id(world, world.servers.iter().position(|server| server.is_up()).expect("one is up")).expect("just seen")
}

#[test]
fn m16_a_cluster_of_an_older_version_gets_an_id_once_all_members_are_there() {
    let mut world = of_an_older_version(3, 0);
    world.crash(2);
    let leader = world.leader();
    commit(&mut world, leader, 3);
    world.run_for(seconds(3));
    assert_eq!(id(&world, leader), None, "the one that is away may not understand it");
    world.start(2);
    let given = named(&mut world);
    for node in 0..3 {
        world.crash(node);
        world.start(node);
    }
    world.leader();
    assert_eq!(named(&mut world), given, "it is kept");
    world.assert_converges();
}

/// Whether a request brings an id to a cluster that had none.
fn names(request: &Request) -> bool {
    let Request::Append { entries, .. } = request else { return false };
    entries.iter().any(|entry| {
        matches!(&entry.kind, EntryKind::Configuration(members) if members.cluster().is_some_and(ClusterId::is_assigned))
    })
}

#[test]
fn m16_who_was_away_when_the_cluster_got_its_id_hears_of_it_from_a_member() {
    let mut world = of_an_older_version(3, 0);
    let leader = world.leader();
    let away = other_than(&world, &[leader]);
    let third = other_than(&world, &[leader, away]);
    world.filter = Some(Box::new(move |_, to, request| to != away || !names(request)));
    world.wait_for("two of three know the id", |world| {
        id(world, third).is_some()
            && world.core(third).commit_index() >= world.core(third).configuration_index()
    });
    commit(&mut world, leader, 3);
    world.crash(away);
    world.run_for(seconds(1));
    world.filter = None;
    // Only with it there is a quorum.
    world.crash(leader);
    world.start(away);
    let leader = world.leader();
    commit(&mut world, leader, 3);
    named(&mut world);
    world.assert_converges();
}

#[test]
fn m16_a_voter_that_missed_the_id_follows_a_leader_that_joined_later() {
    let mut world = of_an_older_version(3, 1);
    let leader = world.leader();
    let away = other_than(&world, &[leader, 3]);
    world.filter = Some(Box::new(move |_, to, request| to != away || !names(request)));
    world.wait_for("the leader has drawn an id", |world| id(world, leader).is_some());
    assert_eq!(id(&world, away), None);
    world.crash(away);
    world.filter = None;
    commit(&mut world, leader, 3);
    let request = world.add_voter(leader, 3);
    world.wait_for("the new server gets a vote", |world| changed(world, request));
    let request = world.transfer_leadership(leader, Some(3));
    world.wait_for("it leads", |world| world.workload.outcome(request).is_some() && world.leads(3));
    world.run_for(seconds(1));
    world.start(away);
    named(&mut world);
    assert!(world.leads(3));
    world.assert_converges();
}

#[test]
fn m16_members_change_while_the_cluster_gets_its_id() {
    let mut world = of_an_older_version(3, 1);
    world.hold = Some(Box::new(|_, _, request| names(request)));
    world.wait_for("a leader has drawn an id", |world| (0..3).any(|node| id(world, node).is_some()));
    let leader = (0..3).find(|node| id(&world, *node).is_some()).expect("just seen");
    assert!(world.core(leader).commit_index() < world.core(leader).configuration_index());
    let peer = world.servers[3].peer.clone();
    let request = world
        .change_membership(leader, ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address });
    world.release();
    world.wait_for("the change is made", |world| changed(world, request));
    let given = named(&mut world);
    world.wait_for("the new one has it", |world| id(world, 3) == Some(given));
    assert!(world.core(3).commit_index() > LogIndex(0));
    world.assert_converges();
}

#[test]
fn m16_a_leader_that_dies_while_it_gives_the_cluster_an_id_takes_the_next_ones() {
    let mut world = of_an_older_version(3, 0);
    world.filter = Some(Box::new(|_, _, request| !names(request)));
    world.wait_for("a leader has drawn an id", |world| (0..3).any(|node| id(world, node).is_some()));
    let first = (0..3).find(|node| id(&world, *node).is_some()).expect("just seen");
    let drawn = id(&world, first);
    world.run_for(seconds(1) / 10);
    world.crash(first);
    world.filter = None;
    let leader = world.leader();
    commit(&mut world, leader, 3);
    world.run_for(seconds(3));
    assert_eq!(id(&world, leader), None, "the one that is away may hold another");
    world.start(first);
    assert_ne!(Some(named(&mut world)), drawn, "it was never committed");
    world.assert_converges();
}

/// The joiner reads the history from its beginning, in which the leader was no member.
#[test]
fn m16_a_joiner_reads_how_the_cluster_had_no_id_from_a_leader_that_came_later() {
    let mut options = Options { legacy_bootstrap: true, ..Options::fault_free(3, 2) };
    options.config.append_entries_max = 1;
    let mut world = World::new(options);
    let leader = world.leader();
    let request = world.add_voter(leader, 3);
    world.wait_for("it gets a vote", |world| changed(world, request));
    named(&mut world);
    let request = world.transfer_leadership(leader, Some(3));
    world.wait_for("it leads", |world| world.workload.outcome(request).is_some() && world.leads(3));
    world.leader();
    let request = world.add_voter(3, 4);
    world.wait_for("the next one gets a vote", |world| changed(world, request));
    assert_eq!(world.suffrage(4), Some(Suffrage::Voter));
    named(&mut world);
    world.assert_converges();
}

/// An old disk under the name of the third member, just when the cluster is founded.
#[test]
fn m16_a_founder_keeps_what_it_acknowledged_while_it_hears_its_leader() {
    let mut world = World::new(Options::fault_free(3, 0));
    world.filter = Some(Box::new(|_, _, request| !matches!(request, Request::Append { .. })));
    world.wait_for("somebody leads", |world| (0..3).any(|node| world.leads(node)));
    let leader = (0..3).find(|node| world.leads(*node)).expect("just seen");
    let follower = other_than(&world, &[leader]);
    let third = other_than(&world, &[leader, follower]);
    let value = world.propose(leader);
    // The follower takes it, and is not told that it is committed.
    world.filter = Some(Box::new(move |_, to, request| match request {
        Request::Append { commit, .. } => to == follower && *commit == LogIndex(0),
        _ => true,
    }));
    world.wait_for("its client is answered", |world| world.acknowledged(value));
    assert_eq!(world.core(follower).commit_index(), LogIndex(0));
    let (term, last) = (world.core(follower).term(), world.core(follower).last());
    let regard = ExpectedPeer { epoch: ClusterId::bootstrapped(7 << 32).0, ..ExpectedPeer::default() };
    let request = Request::Append {
        term: Term(term.0 + 9),
        prev: EntryId::default(),
        entries: Vec::new(),
        commit: LogIndex(0),
    };
    world.inject_as(third, follower, request, Some(regard));
    world.run_for(seconds(1) / 100);
    assert_eq!((world.core(follower).term(), world.core(follower).last()), (term, last));
    world.assert_converges();
}

#[test]
fn m16_founders_that_each_drew_an_id_become_one_cluster() {
    let mut world = World::new(Options { distinct_cluster_ids: true, ..Options::fault_free(3, 0) });
    let drawn: Vec<_> = (0..3).map(|node| id(&world, node)).collect();
    assert!(drawn[0].is_some_and(ClusterId::is_bootstrapped) && drawn[0] != drawn[1] && drawn[1] != drawn[2]);
    let leader = world.leader();
    commit(&mut world, leader, 3);
    world.run_for(seconds(1));
    for node in 0..3 {
        assert_eq!(id(&world, node), drawn[leader], "the first leader's");
    }
    world.assert_converges();
}

/// Each bootstrap member generated its own cluster id. One is down until a server that joined later leads.
#[test]
fn m16_a_late_bootstrap_member_follows_a_leader_that_it_does_not_know() {
    let mut world = World::new(Options { distinct_cluster_ids: true, ..Options::fault_free(3, 1) });
    world.run_for(std::time::Duration::from_millis(10));
    world.crash(1);
    let first = world.leader();
    let promotion = world.add_voter(first, 3);
    world.wait_for("the new server votes", |world| changed(world, promotion));
    world.transfer_leadership(first, Some(3));
    world.wait_for("the new server leads", |world| world.leads(3));
    world.start(1);
    world.assert_converges();
}
