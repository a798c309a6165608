//! Observers receive the events that they subscribed to.

use bytes::Bytes;
use raft::core::{Entry, EntryKind, Peer};
use raft::{Config, EntryId, LogIndex, Observation, Observer, Role, Server, ServerId, Suffrage, Term};

use crate::support::{Cluster, CommandRecorder, RaftExt as _, Stores, address, voters, with_timeout};

#[tokio::test(start_paused = true)]
async fn observers_receive_only_matching_observations() {
    let config = Config { trailing_logs: 0, ..Config::default() };
    let mut cluster = Cluster::new(&["a", "b", "c"], config).await;
    let mut all_events = cluster.servers[0].raft.observe(|_| true);
    let mut roles =
        cluster.servers[0].raft.observe(|observation| matches!(observation, Observation::Role { .. }));
    let one = voters(&["a"]);
    cluster.servers[0].raft.bootstrap(one.clone()).await.unwrap();
    let a = cluster.leader().await.raft.clone();
    let mut observed = Vec::new();
    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    a.snapshot().await.unwrap();
    // A new server needs the snapshot.
    a.add_nonvoter("c".into(), address("c").into(), None).await.unwrap();
    cluster
        .wait_for("catching up", |server| server.raft.metrics().borrow().commit_index >= LogIndex(4))
        .await;
    a.remove_server("c".into(), None).await.unwrap();
    cluster.network.isolate(address("b"));
    while !observed.iter().any(|o| matches!(o, Observation::ContactFailed { .. })) {
        observed.push(with_timeout("the observation", all_events.next()).await.unwrap());
    }

    let assert_observed = |what: &str, matches: &dyn Fn(&Observation) -> bool| {
        assert!(observed.iter().any(matches), "{what} is missing: {observed:#?}");
    };
    assert_observed("the leader role", &|o| matches!(o, Observation::Role { role: Role::Leader, .. }));
    assert_observed(
        "the leader",
        &|o| matches!(o, Observation::Leader { leader: Some(peer) } if peer.id == "a".into()),
    );
    assert_observed("readiness", &|o| matches!(o, Observation::Ready { .. }));
    let first = Observation::Configuration { index: LogIndex(1), configuration: one };
    assert_observed("the first configuration", &|o| *o == first);
    let b = Observation::PeerAdded { server: Server::nonvoter("b", address("b")) };
    assert_observed("the second server", &|o| *o == b);
    // A promotion records the voter's incarnation.
    let voter = |server: &Server| {
        server.id == "b".into() && server.suffrage == Suffrage::Voter && server.incarnation.0 > 0
    };
    assert_observed("the promotion", &|o| matches!(o, Observation::PeerChanged { server } if voter(server)));
    let c = Observation::PeerRemoved { server: Server::nonvoter("c", address("c")) };
    assert_observed("the removal", &|o| *o == c);
    assert_observed("the snapshot", &|o| matches!(o, Observation::SnapshotTaken { .. }));
    assert_observed(
        "the snapshot transfer",
        &|o| matches!(o, Observation::SnapshotSent { to } if *to == "c".into()),
    );
    assert_observed("the contact failure", &|o| *o == Observation::ContactFailed { id: "b".into() });
    let occurrences = observed.iter().filter(|o| matches!(o, Observation::ContactFailed { .. })).count();
    assert_eq!(occurrences, 1, "a contact failure should be reported once");
    assert_eq!(all_events.dropped(), 0);

    cluster.network.heal();
    cluster.servers.truncate(2);
    cluster.leader().await;
    a.shutdown().await;
    let mut count = 0;
    while let Some(observation) = with_timeout("the stream", roles.next()).await {
        assert!(matches!(observation, Observation::Role { .. }), "{observation:?}");
        count += 1;
    }
    assert!(count >= 2, "expected candidate, then leader");
    assert!(a.observe(|_| true).next().await.is_none(), "a stopped server should emit no observations");
}

async fn wait_for_observation(observer: &mut Observer, what: &str, predicate: impl Fn(&Observation) -> bool) {
    with_timeout(what, async { while !predicate(&observer.next().await.unwrap()) {} }).await;
}

#[tokio::test(start_paused = true)]
async fn observers_see_contact_changes_and_vote_requests() {
    let mut cluster = Cluster::bootstrapped(&["a"], Config::default()).await;
    cluster.add("b").await;
    let [a, b] = [0, 1].map(|position| cluster.servers[position].raft.clone());
    a.add_nonvoter("b".into(), address("b").into(), None).await.unwrap();
    let mut observer = a.observe(|_| true);
    cluster.network.isolate(address("b"));
    let id = ServerId::from("b");
    wait_for_observation(&mut observer, "the contact failure", |o| {
        *o == Observation::ContactFailed { id: id.clone() }
    })
    .await;
    cluster.network.heal();
    wait_for_observation(&mut observer, "resumed contact", |o| {
        *o == Observation::ContactResumed { id: id.clone() }
    })
    .await;

    a.add_voter("b".into(), address("b").into(), None).await.unwrap();
    let term = Term(a.stats().term.0 + 1);
    with_timeout("the transfer", a.transfer_leadership(Some("b".into()))).await.unwrap();
    let from = Peer::new("b", address("b"));
    let vote = Observation::VoteRequested { from, term, pre_vote: false };
    wait_for_observation(&mut observer, "the vote", |o| *o == vote).await;
    // The transfer returns after the vote, possibly before b knows that it won.
    b.wait_for("leadership", |m| m.role == Role::Leader).await;
    cluster.network.isolate(address("b"));
    b.wait_for("stepping down", |m| m.role != Role::Leader).await;
    let pre_vote = |o: &Observation| matches!(o, Observation::VoteRequested { pre_vote: true, .. });
    let (mut observer_a, mut observer_b) = (a.observe(pre_vote), b.observe(pre_vote));
    cluster.network.heal();
    with_timeout("a pre-vote request", async {
        tokio::select! { _ = observer_a.next() => {} _ = observer_b.next() => {} }
    })
    .await;
}

/// `TermsRunOut` warns once the term has reached half of the maximum that servers accept.
#[tokio::test(start_paused = true)]
async fn observers_are_warned_before_terms_run_out() {
    for (before, expect_warning) in [((1 << 62) - 3, false), ((1 << 62) - 1, true), ((1 << 63) - 10, true)] {
        let one = voters(&["a"]);
        let first = Entry::new(EntryId::new(1, 1), EntryKind::Configuration(one), Bytes::new());
        let builder = Stores::with_log(before, vec![first]).builder("a", CommandRecorder::default());
        let raft = builder.start().await.unwrap();
        let mut warnings = raft.observe(|observation| matches!(observation, Observation::TermsRunOut { .. }));
        raft.wait_until_ready().await;
        raft.propose("still possible").await.unwrap();
        raft.shutdown().await;
        assert_eq!(warnings.next().await.is_some(), expect_warning, "after term {before}");
    }
}

#[tokio::test(start_paused = true)]
async fn slow_observer_drops_oldest_and_counts_them() {
    let cluster = Cluster::bootstrapped(&["a"], Config { trailing_logs: 0, ..Config::default() }).await;
    let raft = &cluster.servers[0].raft;
    let mut slow = raft.observe(|_| true);
    for _ in 0..300 {
        raft.propose("x").await.unwrap();
        raft.snapshot().await.unwrap();
    }
    assert!(slow.next().await.is_some());
    assert!(slow.dropped() >= 300 - 256, "{}", slow.dropped());
}
