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
fn higher_term_from_non_target_reports_leadership_lost() {
    let (mut cluster, request) = pending_transfer();
    let response = cluster.core("c").append_response(false, LogIndex(0));
    let Response::Append { success, last_log, features, incarnation, .. } = response else {
        panic!("{response:?}");
    };
    let term = cluster.core("a").term().next();
    let response = Response::Append { term, success, last_log, features, incarnation };
    cluster
        .queue
        .push_back(("a".into(), Input::Response { from: "c".into(), sequence: Sequence(0), response }));
    cluster.run();
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::LeadershipLost));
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
    let early = cluster.held_requests.pop().expect("a TimeoutNow request");
    cluster.advance(500);
    assert_eq!(cluster.outcomes[&first], Outcome::Refused(Refusal::TransferFailed));
    for to in ["b", "c"] {
        let second = transfer(&mut cluster, to);
        cluster.queue.push_back(("a".into(), Input::SendFailed { to: "b".into(), sequence: early }));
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
