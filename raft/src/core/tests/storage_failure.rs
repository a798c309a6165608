//! Stalled and failed storage.

use super::*;

#[test]
fn stalled_disk_prevents_campaign_after_won_pre_vote() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    let write_started = cluster.now;
    let b = cluster.cores.get_mut(&ServerId::from("b")).expect("a server");
    let election_deadline = b.next_wake();
    let disk_stall_limit = election_deadline.since(write_started) + Duration::from_millis(10);
    b.reload(&Config { disk_stall_limit, ..Config::default() });
    // All initial voters have the same incarnation.
    let (term, incarnation) = (b.term(), b.incarnation());
    let mut effects = Vec::new();
    b.step(election_deadline, Input::Tick, &mut effects);
    let pre_vote = effects.iter().find_map(|effect| match effect {
        Effect::Send { to, sequence, request: Request::PreVote { .. }, .. } if to.id == "c".into() => {
            Some(*sequence)
        }
        _ => None,
    });
    let sequence = pre_vote.expect("a pre-vote request before the stall limit");
    let response = Response::PreVote { term, granted: true, incarnation, is_empty: false };
    let late = election_deadline + Duration::from_millis(20);
    b.step(late, Input::Response { from: "c".into(), sequence, response }, &mut effects);
    assert_eq!(b.term(), term);
}

#[test]
fn storage_failure_ends_leadership_and_rejects_proposals() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.queue.push_back(("a".into(), Input::StorageFailed));
    cluster.run();
    assert_eq!(cluster.core("a").role(), Role::Follower);
    let refused = cluster.propose("a");
    assert_eq!(cluster.outcomes[&refused], Outcome::Refused(Refusal::StorageFailed));
    cluster.advance(2000);
    assert_ne!(cluster.leader(), "a");
}

#[test]
fn storage_failure_suppresses_due_election() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let late = cluster.now + Duration::from_secs(5);
    let mut effects = Vec::new();
    cluster.cores.get_mut(&ServerId::from("b")).expect("a server").step(
        late,
        Input::StorageFailed,
        &mut effects,
    );
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Send { .. })), "{effects:?}");
    assert_eq!(cluster.core("b").role(), Role::Follower);
}
