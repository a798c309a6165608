//! A voter that was removed for its silence comes back while others are about to fail. In paused time.

use std::time::Duration;

use autopilot::config::RemovalPolicy;
use autopilot::error::RemoveServerError;
use autopilot::overrides::Actor;
use autopilot::testing::{FakeApplication, FakeCluster, runtime_clock};
use autopilot::{Autopilot, Config, EventKind, KnownServer, NodeStatus, Server, ServerId, Term};
use tokio::time::sleep;

/// Five voters, of which autopilot has removed the last one for its silence.
async fn four_of_five() -> (FakeCluster, FakeApplication, Autopilot) {
    let ids = ["n1", "n2", "n3", "n4", "n5"];
    let cluster = FakeCluster::new(ids.map(|id| Server::voter(id, format!("{id}.test:8300"))).to_vec());
    let application = FakeApplication::knowing(&ids);
    let removal = RemovalPolicy { floor_from_size: false, ..RemovalPolicy::default() };
    application.set_config(Some(Config { removal, ..Config::default() }));
    let builder = Autopilot::builder(cluster.clone(), application.clone()).clock(runtime_clock());
    let autopilot = builder.start(Term(1)).await;
    sleep(Duration::from_secs(20)).await;
    application.status("n5", NodeStatus::Failed);
    cluster.silent("n5", Duration::from_secs(60));
    sleep(Duration::from_secs(60)).await;
    assert_eq!(cluster.voters().len(), 4, "it was removed");
    (cluster, application, autopilot)
}

#[tokio::test(start_paused = true)]
async fn a_voter_is_missed_until_somebody_says_that_it_is_not_wanted_back() {
    let (_, _, autopilot) = four_of_five().await;
    assert_eq!(autopilot.state().stable_size, Some(5));
    let alice = autopilot.acting_as(Actor::named("alice"));
    alice.remove_server("n5").await.expect("it is out already");
    assert_eq!(autopilot.state().stable_size, Some(4));
    let stones = autopilot.tombstones().await.expect("it runs");
    assert_eq!((stones[0].by.as_str(), stones[0].why.code()), ("alice", "requested"));
    let again = alice.remove_server("n5").await;
    assert!(matches!(again, Err(RemoveServerError::NotMember { .. })), "{again:?}");
    autopilot.stop().await;
}

/// With the usual intervals nobody would look for up to ten seconds.
#[tokio::test(start_paused = true)]
async fn a_voter_that_is_back_does_not_wait_for_the_next_round() {
    let (cluster, application, autopilot) = four_of_five().await;
    application.know(KnownServer::alive("n5", "n5.test:8300"));
    autopilot.add_server("n5", "n5.test:8300").await.expect("it is heard again");
    assert_eq!(cluster.voters().len(), 4, "it has yet to answer");
    sleep(Duration::from_millis(300)).await;
    cluster.in_contact("n5");
    sleep(Duration::from_millis(300)).await;
    assert!(cluster.voters().contains(&ServerId::from("n5")));
    let audit = autopilot.audit().await.expect("it runs");
    let last = audit.last().map(|event| (event.what, event.reason.code()));
    assert_eq!(last, Some((EventKind::Promoted, "returned")));
    autopilot.stop().await;
}
