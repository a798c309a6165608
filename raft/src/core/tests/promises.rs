//! Leases bind whoever answered the leader.

use super::*;

/// A request that nobody sent, and whether it is granted.
pub(super) fn granted(net: &mut Net, at: &str, from: &str, request: Request) -> bool {
    let now = net.now;
    let core = net.cores.get_mut(&at.into()).expect("a server");
    let (from, reply) = (Peer::new(from, format!("{from}:1")), ReplyToken(u64::MAX));
    let mut effects = Vec::new();
    core.step(now, Input::Request { from, request, reply, regard: None }, &mut effects);
    let through = effects.iter().find_map(|effect| match effect {
        Effect::Persist(write) => Some(write.id),
        _ => None,
    });
    if let Some(through) = through {
        core.step(now, Input::Persisted { through }, &mut effects);
    }
    effects.iter().any(|effect| {
        matches!(
            effect,
            Effect::Respond {
                response: Response::Vote { granted: true, .. } | Response::PreVote { granted: true, .. },
                ..
            }
        )
    })
}

#[test]
fn a_newer_term_in_which_nobody_leads_ends_no_promise() {
    let mut net = with_leases();
    net.isolated.push("a".into());
    let term = net.core("b").term().next();
    let response = Response::Vote { term, granted: false, incarnation: Incarnation::BOOTSTRAP };
    net.queue.push_back(("b".into(), Input::Response { from: "c".into(), sequence: Sequence(0), response }));
    net.run();
    assert_eq!((net.core("b").term(), net.core("b").leader()), (term, None));
    let last = net.core("b").last();
    let pre_vote = Request::PreVote { term: term.next(), last };
    let vote = Request::Vote { term: term.next(), last, transfer: false };
    assert!(!granted(&mut net, "b", "c", pre_vote.clone()));
    assert!(!granted(&mut net, "b", "c", vote.clone()));
    assert!(granted(&mut net, "b", "a", pre_vote.clone()), "it is bound to this one");
    net.now = net.now + Config::default().election_timeout;
    assert!(granted(&mut net, "b", "c", pre_vote));
    assert!(granted(&mut net, "b", "c", vote));
}

#[test]
fn who_promised_a_lease_does_not_campaign_even_if_told_to() {
    let mut net = with_leases();
    net.queue.push_back(("b".into(), Input::Campaign));
    net.run();
    assert_eq!((net.core("b").role(), net.leader().as_str()), (Role::Follower, "a"));
    net.isolated.push("a".into());
    net.now = net.now + Config::default().election_timeout;
    net.queue.push_back(("b".into(), Input::Campaign));
    net.run();
    assert_eq!(net.core("b").role(), Role::Leader);
}

/// A hashicorp/raft leader names no term, so its TimeoutNow may be of a term before the lease.
#[test]
fn a_timeout_now_without_a_term_is_obeyed_only_where_there_are_no_leases() {
    for leases in [false, true] {
        let mut net = if leases { with_leases() } else { Net::new(&["a", "b", "c"], &[]) };
        net.pass(200);
        let reply = ReplyToken(u64::MAX);
        net.replies.insert(reply, ("a".into(), Sequence(u64::MAX), "b".into()));
        let (from, request) = (Peer::new("a", "a:1"), Request::TimeoutNow { term: None });
        net.queue.push_back(("b".into(), Input::Request { from, request, reply, regard: None }));
        net.run();
        assert_eq!(net.leader(), if leases { "a" } else { "b" });
    }
}

/// Whoever handed over, be it for a moment, may have clients that look at its state until their lease ends,
/// and a restore may reach it before a quorum has it.
#[test]
fn nobody_restores_while_clients_of_an_earlier_leader_may_read_by_lease() {
    for heirs in [&["b"][..], &["b", "a"]] {
        let mut net = with_leases();
        let Some(Outcome::LeaseRead { until, .. }) = lease(&mut net, "a") else { panic!("a lease") };
        for heir in heirs {
            let from = net.leader();
            net.request(&from, |request| Input::Transfer { request, to: Some((*heir).into()) });
            assert_eq!(net.leader(), *heir);
        }
        assert!(net.now < until);
        let leader = net.leader();
        let begun = net.request(&leader, |request| Input::BeginRestore { request, above: LogIndex(0) });
        while net.now < until {
            assert_eq!(net.outcomes.get(&begun), None, "at {}, until {until}", net.now);
            net.pass(10);
        }
        net.pass(400);
        assert!(matches!(net.outcomes[&begun], Outcome::RestoreBegun { .. }));
    }
}
