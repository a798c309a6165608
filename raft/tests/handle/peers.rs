//! Calls of servers that may not be members, and what their failures cause.

use std::sync::mpsc;
use std::time::Duration;

use raft::core::{Peer, Sequence};
use raft::transport::{Incoming, SendError};
use raft::{ChangeError, Config, ConfigurationChange, IdentifyError, Observation, compat};
use tokio::time::{Instant, sleep, timeout};

use crate::support::logs::capture_thread;
use crate::support::{
    Cluster, CommandRecorder, HookedTransport, NEVER, RaftExt as _, Stores, address, start_single,
};

const MOMENT: Duration = Duration::from_millis(30);

/// The voters a and b, and the transport of a, which leads.
async fn hooked() -> (Cluster, HookedTransport) {
    let mut cluster = Cluster::in_memory(Config::default());
    let transport = HookedTransport::new(&cluster.network, "a");
    cluster
        .add_with("a", Stores::default(), CommandRecorder::default(), |it| {
            it.transport(transport.clone()).meeting_timeout(NEVER)
        })
        .await;
    (cluster.with_voters(&["b"]).await, transport)
}

fn additions(ids: [&str; 2]) -> Vec<ConfigurationChange> {
    ids.map(|id| ConfigurationChange::AddNonvoter { id: id.into(), address: address(id).into() }).into()
}

#[tokio::test(start_paused = true)]
async fn leader_probes_each_new_server_until_an_election_timeout_has_passed() {
    let (mut cluster, transport) = hooked().await;
    cluster.add("empty").await;
    let foreign =
        start_single(cluster.builder("x", &Stores::default(), CommandRecorder::default()).await).await;
    let (leader, start) = (&cluster["a"].raft, Instant::now());
    let (own, theirs) = (leader.stats().cluster, foreign.stats().cluster);
    let mut observer = leader.observe(|it| matches!(it, Observation::OtherCluster { .. }));
    let result = leader.change_membership(additions(["empty", "x"]), None).await;
    assert_eq!(
        (result, start.elapsed()),
        (Err(ChangeError::OtherCluster { server: "x".into(), own, theirs }), Duration::ZERO)
    );
    assert_eq!(
        observer.next().await,
        Some(Observation::OtherCluster { server: Peer::new("x", "x:1"), own, theirs })
    );
    let on_follower = cluster["b"].raft.change_membership(additions(["empty", "x"]), None).await;
    assert!(matches!(on_follower, Err(ChangeError::NotLeader { .. })));

    let (sender, probed) = mpsc::channel();
    transport.set_filter(move |to, _, request| {
        request.term() != Some(raft::Term(0)) || sender.send(to.id.clone()).is_err()
    });
    leader.change_membership(additions(["y", "z"]), None).await.unwrap();
    assert_eq!(probed.try_iter().collect::<Vec<_>>(), [raft::ServerId::from("y")]);
}

#[tokio::test(start_paused = true)]
async fn member_is_identified_unless_it_has_failed_or_too_many_calls_wait() {
    let (cluster, transport) = hooked().await;
    let call = |id: &'static str| {
        cluster["a"].raft.spawn(async move |raft| raft.identify(id.into(), address(id).into()).await)
    };
    // Its id is the address of c. One rejection causes no pause.
    let other = cluster.start("c:1", Stores::default()).await;
    assert!(!call("c").await.unwrap().unwrap());
    other.raft.shutdown().await;
    assert!(matches!(call("c").await.unwrap(), Err(IdentifyError::NoResponse(_))));

    transport.set_filter(|to, _, _| to.id.as_str() == "b");
    let waiting = ["silent"; 256].map(call);
    sleep(MOMENT).await;
    assert!(matches!(call("b").await.unwrap(), Err(IdentifyError::Overloaded)));
    waiting[0].abort();
    assert!(call("b").await.unwrap().unwrap() && !waiting[1].is_finished());

    cluster["a"].raft.transfer_leadership(None).await.unwrap();
    cluster["b"].raft.propose("panic").await.unwrap_err();
    sleep(MOMENT).await;
    assert!(matches!(call("b").await.unwrap(), Err(IdentifyError::NoResponse(_))));
}

