//! Clocks that go backwards, which violates the contract of `RaftCore::step`.
//!
//! The prefix `l06` is the id of this fault, clock errors under leases, in `tests/simulation/catalogue.md`.

use super::*;

const STEP: Duration = Duration::from_millis(1);

/// Steps one server with a time in the past.
fn rewind_clock(cluster: &mut Cluster, id: &str, by: Duration) {
    let now = cluster.now - by;
    cluster.cores.get_mut(&id.into()).expect("a server").step(now, Input::Tick, &mut Vec::new());
}

/// Requests a lease read, and returns whether it was served under the lease rather than after a quorum round.
fn reads_by_lease(cluster: &mut Cluster, at: &str) -> bool {
    let outcome = lease(cluster, at);
    assert!(matches!(outcome, Some(Outcome::LeaseRead { .. } | Outcome::Read { .. })), "{outcome:?}");
    matches!(outcome, Some(Outcome::LeaseRead { .. }))
}

#[test]
fn l06_clock_rewind_disables_lease_until_next_term() {
    let mut cluster = with_leases();
    assert!(reads_by_lease(&mut cluster, "a"));
    rewind_clock(&mut cluster, "a", STEP);
    assert_eq!(cluster.core("a").lease(), None);
    for _ in 0..3 {
        assert!(
            !reads_by_lease(&mut cluster, "a"),
            "the lease should stay revoked after the clock catches up"
        );
        cluster.advance(500);
    }
    for successor in ["b", "a"] {
        let leader = cluster.leader();
        cluster.request(&leader, |request| Input::Transfer { request, to: Some(successor.into()) });
        cluster.advance(100);
        assert!(reads_by_lease(&mut cluster, successor));
    }
}

/// Requests sent while the clock is behind get a send time that is too late.
#[test]
fn l06_leader_elected_during_clock_rewind_has_no_lease() {
    for behind in [false, true] {
        let single_voter = Configuration::new(vec![Server::voter("a", "a:1")]);
        let first = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(single_voter), Bytes::new());
        let hard_state = HardState { term: Term(1), ..HardState::default() };
        let persisted = Persisted { hard_state, entries: vec![first], ..Persisted::default() };
        let config = Config { lease_reads: true, ..Config::default() };
        let (me, mut effects) = (Peer::new("a", "a:1"), Vec::new());
        let mut core = RaftCore::restore(me, &config, 1, Time::ZERO, persisted, &mut effects)
            .expect("valid persisted state");
        let now = Time::ZERO + config.election_timeout * 3;
        core.step(now, Input::Tick, &mut effects);
        while !core.is_ready() {
            let write = effects.iter().rev().find_map(|effect| match effect {
                Effect::Persist(write) => Some(write.id),
                _ => None,
            });
            let through = write.expect("a write of the vote or of the first entry");
            let voted = core.role() == Role::Candidate;
            let reported = if behind && voted { now - STEP } else { now };
            core.step(reported, Input::Persisted { through }, &mut effects);
        }
        assert_eq!(core.lease().is_none(), behind);
    }
}

#[test]
fn l06_clock_rewind_does_not_shorten_lease_promise() {
    let mut cluster = with_leases();
    let last = cluster.core("b").last();
    let request = Request::PreVote { term: cluster.core("b").term().next(), last };
    let until = cluster.now + Config::default().election_timeout;
    cluster.isolated.push("a".into());
    rewind_clock(&mut cluster, "b", Duration::from_millis(100));
    while cluster.now < until {
        assert!(!leases::granted(&mut cluster, "b", "c", request.clone()), "at {}", cluster.now);
        cluster.now = cluster.now + Duration::from_millis(10);
    }
    assert!(leases::granted(&mut cluster, "b", "c", request));
}
