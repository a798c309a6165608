//! What the actor publishes, and how often.

use super::*;
use crate::core::ExpectedPeer;
use crate::driver::metrics::LeadershipPublisher;
use crate::driver::observe::observers::Observers;
use crate::driver::observe::publisher::Publisher;
use crate::driver::observe::watchers::MetricsPublisher;
use crate::transport::SendError;
use crate::{Leadership, Observation, Role};

async fn observations(change: impl FnOnce(&mut Actor)) -> Vec<Observation> {
    let mut actor = actor();
    let source;
    (actor.observers, source) = Observers::new(actor.core.configuration());
    let mut observer = source
        .observe(Box::new(|it| !matches!(it, Observation::Role { .. } | Observation::Configuration { .. })));
    change(&mut actor);
    drop(actor);
    let mut all = Vec::new();
    while let Some(observation) = observer.next().await {
        all.push(observation);
    }
    all
}

#[tokio::test(start_paused = true)]
async fn observers_learn_only_of_own_step_downs_and_of_members() {
    let mut servers = meta(BASE).configuration.servers().to_vec();
    let server = Server::nonvoter("b", "b");
    servers[1] = server.clone();
    let observed = observations(|Actor { observers, .. }| {
        observers.role_changed(Role::Leader, Term(3));
        observers.contact_failed(&"removed".into(), &SendError::TimedOut);
        observers.configuration_changed(BASE.index, &Configuration::new(servers));
        observers.stepped_down(Term(3), "own");
        observers.stepped_down(Term(4), "deposed");
    });
    let stepped_down = Observation::SteppedDown { term: Term(3), reason: "own" };
    assert_eq!(observed.await, [Observation::PeerChanged { server }, stepped_down]);
}

#[tokio::test(start_paused = true)]
async fn foreign_peer_is_reported_once_unless_it_may_still_learn_the_cluster_id() {
    // The time, the sender and its cluster. Only x is not a member.
    let requests =
        [(0, "b", 0), (0, "c", 0), (0, "d", 7), (0, "x", 0), (1, "d", 7), (399, "b", 0), (400, "c", 0)];
    let observed = observations(|actor| {
        for (now, id, cluster) in requests {
            actor.now = Time::from_millis(now);
            actor.reject_foreign_peer(peer(id), Some(ExpectedPeer::in_cluster(cluster)), Responder::new().0);
        }
    });
    let report = |(id, theirs)| Observation::OtherCluster { server: peer(id), own: Some(CLUSTER), theirs };
    assert_eq!(observed.await, [("d", Some(ClusterId(7))), ("x", None), ("c", None)].map(report));
}

#[tokio::test(start_paused = true)]
async fn routine_metrics_are_published_at_a_limited_rate() {
    let (actor, at) = (actor_after(&[|it| campaign(it, true)]), Time::from_millis);
    let (leadership, shown) = LeadershipPublisher::new();
    let mut publisher = Publisher::new(MetricsPublisher::new(actor.current_metrics(), false), leadership);
    publisher.mark_changed();
    for now in [1000, 2000] {
        let published = (0..20).filter(|_| {
            let is_due = publisher.is_due(at(now));
            is_due.then(|| publisher.publish(at(now), &actor.core, actor.current_metrics())).is_some()
        });
        assert!((1..20).contains(&published.count()), "at {now} ms");
    }
    let idle_wake = publisher.next_wake(false);
    assert!(publisher.next_wake(true) < idle_wake, "progress of the state machine is published sooner");
    publisher.mark_behind();
    assert!(publisher.next_wake(false) < idle_wake, "so is an update that a subscriber lacks");
    assert_eq!(*shown.borrow(), Some(Leadership::Leader { term: Term(3) }));
    publisher.publish_stopped(&actor.current_metrics());
    assert_eq!(*shown.borrow(), Some(Leadership::Follower { leader: None }));
}
