//! Elections and step-down.

use super::*;

#[test]
fn bootstrapped_server_is_elected_and_commits() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    assert_eq!(cluster.leader(), "a");
    cluster.propose("a");
    assert_eq!(cluster.core("a").commit_index(), cluster.core("a").last().index);
    let behind = cluster.core("b").commit_index();
    assert!(behind < cluster.core("a").commit_index(), "the commit index is sent with the next entries");
    cluster.propose("a");
    assert!(cluster.core("b").commit_index() > behind);
    cluster.advance(10);
    for core in cluster.cores.values() {
        assert_eq!(core.commit_index(), cluster.core("a").last().index);
        assert_eq!(core.leader().map(|l| l.id.as_str()), Some("a"));
    }
}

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

#[test]
fn leader_lease_timeout_speeds_up_step_down() {
    for (limit, role) in [(None, Role::Leader), (Some(Duration::from_millis(150)), Role::Follower)] {
        let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
        cluster.advance(200);
        let config = Config { leader_lease_timeout: limit, ..Config::default() };
        cluster.cores.get_mut(&ServerId::from("a")).expect("a server").reload(&config);
        cluster.isolated.push("a".into());
        cluster.advance(300);
        assert_eq!(cluster.core("a").role(), role);
        cluster.advance(1500);
        assert_ne!(cluster.core("a").role(), Role::Leader);
    }
}
