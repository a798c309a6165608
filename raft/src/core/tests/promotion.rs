//! Promotion to voter, with and without waiting for the server to catch up.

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
fn unchecked_promotion_completes_on_first_response() {
    let mut cluster = with_unreachable_server();
    let request = cluster.change("a", voter("n"));
    cluster.advance(1000);
    assert!(!cluster.outcomes.contains_key(&request));
    cluster.isolated.clear();
    cluster.advance(1000);
    let index = cluster.core("a").configuration_index();
    assert_eq!(cluster.outcomes[&request], Outcome::Changed { index });
    assert_eq!(voters(&cluster, "a"), ["a", "n"]);
    assert!(cluster.core("a").configuration().is_voter_as(&"n".into(), cluster.core("n").incarnation()));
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

/// Each transfer fails after more time than an unresponsive server is allowed.
#[test]
fn promotion_tolerates_limited_snapshot_failures() {
    for failures in [1, 15] {
        let mut cluster = Cluster::new(&["a"], &["n"]);
        cluster.advance(100);
        cluster.cores.get_mut(&"a".into()).expect("a server").config.trailing_logs = 0;
        replication::snapshot(&mut cluster);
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
