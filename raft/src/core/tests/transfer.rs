//! Leadership transfer.

use super::*;

fn transfer(cluster: &mut Cluster, to: &str) -> RequestId {
    cluster.request("a", |request| Input::Transfer { request, to: Some(to.into()) })
}

/// Starts a transfer to `b`, which is isolated and behind.
fn pending_transfer() -> (Cluster, RequestId) {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.push("b".into());
    cluster.propose("a");
    let request = transfer(&mut cluster, "b");
    assert!(!cluster.outcomes.contains_key(&request));
    (cluster, request)
}

#[test]
fn storage_failure_during_transfer_reports_leadership_lost() {
    let (mut cluster, request) = pending_transfer();
    cluster.queue.push_back(("a".into(), Input::StorageFailed));
    cluster.run();
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::LeadershipLost));
}

#[test]
fn stale_send_failure_does_not_abort_next_transfer() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.hold_timeout_now = true;
    let first = transfer(&mut cluster, "b");
    let stale_sequence = cluster.held_requests.pop().expect("a TimeoutNow request");
    cluster.advance(500);
    assert_eq!(cluster.outcomes[&first], Outcome::Refused(Refusal::TransferFailed));
    for to in ["b", "c"] {
        let second = transfer(&mut cluster, to);
        cluster.queue.push_back(("a".into(), Input::SendFailed { to: "b".into(), sequence: stale_sequence }));
        cluster.run();
        assert!(!cluster.outcomes.contains_key(&second), "{:?}", cluster.outcomes.get(&second));
        cluster.advance(500);
    }
}

/// The target would stop being a voter once the joint configuration is left, and could then lead alongside a
/// leader that the new voters elect.
#[test]
fn transfer_to_outgoing_voter_is_rejected() {
    let mut cluster = with_two_nonvoters();
    cluster.isolated.extend(["d".into(), "e".into()]);
    let changes = vec![voter("d"), voter("e"), remove("b")];
    cluster.request("a", |request| Input::ChangeMembership { request, changes, expected: None });
    assert!(cluster.core("a").configuration().is_joint());
    let request = transfer(&mut cluster, "b");
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::InvalidTarget));
}

#[test]
fn transfer_is_immediate_and_rejects_nonvoters() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &["n"]);
    cluster.advance(200);
    cluster.change("a", ConfigurationChange::AddNonvoter { id: "n".into(), address: "n:1".into() });
    let refused = cluster.request("a", |request| Input::Transfer { request, to: Some("n".into()) });
    assert_eq!(cluster.outcomes[&refused], Outcome::Refused(Refusal::InvalidTarget));
    let request = cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    assert_eq!(cluster.outcomes[&request], Outcome::Transferred);
    assert_eq!(cluster.leader(), "b");
}

#[test]
fn l02_writes_resume_after_failed_transfer() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.isolated.push("b".into());
    cluster.propose("a");
    let request = cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    let write = cluster.propose("a");
    assert_eq!(cluster.outcomes[&write], Outcome::Refused(Refusal::TransferInProgress));
    cluster.advance(1000);
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::TransferFailed));
    let write = cluster.propose("a");
    assert!(matches!(cluster.outcomes[&write], Outcome::Proposed { .. }));
}

#[test]
fn timeout_now_is_not_sent_after_deadline() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    cluster.disk_stalled.push("b".into());
    cluster.propose("a");
    let request = cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    let limit = Config::default().election_timeout;
    cluster.advance(u64::try_from(limit.as_millis()).unwrap() - 10);
    assert!(!cluster.outcomes.contains_key(&request));
    cluster.now = cluster.now + Duration::from_millis(10);
    cluster.disk_stalled.clear();
    // Complete the writes that the stalled disk has held back.
    for (id, through) in std::mem::take(&mut cluster.writes) {
        cluster.queue.push_back((id, Input::Persisted { through }));
    }
    cluster.run();
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::TransferFailed));
    assert_eq!((cluster.leader().as_str(), cluster.core("a").term()), ("a", cluster.core("b").term()));
}

#[test]
fn e18_forged_timeout_now_is_ignored() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let term = cluster.core("a").term();
    for (from, term) in [("c", None), ("a", Some(Term(0)))] {
        let reply = ReplyToken(u64::MAX);
        // Register the request as awaiting a response: its sender, sequence number and receiver.
        cluster.replies.insert(reply, ("c".into(), Sequence(u64::MAX), "b".into()));
        let from = Peer::new(from, "x:1");
        let request = Request::TimeoutNow { term };
        cluster.queue.push_back(("b".into(), Input::request(from, request, reply, None)));
        cluster.run();
    }
    assert_eq!((cluster.leader().as_str(), cluster.core("b").term()), ("a", term));
}