#[tokio::test(start_paused = true)]
async fn full_queue_or_late_probe_is_no_loss_of_contact() {
    let (cluster, transport) = hooked().await;
    let mut observer = cluster["a"].raft.observe(|it| matches!(it, Observation::ContactFailed { .. }));
    // Probes have the upper half of the sequence numbers.
    for (sequence, reason, is_loss) in [
        (1, SendError::QueueFull { to: "b".into() }, false),
        (u64::MAX, SendError::TimedOut, false),
        (1, SendError::TimedOut, true),
    ] {
        transport.inject(Incoming::SendFailed { to: "b".into(), sequence: Sequence(sequence), reason });
        assert_eq!(timeout(MOMENT, observer.next()).await.is_ok(), is_loss);
    }
    cluster.stop("b").await;
    sleep(3 * MOMENT).await;
    let mut observer = cluster["a"].raft.observe(|it| matches!(it, Observation::ContactResumed { .. }));
    transport.inject(Incoming::Response {
        from: "b".into(),
        sequence: Sequence(u64::MAX),
        response: raft::core::Response::TimeoutNow,
    });
    timeout(MOMENT, observer.next()).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn rival_and_lagging_server_are_logged_once() {
    let ((cluster, transport), logs) = (hooked().await, capture_thread());
    let (leader, count) =
        (&cluster["a"].raft, |text| logs.take().iter().filter(|line| line.contains(text)).count());
    leader.add_voter("down".into(), "down:1".into(), None).await.unwrap_err();
    assert_eq!(count("not catching up"), 1);
    let reason = SendError::OtherCluster { cluster: leader.stats().cluster.map(|own| own.successor(1)) };
    transport.inject(Incoming::SendFailed { to: "down".into(), sequence: Sequence(1), reason });
    sleep(10 * MOMENT).await;
    assert_eq!(count("may have another history"), 1);
}

#[tokio::test(start_paused = true)]
async fn peer_api_promotes_a_member_and_removes_the_leader_last() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = &cluster["a"].raft;
    let demoted = leader.demote_voter("c".into(), None).await.unwrap();
    assert_eq!(compat::add_peer(leader, "b:1".into()).await, Ok(demoted));
    compat::set_peers(leader, &["c:1".into()]).await.unwrap();
    let members = cluster["c"].raft.wait_until_ready().await.configuration.clone();
    assert_eq!((members.servers().len(), members.is_voter(&"c".into())), (1, true));
}

#[tokio::test(start_paused = true)]
async fn peer_api_does_not_rely_on_an_uncommitted_configuration() {
    let (cluster, transport) = hooked().await;
    let leader = &cluster["a"].raft;
    transport.set_filter(|_, _, request| !matches!(request, raft::core::Request::Append { .. }));
    leader.spawn(async |raft| raft.add_nonvoter("c".into(), "c:1".into(), None).await);
    let index =
        leader.wait_for("the change", |metrics| !metrics.configuration_committed).await.configuration_index;
    assert_eq!(compat::add_peer(leader, "b:1".into()).await, Err(ChangeError::ChangeInProgress { index }));
}

#[tokio::test(start_paused = true)]
async fn peer_api_confirms_a_voter_while_no_change_is_possible() {
    let cluster = Cluster::bootstrapped(&["a", "b", "c"], Config::default()).await;
    let leader = &cluster["a"].raft;
    cluster.stop("b").await;
    leader.barrier().await.unwrap();
    let (_, added) =
        tokio::join!(leader.transfer_leadership(Some("b".into())), compat::add_peer(leader, "c:1".into()));
    assert_eq!(added, Ok(leader.configuration().index));
}
