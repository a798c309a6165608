//! Single-server and joint membership changes.

use super::*;

#[test]
fn m02_concurrent_or_outdated_change_is_rejected() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.extend(["b".into(), "c".into()]);
    let first = cluster.change("a", ConfigurationChange::DemoteVoter { id: "b".into() });
    let index = cluster.core("a").configuration_index();
    let second = cluster.change("a", ConfigurationChange::DemoteVoter { id: "c".into() });
    assert!(!cluster.outcomes.contains_key(&first));
    assert_eq!(cluster.outcomes[&second], Outcome::Refused(Refusal::ChangeInProgress { index }));
    let third = cluster.request("a", |request| Input::Change {
        request,
        change: ConfigurationChange::DemoteVoter { id: "c".into() },
        expected: Some(LogIndex(1)),
    });
    assert_eq!(cluster.outcomes[&third], Outcome::Refused(Refusal::ConfigurationMoved { index }));
}

#[test]
fn joint_change_replaces_several_voters() {
    let mut cluster = with_two_nonvoters();
    let changes = vec![voter("d"), voter("e"), remove("a"), remove("b")];
    let request =
        cluster.request("a", |request| Input::ChangeMembership { request, changes, expected: None });
    let Outcome::Changed { index } = cluster.outcomes[&request] else {
        panic!("{:?}", cluster.outcomes[&request])
    };
    assert_eq!(voters(&cluster, "c"), ["c", "d", "e"]);
    assert_eq!(cluster.core("c").configuration_index(), index);
    cluster.advance(2000);
    assert!(["c", "d", "e"].contains(&cluster.leader().as_str()), "a new voter should lead");
}

#[test]
fn batch_that_needs_an_unresponsive_nonvoter_is_refused() {
    for changes in [vec![voter("n")], vec![voter("n"), remove("a")]] {
        let mut cluster = Cluster::new(&["a"], &["n"]);
        cluster.advance(100);
        cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
        cluster.advance(200);
        let batch = |request| Input::ChangeMembership { request, changes: changes.clone(), expected: None };

        cluster.isolated.push("n".into());
        cluster.advance(5000);
        let refused = cluster.request("a", batch);
        assert_eq!(cluster.outcomes.get(&refused), Some(&Outcome::Refused(Refusal::VotersUnheard)));
        cluster.propose("a");
        assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);

        cluster.isolated.clear();
        cluster.advance(1000);
        let retried = cluster.request("a", batch);
        assert!(matches!(cluster.outcomes[&retried], Outcome::Changed { .. }));
    }
}

#[test]
fn new_leader_completes_inherited_joint_change() {
    let mut cluster = with_two_nonvoters();
    cluster.isolated.extend(["d".into(), "e".into()]);
    let changes = vec![voter("d"), voter("e"), remove("b")];
    let request =
        cluster.request("a", |request| Input::ChangeMembership { request, changes, expected: None });
    assert!(cluster.core("b").configuration().is_joint());
    cluster.isolated = vec!["a".into()];
    cluster.advance(5000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::LeadershipLost));
    let leader = cluster.leader();
    assert_ne!(leader, "a");
    assert_eq!(voters(&cluster, &leader), ["a", "c", "d", "e"]);
    assert!(!cluster.core(&leader).configuration().is_joint());
}

#[test]
fn joint_change_requires_advertised_support() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["d", "e"]);
    cluster.advance(200);
    let changes = vec![voter("d"), voter("e")];
    let request =
        cluster.request("a", |request| Input::ChangeMembership { request, changes, expected: None });
    // d is not a member yet, so it has not advertised that it supports joint consensus.
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::NotSpoken { server: "d".into() }));
}

#[test]
fn new_leader_replaces_dead_predecessor_with_nonvoter() {
    let mut cluster = with_two_nonvoters();
    cluster.advance(200);
    cluster.isolated = vec!["a".into()];
    cluster.advance(5000);
    let leader = cluster.leader();
    let changes = vec![voter("d"), ConfigurationChange::DemoteVoter { id: "a".into() }];
    cluster.request(&leader, |request| Input::ChangeMembership { request, changes, expected: None });
    cluster.advance(200);
    assert_eq!(voters(&cluster, &leader), ["b", "c", "d"]);
}

#[test]
fn leader_transfers_leadership_after_removing_itself() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let request = cluster.change("a", ConfigurationChange::RemoveServer { id: "a".into() });
    assert!(matches!(cluster.outcomes[&request], Outcome::Changed { .. }));
    assert_ne!(cluster.core("a").role(), Role::Leader);
    cluster.advance(50);
    assert_ne!(cluster.leader(), "a");
}

#[test]
fn lagging_voter_reports_server_that_change_depends_on() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["d"]);
    cluster.advance(200);
    assert_eq!(cluster.core("a").lagging_voter(&[remove("b"), remove("c")]), None);
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "d".into(), address: "d:1".into() });
    assert_eq!(cluster.core("a").lagging_voter(&[voter("d"), remove("c")]), None, "d is caught up");
    cluster.isolated.extend(["c".into(), "d".into()]);
    for _ in 0..1100 {
        cluster.propose("a");
    }
    let core = cluster.core("a");
    assert_eq!(core.lagging_voter(&[remove("b")]), Some(("c".into(), 1100)), "the quorum needs c");
    assert_eq!(core.lagging_voter(&[remove("c")]), None, "a and b form a quorum");
    assert_eq!(core.lagging_voter(&[voter("d"), remove("c")]), Some(("d".into(), 1100)));
}
