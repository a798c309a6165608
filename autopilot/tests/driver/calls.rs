//! Which calls reach the engine and the application, and what follows from their responses.

use std::sync::{Arc, Barrier};
use std::time::Duration;

use autopilot::config::Intervals;
use autopilot::health::{Links, Witnesses};
use autopilot::plan::Verdict;
use autopilot::promoter::Requirements;
use autopilot::testing::Behaviour;
use autopilot::{
    ApplicationIntegration, Changes, Cluster, ClusterError, Config, EventKind, Finding, NodeStatus, Promoter,
    PromoterInput, RequestError,
};
use tokio::time::{Instant, advance};

use super::drain_events;
use super::spy::spy;
use crate::support::fakes::{TERM, fakes, kill};
use crate::support::{finding_codes, id, sleep_secs};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn first_round_is_repeated_only_until_the_server_has_caught_up() {
    for (error, millis) in [(None, 0), (Some(ClusterError::NotReady), 20)] {
        let ((spy, builder), began) = (spy(3, 0), Instant::now());
        spy.script.lock().catch_up_error = error;
        assert!(builder.start(TERM).await.capacity().is_some());
        assert_eq!(began.elapsed().as_millis(), millis);
    }
}

#[tokio::test(start_paused = true)]
async fn failed_view_ends_its_round_or_request() {
    let (spy, builder) = spy(3, 0);
    let fail = |views: &[bool]| spy.script.lock().failing_views.extend(views);
    let error = || RequestError::Cluster(ClusterError::NotReady);
    fail(&[true, true, true]);
    let autopilot = builder.start(TERM).await;
    assert_eq!(autopilot.compute_state().await, Err(error()));
    assert_eq!(autopilot.cancel_leave("n2").await, Err(error()));
    fail(&[false, true]);
    assert_eq!(autopilot.ledger().await, Err(error()));
    autopilot.enable_reconciliation();
    fail(&[true]);
    assert_eq!(autopilot.voters_count().await, Ok(3), "only the check for a new term has failed");
}

#[tokio::test(start_paused = true)]
async fn state_outlasts_failing_views_for_three_updates() {
    let (spy, builder) = spy(3, 0);
    let autopilot = builder.start(TERM).await;
    spy.script.lock().failing_views.extend([true; 4]);
    for (seconds, is_empty) in [(7, false), (2, true)] {
        sleep_secs(seconds).await;
        assert_eq!(autopilot.state().is_empty(), is_empty);
    }
}

#[tokio::test(start_paused = true)]
async fn timeout_of_the_application_is_a_finding_until_it_responds() {
    let (_, application, builder) = fakes(3, 0);
    application.behave_on_load(Behaviour::Hang);
    let autopilot = builder.update_interval(SECOND * 8).start(TERM).await;
    sleep_secs(4).await;
    let text = "the application's `load_ledger` failed: timed out after 4s";
    assert_eq!(*autopilot.findings(), [Finding::new("application-error", text)]);
    application.behave_on_load(Behaviour::Answer);
    autopilot.overrides().await.expect("the query loads the ledger");
    assert_eq!(*autopilot.findings(), []);
}

#[tokio::test(start_paused = true)]
async fn witnesses_are_asked_only_if_required_and_about_suspects() {
    let testimony = Witnesses { dead: 1, alive: 2 };
    for (required, status, asked) in
        [(0, NodeStatus::Failed, 0), (1, NodeStatus::Alive, 0), (1, NodeStatus::Failed, 1)]
    {
        let ((spy, builder), mut config) = (spy(3, 0), Config::default());
        config.health.witnesses = required;
        spy.application.set_config(Some(config));
        spy.application.status("n3", status);
        spy.application.witness("n3", testimony);
        spy.script.lock().reachability = Some(testimony);
        let records = builder.start(TERM).await.recorded_rounds().await.unwrap();
        assert_eq!(spy.calls("witnesses"), vec!["witnesses n3"; asked]);
        let expected = ["n1", "n3"].map(|it| (id(it), testimony)).into_iter().take(1 + asked);
        assert_eq!(records[0].record.inputs.witnesses, expected.collect());
    }
}

#[tokio::test(start_paused = true)]
async fn optional_methods_have_their_documented_defaults() {
    let (spy, _) = spy(3, 0);
    let links = Links::from([(id("n2"), [(id("n3"), None)].into())]);
    spy.script.lock().links = links.clone();
    assert_eq!(spy.links().await, links);
    assert_eq!(spy.member_reports().await[&id("n2")].round_trips, links[&id("n2")]);
    assert_eq!(spy.application.leader_reachability().await, None);
    assert!(matches!(spy.change_members(Vec::new(), None).await, Err(ClusterError::Unsupported { .. })));
}

#[tokio::test(start_paused = true)]
async fn periodic_noop_is_written_every_ten_seconds_unless_it_is_disruptive() {
    for (is_disruptive, noops) in [(false, 2), (true, 0)] {
        let (spy, builder) = spy(1, 0);
        spy.script.lock().noop_is_disruptive = is_disruptive;
        let autopilot = builder.start(TERM).await;
        sleep_secs(21).await;
        autopilot.stop().await;
        assert_eq!(spy.calls("noop").len(), noops);
    }
}

