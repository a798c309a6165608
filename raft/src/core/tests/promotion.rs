//! Promotion to voter, with and without catch-up.

use super::*;

fn with_unreachable_server() -> Cluster {
    let mut cluster = Cluster::new(&["a"], &["n", "m"]);
    cluster.advance(100);
    cluster.isolated.push("n".into());
    cluster
}

#[test]
fn failed_promotion_is_not_resumed_on_reconnect() {
    let mut cluster = with_unreachable_server();
    let request = cluster.change("a", voter("n"));
    cluster.advance(5000);
    assert!(matches!(cluster.outcomes[&request], Outcome::Refused(Refusal::NotCaughtUp { .. })));
    let index = cluster.core("a").configuration_index();
    cluster.isolated.clear();
    cluster.advance(5000);
    assert_eq!(cluster.core("n").last(), cluster.core("a").last(), "n should replicate as a non-voter");
    assert_eq!(
        (voters(&cluster, "a"), cluster.core("a").configuration_index()),
        (vec!["a".to_owned()], index)
    );
}

#[test]
fn promotion_rechecks_expected_configuration() {
    let mut cluster = with_unreachable_server();
    let expected = Some(cluster.core("a").configuration_index());
    let request = cluster.request("a", |request| Input::Change { request, change: voter("n"), expected });
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "m".into(), address: "m:1".into() });
    let index = cluster.core("a").configuration_index();
    cluster.isolated.clear();
    cluster.advance(1000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::ConfigurationMoved { index }));
    assert_eq!(voters(&cluster, "a"), ["a"]);
}

/// Each snapshot transfer fails after ten seconds, which is longer than a promotion waits for an unresponsive server.
#[test]
fn promotion_tolerates_limited_snapshot_failures() {
    for failures in [1, 15] {
        let mut cluster = Cluster::new(&["a"], &["n"]);
        cluster.advance(100);
        cluster.cores.get_mut(&"a".into()).expect("a server").config.trailing_logs = 0;
        take_snapshot(&mut cluster);
        cluster.hold_snapshots = true;
        let request = add_voter(&mut cluster, "n");
        for _ in 0..failures {
            cluster.advance(10_000);
            let Some(sequence) = cluster.held_requests.pop() else { break };
            cluster.queue.push_back(("a".into(), Input::SendFailed { to: "n".into(), sequence }));
            cluster.run();
        }
        cluster.hold_snapshots = false;
        cluster.advance(2000);
        let promoted = matches!(cluster.outcomes[&request], Outcome::Changed { .. });
        assert_eq!(promoted, failures == 1, "{:?}", cluster.outcomes[&request]);
    }
}

fn add_voter(cluster: &mut Cluster, id: &str) -> RequestId {
    let leader = cluster.leader();
    cluster.request(&leader, |request| Input::AddVoter {
        request,
        id: id.into(),
        address: format!("{id}:1").into(),
        expected: None,
    })
}

/// Fault `m06` of `tests/simulation/catalogue.md`: a server that never responds becomes a voter.
#[test]
fn m06_unresponsive_server_is_not_promoted_and_blocks_nothing() {
    let mut cluster = Cluster::new(&["a", "b"], &["n"]);
    cluster.advance(200);
    cluster.isolated.push("n".into());
    let request = add_voter(&mut cluster, "n");
    let other = add_voter(&mut cluster, "n");
    assert!(
        matches!(cluster.outcomes[&other], Outcome::Refused(Refusal::ChangeInProgress { .. })),
        "only one promotion may be pending"
    );
    for _ in 0..20 {
        cluster.advance(100);
        let before = cluster.core("a").commit_index();
        cluster.propose("a");
        assert!(cluster.core("a").commit_index() > before, "commits should continue");
    }
    let meanwhile =
        cluster.change("a", ConfigurationChange::AddNonvoter { id: "x".into(), address: "x:1".into() });
    assert!(matches!(cluster.outcomes[&meanwhile], Outcome::Changed { .. }), "other changes should succeed");
    assert_eq!(cluster.outcomes.get(&request), None);
    cluster.advance(3000);
    let Outcome::Refused(Refusal::NotCaughtUp { server, behind }) = &cluster.outcomes[&request] else {
        panic!("{:?}", cluster.outcomes[&request]);
    };
    assert_eq!((server.as_str(), *behind), ("n", cluster.core("a").last().index.0));
    assert!(!cluster.core("a").configuration().is_voter(&"n".into()));
    assert_eq!((cluster.leader(), cluster.core("a").term()), ("a".to_owned(), Term(2)));
}

#[test]
fn slow_server_is_not_promoted_after_ten_rounds() {
    let mut cluster = Cluster::new(&["a"], &["b"]);
    let one_at_a_time = Config { append_entries_max: 1, inflight_max: 1, ..Config::default() };
    cluster.cores.get_mut(&"a".into()).expect("a server").reload(&one_at_a_time);
    cluster.advance(100);
    for _ in 0..10 {
        cluster.propose("a");
    }
    cluster.disk_stalled.push("b".into());
    let request = add_voter(&mut cluster, "b");
    let mut rounds = 0;
    while !cluster.outcomes.contains_key(&request) {
        // Each iteration completes only the earlier writes of `b`, so it stays one second behind the leader.
        let writes = std::mem::take(&mut cluster.writes);
        cluster.propose("a");
        cluster.advance(100);
        for (id, through) in writes {
            cluster.queue.push_back((id, Input::Persisted { through }));
        }
        cluster.run();
        rounds += 1;
        assert!(rounds < 600, "the promotion should have failed by now");
    }
    assert!(
        matches!(&cluster.outcomes[&request], Outcome::Refused(Refusal::NotCaughtUp { .. })),
        "{rounds} rounds"
    );
    assert!(rounds >= 100, "{rounds} rounds");
}

#[test]
fn catch_up_ends_on_removal_or_leadership_loss() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["n"]);
    cluster.advance(200);
    cluster.isolated.push("n".into());
    let request = add_voter(&mut cluster, "n");
    cluster.change("a", ConfigurationChange::RemoveServer { id: "n".into() });
    assert!(matches!(cluster.outcomes[&request], Outcome::Refused(Refusal::ConfigurationMoved { .. })));
    let request = add_voter(&mut cluster, "n");
    cluster.isolated.push("a".into());
    cluster.advance(2000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::LeadershipLost));
}
