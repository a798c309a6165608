//! Quorum reads, leader leases, and the followers' promise behind a lease.

use super::*;

/// Injects a vote or pre-vote request, and returns whether it is granted.
pub(super) fn granted(cluster: &mut Cluster, at: &str, from: &str, request: Request) -> bool {
    let now = cluster.now;
    let core = cluster.cores.get_mut(&at.into()).expect("a server");
    let (from, reply) = (Peer::new(from, format!("{from}:1")), ReplyToken(u64::MAX));
    let mut effects = Vec::new();
    core.step(now, Input::request(from, request, reply, None), &mut effects);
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
fn l06_higher_term_without_leader_keeps_lease_promise() {
    let mut cluster = with_leases();
    cluster.isolated.push("a".into());
    let term = cluster.core("b").term().next();
    let response = Response::Vote { term, granted: false, incarnation: Incarnation::BOOTSTRAP };
    cluster
        .queue
        .push_back(("b".into(), Input::Response { from: "c".into(), sequence: Sequence(0), response }));
    cluster.run();
    assert_eq!((cluster.core("b").term(), cluster.core("b").leader()), (term, None));
    let last = cluster.core("b").last();
    let pre_vote = Request::PreVote { term: term.next(), last };
    let vote = Request::Vote { term: term.next(), last, transfer: false };
    assert!(!granted(&mut cluster, "b", "c", pre_vote.clone()));
    assert!(!granted(&mut cluster, "b", "c", vote.clone()));
    assert!(granted(&mut cluster, "b", "a", pre_vote.clone()), "the lease holder may get the vote");
    cluster.now = cluster.now + Config::default().election_timeout;
    assert!(granted(&mut cluster, "b", "c", pre_vote));
    assert!(granted(&mut cluster, "b", "c", vote));
}

#[test]
fn lease_promise_blocks_requested_campaign() {
    let mut cluster = with_leases();
    cluster.queue.push_back(("b".into(), Input::Campaign));
    cluster.run();
    assert_eq!((cluster.core("b").role(), cluster.leader().as_str()), (Role::Follower, "a"));
    cluster.isolated.push("a".into());
    cluster.now = cluster.now + Config::default().election_timeout;
    cluster.queue.push_back(("b".into(), Input::Campaign));
    cluster.run();
    assert_eq!(cluster.core("b").role(), Role::Leader);
}

/// A hashicorp/raft leader sends no term, so its `TimeoutNow` may predate the current lease.
#[test]
fn timeout_now_without_term_is_ignored_with_leases() {
    for leases in [false, true] {
        let mut cluster = if leases { with_leases() } else { Cluster::new(&["a", "b", "c"], &[]) };
        cluster.advance(200);
        let reply = ReplyToken(u64::MAX);
        cluster.replies.insert(reply, ("a".into(), Sequence(u64::MAX), "b".into()));
        let (from, request) = (Peer::new("a", "a:1"), Request::TimeoutNow { term: None });
        cluster.queue.push_back(("b".into(), Input::request(from, request, reply, None)));
        cluster.run();
        assert_eq!(cluster.leader(), if leases { "a" } else { "b" });
    }
}

#[test]
fn reads_wait_for_quorum() {
    let mut cluster = Cluster::new(&["a", "b", "c"], &[]);
    cluster.advance(200);
    let served = cluster.request("a", |request| Input::Read { request });
    assert_eq!(cluster.outcomes[&served], Outcome::Read { index: cluster.core("a").commit_index() });
    cluster.isolated.extend(["b".into(), "c".into()]);
    let waiting = cluster.request("a", |request| Input::Read { request });
    assert!(!cluster.outcomes.contains_key(&waiting));
    cluster.advance(1000);
    assert_eq!(cluster.outcomes[&waiting], Outcome::Refused(Refusal::NotLeader { leader: None }));
}

#[test]
fn sending_timeout_now_revokes_lease_for_term() {
    let mut cluster = with_leases();
    assert!(matches!(lease(&mut cluster, "a"), Some(Outcome::LeaseRead { .. })));
    cluster.isolated.push("b".into());
    let request = cluster.request("a", |request| Input::Transfer { request, to: Some("b".into()) });
    assert_eq!(cluster.outcomes[&request], Outcome::Refused(Refusal::TransferFailed));
    cluster.advance(100);
    assert!(matches!(lease(&mut cluster, "a"), Some(Outcome::Read { .. })), "expected a quorum read");
}

#[test]
fn e15_l06_restarted_server_withholds_votes_for_lease_duration() {
    let config = Config { lease_reads: true, ..Config::default() };
    let hard_state = HardState { term: Term(1), ..HardState::default() };
    let voters = Configuration::new(["b", "c"].map(|id| Server::voter(id, format!("{id}:1"))).to_vec());
    let first = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(voters), Bytes::new());
    let persisted = Persisted { hard_state, entries: vec![first], ..Persisted::default() };
    let me = Peer::new("b", "b:1");
    let mut core = RaftCore::restore(me, &config, 1, Time::ZERO, persisted, &mut Vec::new())
        .expect("valid persisted state");
    let mut grants_vote = |now: Time, transfer| {
        let request = Request::Vote { term: Term(2), last: EntryId::new(1, 1), transfer };
        let mut effects = Vec::new();
        let input = Input::request(Peer::new("c", "c:1"), request, ReplyToken(1), None);
        core.step(now, input, &mut effects);
        core.hard_state().voted_for.is_some()
    };
    assert!(!grants_vote(Time::from_millis(399), false));
    assert!(grants_vote(Time::from_millis(399), true));
}

#[test]
fn lease_lasts_only_as_long_as_the_followers_promise() {
    let mut cluster = with_leases();
    cluster.cores.get_mut(&"a".into()).unwrap().config.election_timeout = Duration::from_secs(5);
    cluster.advance(100);
    let remaining = |cluster: &Cluster| cluster.core("a").lease().unwrap().since(cluster.now);
    assert!((250..400).contains(&remaining(&cluster).as_millis()));
    for (id, has_lease) in [("b", true), ("c", false)] {
        cluster.cores.get_mut(&id.into()).unwrap().withhold_promises();
        cluster.advance(400);
        let read = lease(&mut cluster, "a");
        assert_eq!(matches!(read, Some(Outcome::Read { .. })), !has_lease, "{read:?}");
    }
}
