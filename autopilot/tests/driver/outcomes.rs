//! Changes whose outcome becomes known late, or only while autopilot stops.

use std::time::Duration;

use autopilot::testing::Behaviour;
use autopilot::{ClusterError, EventKind, LogIndex, RequestError, Status};
use tokio::time::{Instant, sleep};

use super::{drain_events, remove_member};
use crate::support::fakes::{TERM, fakes};
use crate::support::{id, sleep_secs};

#[tokio::test(start_paused = true)]
async fn unknown_outcomes_are_reported_once_a_newer_configuration_is_committed() {
    let (cluster, _, builder) = fakes(3, 3);
    let autopilot = builder.reconciliation(false).start(TERM).await;
    let unknown = || ClusterError::OutcomeUnknown { reason: "timeout".into() };
    for (server, error) in [("n4", unknown()), ("n5", unknown()), ("n6", ClusterError::NotReady)] {
        cluster.fail_next(error);
        autopilot.remove_server(server).await.unwrap_err();
    }
    let mut events = autopilot.events();
    cluster.edit(|view| ["n4", "n5", "n6"].into_iter().for_each(|it| remove_member(view, it)));
    let removed = ["n4", "n5"].map(|it| (EventKind::Removed, it.to_owned(), "requested"));
    for (is_committed, expected) in [(false, &[][..]), (true, &removed[..])] {
        cluster.edit(|view| view.configuration_committed = is_committed);
        sleep_secs(3).await;
        assert_eq!(drain_events(&mut events), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn stop_reports_an_unknown_outcome_that_has_become_known() {
    let (cluster, _, builder) = fakes(3, 1);
    let autopilot = builder.reconciliation(false).start(TERM).await;
    cluster.fail_next(ClusterError::OutcomeUnknown { reason: "timeout".into() });
    autopilot.remove_server("n4").await.unwrap_err();
    let mut events = autopilot.events();
    cluster.edit(|view| remove_member(view, "n4"));
    autopilot.stop().await;
    assert_eq!(drain_events(&mut events), [(EventKind::Removed, "n4".to_owned(), "requested")]);
}

#[tokio::test(start_paused = true)]
async fn removal_that_a_stop_interrupts_succeeds_only_if_it_is_committed() {
    for (is_committed, expected) in [(true, Ok(LogIndex(51))), (false, Err(RequestError::Stopped.into()))] {
        let (cluster, _, builder) = fakes(3, 1);
        cluster.changes(Behaviour::Hang);
        let autopilot = builder.start(TERM).await;
        let stop = async {
            sleep_secs(1).await;
            cluster.edit(|view| remove_member(view, "n4"));
            cluster.edit(|view| view.configuration_committed = is_committed);
            autopilot.stop().await;
        };
        assert_eq!(tokio::join!(autopilot.remove_server("n4"), stop).0, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn stop_waits_briefly_for_a_transfer_and_takes_no_more_requests() {
    let (cluster, _, builder) = fakes(3, 0);
    cluster.changes(Behaviour::Hang);
    let autopilot = builder.start(TERM).await;
    let stop = async {
        sleep_secs(1).await;
        autopilot.stop().await;
    };
    let election = async {
        sleep(Duration::from_millis(1_100)).await;
        assert_eq!(autopilot.status(), Status::ShuttingDown);
        assert_eq!(autopilot.voters_count().await, Err(RequestError::NotRunning));
        cluster.edit(|view| (view.is_leader, view.leader) = (false, Some(id("n2"))));
    };
    assert_eq!(tokio::join!(autopilot.transfer_leadership(None), stop, election).0, Ok(id("n2")));
}

#[tokio::test(start_paused = true)]
async fn stop_without_an_open_change_does_not_wait_for_the_engine() {
    let (cluster, _, builder) = fakes(3, 0);
    let (autopilot, began) = (builder.start(TERM).await, Instant::now());
    cluster.views(Behaviour::Hang);
    autopilot.stop().await;
    assert_eq!(began.elapsed(), Duration::ZERO);
}
