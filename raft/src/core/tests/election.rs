//! Elections and step-down.

use super::*;

#[test]
fn isolated_leader_steps_down_and_rejoins_without_disruption() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.push("a".into());
    cluster.advance(3000);
    let leader = cluster.leader();
    let term = cluster.core(&leader).term();
    assert_ne!(leader, "a");
    assert_eq!(cluster.core("a").role(), Role::Candidate);
    assert!(cluster.core("a").term() < term, "pre-vote keeps the isolated server's term");
    cluster.isolated.clear();
    cluster.advance(1000);
    assert_eq!((cluster.leader(), cluster.core(&leader).term()), (leader, term));
}

#[test]
fn campaign_succeeds_after_forget_leader() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.queue.push_back(("b".into(), Input::Campaign));
    cluster.run();
    assert_eq!(cluster.leader(), "a", "followers of a live leader reject pre-votes");
    cluster.queue.push_back(("c".into(), Input::ForgetLeader));
    cluster.queue.push_back(("b".into(), Input::Campaign));
    cluster.run();
    assert_eq!(cluster.leader(), "b", "c forgot its leader, so it can vote");
    let term = cluster.core("b").term();
    cluster.queue.push_back(("b".into(), Input::ForgetLeader));
    cluster.queue.push_back(("b".into(), Input::Campaign));
    cluster.run();
    assert_eq!(
        (cluster.leader(), cluster.core("b").term()),
        ("b".to_owned(), term),
        "a leader ignores both inputs"
    );
}
