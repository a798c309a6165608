//! When a membership change, a promotion or a sender with another cluster id is accepted.

use raft_types::{ClusterId, ConfigurationError};

use super::scripted::*;
use super::*;

const ASSIGNED: ClusterId = ClusterId::assigned(9 << 32);

fn add_voter(server: &mut Scripted, Peer { id, address }: Peer) -> Option<Outcome> {
    server.ask(|request| Input::AddVoter { request, id, address, expected: None })
}

#[test]
fn bootstrap_validates_the_configuration_and_keeps_its_cluster_id() {
    let mut server = Scripted::start(Persisted::default());
    let invalid = Refusal::Invalid(ConfigurationError::RepeatedId { id: "b".into() });
    let outcomes = [members(&["a", "b", "b"], &[]), three_voters()]
        .map(|configuration| server.ask(|request| Input::Bootstrap { request, configuration }).unwrap());
    assert_eq!(
        (outcomes, server.core.cluster()),
        ([Outcome::Refused(invalid), Outcome::Bootstrapped], Some(CLUSTER))
    );
}

#[test]
fn change_needs_a_ready_leader_a_valid_result_and_no_transfer() {
    let mut server = Scripted::follower(&[], 1);
    server.elect();
    assert_eq!(server.change(remove("c")), Some(Outcome::Refused(Refusal::NotReady)));
    server.acknowledge(&["b", "c"]);
    assert_eq!(server.change(voter("b")), Some(Outcome::Changed { index: LogIndex(1) }));
    let Some(Outcome::Refused(refusal)) = add_voter(&mut server, Peer::new("d", "")) else {
        panic!("accepted")
    };
    assert_eq!(refusal.to_string(), ConfigurationError::EmptyAddress { id: "d".into() }.to_string());
    server.transfer_to("b");
    assert_eq!(server.change(remove("c")), Some(Outcome::Refused(Refusal::TransferInProgress)));
}

#[test]
fn m04_joint_configuration_lasts_until_it_is_committed_itself() {
    let mut server = Scripted::leader_of(members(&["a", "b", "c"], &["d"]));
    server.propose(1);
    server.ask(|request| Input::ChangeMembership {
        request,
        changes: vec![voter("d"), remove("c")],
        expected: None,
    });
    server.take_latest_request("b");
    server.respond("b", server.append_response("b", true, 3));
    assert_eq!((server.core.commit_index(), server.core.configuration().is_joint()), (LogIndex(3), true));
    server.acknowledge(&["c", "d"]);
    assert_eq!(server.outcomes, [Outcome::Changed { index: LogIndex(5) }]);
}

#[test]
fn promotion_waits_until_the_server_is_a_committed_member() {
    let mut server = Scripted::leader();
    add_voter(&mut server, peer("d"));
    server.acknowledge(&["d"]);
    assert!(!server.is_voter("d"));
    server.acknowledge(&["b", "d"]);
    assert_eq!(server.outcomes, [Outcome::Changed { index: LogIndex(4) }]);
}

#[test]
fn unchecked_promotion_waits_only_for_a_response() {
    let mut server = Scripted::leader();
    server.small_mtu = &["d"];
    server.change(voter("d"));
    server.run_until(100, &["b", "c"]);
    assert!(!server.is_voter("d"));
    server.run_until(200, &["b", "c", "d"]);
    assert_eq!(server.outcomes, [Outcome::Changed { index: LogIndex(4) }]);
}

#[test]
fn promotion_fails_after_ten_election_timeouts_without_progress() {
    for peers in [&["b", "c"][..], &["b", "c", "d"]] {
        let mut server = Scripted::leader();
        server.small_mtu = &["d"];
        add_voter(&mut server, peer("d"));
        server.run_until(4000, peers);
        assert_eq!(server.outcomes, []);
        server.run_until(4050, peers);
        assert_eq!(
            server.outcomes,
            [Outcome::Refused(Refusal::NotCaughtUp { server: "d".into(), behind: 3 })]
        );
    }
}

#[test]
fn slow_disk_is_not_mistaken_for_a_backlog() {
    let mut server = Scripted::leader_of(members(&["a", "b", "c"], &["d"]));
    server.run_until(2000, &["b", "c", "d"]);
    server.propose(1);
    add_voter(&mut server, peer("d"));
    server.propose(1);
    server.take_latest_request("d");
    server.run_until(2500, &["b", "c"]);
    server
        .unanswered
        .retain(|(.., request)| matches!(request, Request::Append { entries, .. } if !entries.is_empty()));
    server.acknowledge(&["d"]);
    assert!(server.is_voter("d"));
}

#[test]
fn change_depends_on_a_lagging_server_only_if_that_is_promoted_or_needed() {
    for (lag, change, lagging) in [
        (2, voter("d"), None),
        (3, voter("d"), Some("c")),
        (3, remove("d"), None),
        (3, remove("b"), Some("c")),
    ] {
        let mut server = Scripted::leader_of(members(&["a", "b", "c"], &["d"]));
        server.core.config.append_entries_max = 2;
        server.propose(lag);
        server.acknowledge(&["b"]);
        assert_eq!(server.core.lagging_voter(&[change]), lagging.map(|id| (id.into(), 3)));
    }
}