#[tokio::test(start_paused = true)]
async fn probe_fetches_statistics_only_for_a_follower_that_the_engine_does_not_measure() {
    for (unmeasured, fetches_stats, is_polled) in
        [("n3", true, true), ("n3", false, false), ("n1", true, false)]
    {
        let (spy, builder) = spy(3, 1);
        spy.script.lock().noop_panics = true;
        spy.script.lock().fetches_stats = fetches_stats;
        spy.application.status("n4", NodeStatus::Left);
        let autopilot = builder.update_interval(SECOND * 60).start(TERM).await;
        assert_eq!(spy.calls("fetch"), ["fetch n1 n2 n3"]);
        spy.cluster.edit(|view| _ = view.stats.remove(&id(unmeasured)));
        assert_eq!(autopilot.check_removal("n2").await.unwrap_err().code(), Some("quorum-after"));
        // The request's round makes the first call.
        assert_eq!(spy.calls("fetch").len() > 2, is_polled);
    }
}

#[tokio::test(start_paused = true)]
async fn long_probe_is_not_taken_for_a_pause_of_the_process() {
    let (spy, builder) = spy(3, 0);
    spy.script.lock().noop_panics = true;
    let intervals = Intervals { update: SECOND / 2, query: SECOND * 3, ..Intervals::default() };
    let autopilot = builder.intervals(intervals).start(TERM).await;
    let mut events = autopilot.events();
    autopilot.check_removal("n2").await.unwrap_err();
    sleep_secs(1).await;
    assert_eq!(drain_events(&mut events), [(EventKind::Refused, "n2".into(), "quorum-after")]);
}

#[tokio::test(start_paused = true)]
async fn alarms_and_capabilities_of_the_engine_stop_changes() {
    let (spy, builder) = spy(3, 1);
    spy.script.lock().alarms.push(Finding::new("no-space", ""));
    let autopilot = builder.start(TERM).await;
    sleep_secs(11).await;
    let decision = &autopilot.last_plan().decisions[0];
    assert_eq!((decision.verdict, decision.reason.code()), (Verdict::Deferred, "alarm"));
    spy.script.lock().capabilities.nonvoters = false;
    assert_eq!(autopilot.add_server("n9", "n9:1").await.unwrap_err().code(), Some("unsupported"));
    assert_eq!(spy.cluster.performed(), []);
}

#[tokio::test(start_paused = true)]
async fn change_is_not_begun_while_an_earlier_one_blocks_its_thread() {
    let ((spy, builder), barrier) = (spy(3, 0), Arc::new(Barrier::new(2)));
    let (begun, has_begun) = tokio::sync::oneshot::channel();
    spy.script.lock().blocked_addition = Some((begun, barrier.clone()));
    let autopilot = builder.update_interval(Intervals::MAX).start(TERM).await;
    let additions = tokio::spawn(async move {
        drop(autopilot.add_server("n8", "n8:1").await);
        autopilot.add_server("n9", "n9:1").await
    });
    has_begun.await.unwrap();
    // A blocked thread keeps the paused clock from advancing by itself.
    while !additions.is_finished() {
        advance(SECOND / 10).await;
    }
    barrier.wait();
    let reason = "an earlier call is still blocked".to_owned();
    assert_eq!(additions.await.unwrap(), Err(ClusterError::Unavailable { reason }.into()));
}

struct Named(&'static str);

impl Promoter for Named {
    fn name(&self) -> &str {
        self.0
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn settings(&self) -> Option<String> {
        Some(self.0.to_uppercase())
    }

    fn requirements(&self) -> Requirements {
        assert_ne!(self.0, "broken", "on purpose");
        Requirements::default()
    }
}

#[tokio::test(start_paused = true)]
async fn round_has_the_name_and_settings_of_the_last_promoter_that_responded() {
    let (spy, builder) = spy(3, 0);
    let autopilot = builder.start(TERM).await;
    for name in ["second", "broken"] {
        spy.script.lock().promoter = Some(Arc::new(Named(name)));
        sleep_secs(3).await;
        let settings = autopilot.recorded_rounds().await.unwrap().pop().unwrap().settings;
        assert_eq!((autopilot.state().promoter.as_str(), settings.as_deref()), ("second", Some("SECOND")));
    }
}

#[tokio::test(start_paused = true)]
async fn responding_server_that_is_reported_as_failed_stays_out_with_a_finding() {
    let (spy, builder) = spy(3, 1);
    kill(&spy.cluster, &spy.application, "n4");
    let autopilot = builder.start(TERM).await;
    assert_eq!(autopilot.remove_dead_servers().await.unwrap().removed.len(), 1);
    spy.cluster.in_contact("n4");
    // The first call comes with the next update, after two seconds.
    for (seconds, is_named) in [(21, false), (2, true)] {
        sleep_secs(seconds).await;
        assert_eq!(finding_codes(&autopilot).contains(&"not-readmitted".to_owned()), is_named);
    }
    assert_eq!(spy.cluster.ids().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn removed_server_is_not_called_again_until_its_call_has_ended() {
    let (spy, builder) = spy(3, 1);
    spy.script.lock().identify_delay = SECOND * 9 / 10;
    let autopilot = builder.update_interval(SECOND / 2).start(TERM).await;
    kill(&spy.cluster, &spy.application, "n4");
    sleep_secs(60).await;
    assert!(!autopilot.state().servers.contains_key(&id("n4")));
    spy.calls("identify");
    sleep_secs(10).await;
    assert_eq!(spy.calls("identify"), ["identify n4"; 10]);
}
