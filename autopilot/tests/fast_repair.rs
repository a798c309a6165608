//! Fast repair: a step runs as soon as it is allowed, without waiting for the reconcile interval. Time is paused.

use std::time::Duration;

use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{Builder, Changes, Config, NodeStatus, Promoter, PromoterInput, StablePromoter, Term};
use tokio::time::{Instant, sleep};

use crate::support::fakes::{TERM, address, alive, fakes};
use crate::support::promoters::proposing;

const TICK: Duration = Duration::from_millis(50);

/// Keeps three healthy voters.
fn three_voters(input: &PromoterInput<'_>) -> Changes {
    let Some(failed) = input.voters().find(|it| !it.health.healthy) else { return Changes::default() };
    let mut changes = StablePromoter.changes(input);
    changes.demote(&failed.id, "unhealthy");
    changes
}

/// Voters n1 to n3 and the standby n4, on a Raft implementation with atomic swaps.
fn cluster() -> (FakeCluster, FakeApplication, Builder) {
    let (cluster, application, builder) = fakes(3, 1);
    cluster.atomic(true);
    (cluster, application, builder.promoter(proposing(three_voters)))
}

/// Keeps a server from responding to the leader for `span`. Returns the time until the membership changed, if it did.
async fn silence(cluster: &FakeCluster, id: &str, span: Duration) -> Option<Duration> {
    let (start, before) = (Instant::now(), cluster.performed().len());
    while start.elapsed() < span {
        cluster.silent(id, start.elapsed());
        sleep(TICK).await;
        if cluster.performed().len() > before {
            return Some(start.elapsed());
        }
    }
    cluster.in_contact(id);
    None
}

fn seconds(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds)
}

#[tokio::test(start_paused = true)]
async fn silent_voter_is_replaced_within_seconds_at_any_phase() {
    // The phase shifts the failure relative to autopilot's periodic timers.
    for phase in (0..100).step_by(7) {
        let (cluster, _, builder) = cluster();
        let autopilot = builder.start(TERM).await;
        sleep(seconds(20.0 + f64::from(phase) / 10.0)).await;
        let elapsed = silence(&cluster, "n3", seconds(30.0)).await.expect("a replacement");
        assert!(elapsed >= seconds(2.0) && elapsed < seconds(3.5), "phase {phase}: {elapsed:?}");
        assert_eq!(cluster.voters(), ["n1".into(), "n2".into(), "n4".into()]);
        autopilot.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn new_leader_uses_recently_stabilized_standby() {
    let (cluster, application, builder) = cluster();
    application.set_config(Some(Config { server_stabilization_time: seconds(16.0), ..Config::default() }));
    let first = builder.start(TERM).await;
    sleep(seconds(19.0)).await;
    first.stop().await;
    cluster.edit(|view| {
        view.term = Term(2);
        view.stats.get_mut(&"n3".into()).expect("a member").last_contact = None;
    });
    let _second = builder.start(Term(2)).await;
    sleep(seconds(1.0)).await;
    assert_eq!(cluster.performed(), [], "the previous leader may only be paused");
    sleep(seconds(1.0)).await;
    assert_eq!(cluster.voters(), ["n1".into(), "n2".into(), "n4".into()]);
}

#[tokio::test(start_paused = true)]
async fn view_lagging_election_keeps_standby_stable() {
    let (cluster, _, builder) = cluster();
    let first = builder.start(TERM).await;
    sleep(seconds(21.0)).await;
    first.stop().await;
    cluster.edit(|view| {
        view.term = Term(2);
        view.is_leader = false;
        view.leader = None;
    });
    let (second, ()) = tokio::join!(builder.start(Term(2)), async {
        sleep(TICK).await;
        cluster.edit(|view| (view.is_leader, view.leader) = (true, Some("n1".into())));
    });
    sleep(seconds(3.0)).await;
    let state = second.state();
    assert!(state.server(&"n4".into()).expect("a member").is_stable(state.at), "{state:#?}");
}

/// In each case the voter is still replaced, by a regular reconciliation.
#[tokio::test(start_paused = true)]
async fn ineligible_cases_wait_for_regular_reconciliation() {
    for case in ["approved stop", "disabled", "reference", "no swaps"] {
        let (cluster, application, mut builder) = cluster();
        match case {
            "disabled" => builder = builder.fast_repair(false),
            "reference" => application.set_config(Some(Config::reference())),
            "no swaps" => {
                let mut config = Config::default();
                config.removal.swap = false;
                application.set_config(Some(config));
            }
            _ => {}
        }
        let autopilot = builder.start(TERM).await;
        sleep(seconds(20.5)).await;
        if case == "approved stop" {
            assert!(autopilot.safe_to_stop("n3").await.expect("a response").safe);
        }
        let elapsed = silence(&cluster, "n3", seconds(30.0)).await.expect("a replacement");
        assert!(elapsed > seconds(8.0), "{case}: {elapsed:?}");
        autopilot.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn responsive_voter_gets_no_fast_repair() {
    let (cluster, application, builder) = cluster();
    let _autopilot = builder.start(TERM).await;
    sleep(seconds(20.5)).await;
    application.status("n3", NodeStatus::Failed);
    sleep(seconds(8.0)).await;
    assert_eq!(cluster.performed(), []);
}

#[tokio::test(start_paused = true)]
async fn new_servers_vote_when_they_are_stable_at_any_phase() {
    for phase in 0..20 {
        let (cluster, application, builder) = fakes(3, 0);
        let autopilot = builder.start(TERM).await;
        sleep(seconds(20.0 + f64::from(phase) * 0.53)).await;
        for id in ["n4", "n5"] {
            autopilot.add_server(id, address(id)).await.unwrap();
        }
        sleep(seconds(0.3)).await;
        for id in ["n4", "n5"] {
            application.know(alive(id));
            cluster.in_contact(id);
        }
        sleep(seconds(9.9)).await;
        assert_eq!(cluster.voters().len(), 3, "phase {phase}");
        sleep(seconds(0.3)).await;
        assert_eq!(cluster.voters().len(), 5, "phase {phase}");
        autopilot.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn death_is_acted_on_soon_after_the_application_reports_it() {
    for phase in 0..20 {
        let (cluster, application, builder) = fakes(4, 0);
        let autopilot = builder.start(TERM).await;
        sleep(seconds(20.0 + f64::from(phase) * 0.53)).await;
        let start = Instant::now();
        while cluster.voters().len() == 4 && start.elapsed() < seconds(5.8) {
            cluster.silent("n4", start.elapsed());
            if start.elapsed() >= seconds(5.0) {
                application.status("n4", NodeStatus::Failed);
            }
            sleep(TICK).await;
        }
        assert!(cluster.voters().len() == 3 && application.forgotten().is_empty(), "phase {phase}");
        let demoted = application.states().into_iter().find(|it| it.voters.len() == 3).unwrap();
        assert_eq!(demoted.servers[&"n4".into()].node_status, NodeStatus::Failed, "phase {phase}");
        autopilot.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn steady_cluster_runs_no_extra_iterations() {
    let (cluster, application, builder) = cluster();
    let autopilot = builder.start(TERM).await;
    let iterations_in_a_minute = async || {
        let before = application.states().len();
        sleep(seconds(60.0)).await;
        application.states().len() - before
    };
    assert!(iterations_in_a_minute().await <= 30);
    autopilot.disable_reconciliation();
    cluster.silent("n3", seconds(60.0));
    assert!(iterations_in_a_minute().await <= 32);
}