#[test]
fn replaced_voter_is_promoted_again_once_it_is_demoted_responds_and_replicates() {
    let mut server = Scripted::leader_of(members(&["a", "b", "d"], &["c"]));
    let voters_at = |server: &mut Scripted, millis| server.tick_at(millis).configuration().voters_count();
    server.replaced = Some("d");
    server.run_until(50, &["b", "c", "d"]);
    assert_eq!(server.events.last(), Some(&Event::NotCounted { id: "d".into() }));
    assert_eq!(["b", "d"].map(|id| server.view(id).counted), [true, false]);
    server.run_until(200, &["c", "d"]);
    assert_eq!(voters_at(&mut server, 200), 2, "the demotion is not committed");
    server.acknowledge(&["b", "c", "d"]);
    assert_eq!(voters_at(&mut server, 1000), 2, "it is silent");
    server.acknowledge(&["b", "c", "d"]);
    server.propose(1);
    let sequence = server.take_latest_request("d");
    server.step(Input::SendFailed { to: "d".into(), sequence });
    assert_eq!(voters_at(&mut server, 1050), 2, "it is being probed");
    server.acknowledge(&["b", "c", "d"]);
    server.propose(1);
    server.tick_at(1450);
    assert_eq!(["d", "c"].map(|id| server.is_voter(id)), [true, false]);
}

#[test]
fn member_that_never_responded_does_not_delay_the_demotion_of_a_replaced_voter() {
    let mut server = Scripted::start(disk(members(&["a", "b", "d"], &["c"]), &[], 0));
    server.elect();
    server.acknowledge(&["b", "d"]);
    server.replaced = Some("d");
    server.run_until(100, &["b", "d"]);
    assert!(!server.is_voter("d"));
}

#[test]
fn other_cluster_id_is_accepted_only_while_no_committed_entry_is_at_risk() {
    for (configuration, own, terms, commit, (id, address), theirs, is_accepted) in [
        (three_voters(), CLUSTER.0, &[][..], 0, ("b", "x:1"), OTHER_CLUSTER, true),
        (three_voters(), CLUSTER.0, &[], 0, ("z", "z:1"), OTHER_CLUSTER, false),
        (three_voters(), CLUSTER.0, &[2], 0, ("b", "x:1"), OTHER_CLUSTER, false),
        (three_voters(), CLUSTER.0, &[2], 0, ("b", "b:1"), OTHER_CLUSTER, true),
        (three_voters(), CLUSTER.0, &[2], 2, ("b", "b:1"), OTHER_CLUSTER, false),
        (three_voters(), 0, &[2], 0, ("b", "x:1"), ASSIGNED, true),
        (three_voters(), 0, &[2], 2, ("z", "z:1"), ASSIGNED, false),
        (members(&["b", "c"], &[]), 0, &[2], 2, ("z", "z:1"), ASSIGNED, true),
    ] {
        let core = Scripted::start(disk(configuration.with_raw_cluster_id(own), terms, commit)).core;
        let accepts = core.accepts_peer(&Peer::new(id, address), Some(ExpectedPeer::in_cluster(theirs.0)));
        assert_eq!(accepts, is_accepted, "{own} {terms:?} {commit} {id} {address}");
        assert!(core.accepts_cluster(None), "other implementations send no id");
    }
}

#[test]
fn candidate_with_only_the_first_entry_accepts_the_id_that_a_member_reports() {
    for (terms, commit, theirs, is_accepted) in [
        (&[][..], 0, OTHER_CLUSTER, true),
        (&[2], 0, OTHER_CLUSTER, false),
        (&[], 1, OTHER_CLUSTER, false),
        (&[], 0, ASSIGNED, false),
    ] {
        let mut server = Scripted::follower(terms, commit);
        server.step(Input::Campaign);
        assert_eq!(server.core.learn_from_refusal(&"b".into(), Some(theirs)), is_accepted);
        assert_eq!(
            server.core.accepts_sender(&"z".into(), Some(ExpectedPeer::in_cluster(theirs.0))),
            is_accepted
        );
    }
}

#[test]
fn separately_bootstrapped_server_asks_for_the_whole_log() {
    for expected_peer in [Some(ExpectedPeer::in_cluster(OTHER_CLUSTER.0)), None] {
        let mut server = Scripted::follower(&[], 0);
        server.expected_peer = expected_peer;
        assert_eq!(
            (server.append(2, (1, 1), &[entry(2, 2)]), server.core.last()),
            (Some((false, 0)), EntryId::new(1, 1))
        );
    }
}

#[test]
fn cluster_id_is_assigned_once_every_member_has_the_leaders_first_entry() {
    for (small_mtu, is_assigned) in [(&["c"][..], false), (&[], true)] {
        let mut server = Scripted::start(disk(three_voters().with_raw_cluster_id(0), &[], 0));
        server.small_mtu = small_mtu;
        server.elect();
        assert_eq!(server.run_until(100, &["b", "c"]).cluster().is_some(), is_assigned);
    }
}
