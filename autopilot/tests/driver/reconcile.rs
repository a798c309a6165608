//! Automatic promotions and removals.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use autopilot::config::Clock;
use autopilot::testing::runtime_clock;
use autopilot::{EventKind, NodeStatus};

use super::drain_events;
use crate::support::fakes::{TERM, fakes, kill, reference_fakes};
use crate::support::{id, sleep_secs};

#[tokio::test(start_paused = true)]
async fn pending_steps_continue_at_every_update() {
    let (cluster, _, builder) = reference_fakes(1, 3);
    let autopilot = builder.start(TERM).await;
    sleep_secs(17).await;
    assert_eq!(cluster.voters().len(), 4, "10 s of probation, then one promotion per update");
    let changes = cluster.performed().len();
    assert_eq!(changes, 3);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn disabled_reconciliation_makes_no_changes() {
    let (cluster, _, builder) = reference_fakes(1, 1);
    let autopilot = builder.reconciliation(false).start(TERM).await;
    sleep_secs(60).await;
    assert_eq!(cluster.performed(), []);
    let blocked = autopilot.state().servers[&id("n2")].blocked_by.clone().unwrap();
    assert_eq!(blocked.code(), "reconciliation-disabled");
    autopilot.enable_reconciliation();
    assert!(autopilot.is_reconciliation_enabled());
    sleep_secs(12).await;
    assert_eq!(cluster.voters().len(), 2);
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn cleanup_removes_dead_servers_and_notifies_application() {
    let (cluster, application, builder) = reference_fakes(3, 1);
    application.forget("n4");
    kill(&cluster, &application, "n3");
    cluster.silent("n4", Duration::from_secs(60));
    let autopilot = builder.start(TERM).await;
    sleep_secs(20).await;
    assert_eq!(cluster.ids(), [id("n1"), id("n2")]);
    assert_eq!(application.forgotten(), [id("n3")]);
    autopilot.stop().await;
}

/// A leader whose clock has jumped may itself be faulty, so it removes no server for a while.
#[tokio::test(start_paused = true)]
async fn clock_jump_suspends_removals() {
    let (cluster, application, builder) = fakes(3, 1);
    let (time, jump_secs) = (runtime_clock(), Arc::new(AtomicU64::new(0)));
    let offset = jump_secs.clone();
    let clock = Clock::new(move || time.now() + Duration::from_secs(offset.load(Ordering::Relaxed)));
    let autopilot = builder.clock(clock).start(TERM).await;
    let (mut events, start) = (autopilot.events(), autopilot.now());
    sleep_secs(20).await;
    assert!(drain_events(&mut events).iter().all(|(what, ..)| *what != EventKind::Suspended));

    // The machine was suspended, so the clock jumps but timers do not. n4 has been dead for longer than any grace
    // period.
    jump_secs.fetch_add(3_600, Ordering::Relaxed);
    application.status("n4", NodeStatus::Failed);
    cluster.silent("n4", Duration::from_secs(3_600));
    sleep_secs(9).await;
    let suspended = drain_events(&mut events).into_iter().find(|(what, ..)| *what == EventKind::Suspended);
    assert_eq!(suspended.map(|(.., reason)| reason), Some("suspended"));
    assert_eq!(cluster.ids().len(), 4);
    assert!(autopilot.now().since(start) > Duration::from_secs(3_600), "{}", autopilot.now());
    autopilot.stop().await;
}

#[tokio::test(start_paused = true)]
async fn refusal_is_reported_once() {
    let (_, application, builder) = reference_fakes(3, 0);
    let autopilot = builder.start(TERM).await;
    let mut events = autopilot.events();
    application.status("n2", NodeStatus::Failed);
    application.status("n3", NodeStatus::Failed);
    sleep_secs(60).await;
    let emitted = drain_events(&mut events);
    let refusals: Vec<_> = emitted.iter().filter(|(what, ..)| *what == EventKind::Refused).collect();
    assert_eq!(refusals.len(), 2, "{emitted:?}");
    assert!(emitted.contains(&(EventKind::BecameUnhealthy, "n2".into(), "not-alive")));
    autopilot.stop().await;
}
