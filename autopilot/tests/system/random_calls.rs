//! Random sequences of public API calls, against a Raft implementation and an application that randomly respond, hang,
//! panic or refuse. Every call must return, every stop must complete, and no state may remain.
//!
//! After a stop or a leadership transfer, a new run starts, with or without the previous one's ledger.

use std::time::Duration;

use autopilot::ledger::StoredLedger;
use autopilot::overrides::{Actor, OverrideRequest};
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster};
use autopilot::{
    Autopilot, Builder, ClusterError, Config, Leadership, LogIndex, NodeStatus, ServerId, Status, Term,
    WatchedLeadership, supervise,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::support::fakes::{alive, fakes};

/// The default number of histories (call sequences, one per seed). The environment variable `HISTORIES` overrides it.
const HISTORIES: u64 = 100;
const CALLS: usize = 24;
/// Far longer than the sum of all deadlines of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(600);

/// A small generator (splitmix64): the histories must be the same in every run.
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, end: u64) -> u64 {
        self.next() % end
    }

    fn server(&mut self) -> ServerId {
        format!("n{}", self.below(6) + 1).as_str().into()
    }

    fn behaviour(&mut self) -> Behaviour {
        match self.below(6) {
            0 => Behaviour::Hang,
            1 => Behaviour::Panic,
            _ => Behaviour::Answer,
        }
    }
}

/// Injects or heals one random fault.
fn inject_fault(rng: &mut Rng, cluster: &FakeCluster, application: &FakeApplication) {
    let server = rng.server();
    match rng.below(12) {
        0 => cluster.views(rng.behaviour()),
        1 => cluster.changes(rng.behaviour()),
        2 => application.behave(rng.behaviour()),
        3 => application.status(server.as_str(), NodeStatus::Failed),
        4 => application.status(server.as_str(), NodeStatus::Alive),
        5 => cluster.silent(server.as_str(), Duration::from_secs(rng.below(100))),
        6 => cluster.in_contact(server.as_str()),
        7 => cluster.fail_next(ClusterError::OutcomeUnknown { reason: "lost".into() }),
        8 => cluster.fail_next(ClusterError::ConfigurationMoved { index: LogIndex(1) }),
        9 => application.set_config((rng.below(4) > 0).then(Config::default)),
        10 => cluster.atomic(rng.below(2) == 0),
        _ => application.fail((rng.below(2) == 0).then_some("gossip is down")),
    }
}

/// Makes one random call and ignores its result.
async fn random_call(rng: &mut Rng, autopilot: &Autopilot) {
    let server = rng.server();
    let lasts = Duration::from_secs(rng.below(90));
    match rng.below(22) {
        0 => drop(autopilot.add_server(server.clone(), format!("{server}.test:8300")).await),
        1 => drop(autopilot.admit(server.clone(), "elsewhere:1", Some(rng.below(3))).await),
        2 => drop(autopilot.remove_server(server).await),
        3 => drop(autopilot.remove_dead_servers().await),
        4 => drop(autopilot.compute_state().await),
        5 => {
            if let Ok(proposal) = autopilot.plan().await {
                drop(autopilot.apply(proposal).await);
            }
        }
        6 => drop(autopilot.cordon(server, "random").await),
        7 => drop(autopilot.uncordon(server).await),
        8 => drop(autopilot.drain(server, "random").await),
        9 => drop(autopilot.undrain(server).await),
        10 => drop(autopilot.pause(lasts, "random").await),
        11 => drop(autopilot.resume().await),
        12 => {
            let (starts_in, why) = (Duration::from_secs(rng.below(9)), String::from("random"));
            let server = (rng.below(2) == 0).then_some(server);
            drop(autopilot.apply_override(OverrideRequest::Schedule { server, starts_in, lasts, why }).await);
        }
        13 => drop(autopilot.safe_to_stop(server).await),
        14 => drop((autopilot.audit().await, autopilot.tombstones().await)),
        15 => drop((autopilot.ledger().await, autopilot.recorded_rounds().await)),
        16 => drop(autopilot.voters_count().await),
        17 => match rng.below(2) {
            0 => autopilot.enable_reconciliation(),
            _ => autopilot.disable_reconciliation(),
        },
        18 => {
            drop((autopilot.explain(&server), autopilot.server_health(&server), autopilot.last_overrides()));
        }
        19 => {
            let server = (rng.below(2) == 0).then_some(server);
            drop(autopilot.apply_override(OverrideRequest::Unschedule { server }).await);
        }
        20 => {
            let to = (rng.below(2) == 0).then_some(server);
            drop(autopilot.transfer_leadership(to).await);
        }
        _ => sleep(Duration::from_secs(rng.below(40))).await,
    }
}

async fn with_timeout<T>(future: impl Future<Output = T>, context: &str) -> T {
    timeout(CALL_TIMEOUT, future).await.unwrap_or_else(|_| panic!("{context}: timed out"))
}

/// Stops a run and checks that no state remains.
async fn stop(autopilot: &Autopilot, context: &str) {
    with_timeout(autopilot.stop(), context).await;
    assert_eq!(autopilot.status(), Status::NotRunning);
    assert!(autopilot.state().is_empty() && autopilot.last_overrides().is_empty(), "{context}");
}

/// Makes this server the leader and starts the next run, with or without the previous ledger.
async fn next_run(
    rng: &mut Rng,
    builder: &Builder,
    (cluster, application): (&FakeCluster, &FakeApplication),
    term: Term,
    context: &str,
) -> Autopilot {
    cluster.edit(|view| {
        view.term = term;
        view.is_leader = true;
        view.leader = Some(view.id.clone());
    });
    let old = application.ledger().filter(|_| rng.below(2) == 0);
    let age = Duration::from_secs(rng.below(120));
    application.set_ledger(old.map(|old| StoredLedger { ledger: old.encode(), age, age_min: age }));
    with_timeout(builder.start(term), context).await
}

fn is_leader(cluster: &FakeCluster) -> bool {
    let mut is_leader = false;
    cluster.edit(|view| is_leader = view.is_leader);
    is_leader
}

/// Returns the number of leadership transfers.
async fn run_history(seed: u64) -> usize {
    let mut rng = Rng(seed);
    let (cluster, application, builder) = fakes(3, 0);
    application.know(alive("n4"));
    let (mut term, mut transfers) = (1, 0);
    let mut autopilot = builder.start(Term(term)).await;
    for number in 0..CALLS {
        let context = format!("seed {seed}, call {number}");
        inject_fault(&mut rng, &cluster, &application);
        let handle = autopilot.acting_as(Actor::named("random"));
        let mut ended = false;
        match rng.below(12) {
            // Two concurrent calls, one of which may be cancelled.
            0 => {
                let mut other = Rng(rng.next());
                let cancelled =
                    timeout(Duration::from_millis(rng.below(3_000)), random_call(&mut other, &handle));
                let both = async { tokio::join!(cancelled, random_call(&mut rng, &autopilot)) };
                drop(with_timeout(both, &context).await);
            }
            // A stop while a call is in flight.
            1 => {
                let mut other = Rng(rng.next());
                let pending = tokio::spawn(async move { random_call(&mut other, &handle).await });
                sleep(Duration::from_millis(rng.below(100))).await;
                stop(&autopilot, &context).await;
                with_timeout(pending, &context).await.unwrap();
                ended = true;
            }
            _ => with_timeout(random_call(&mut rng, &autopilot), &context).await,
        }
        // After a leadership transfer the run stops, and the server is re-elected later.
        let deposed = !is_leader(&cluster);
        transfers += usize::from(deposed);
        if deposed && !ended {
            stop(&autopilot, &context).await;
        }
        if deposed || ended {
            term += if deposed { 1 } else { rng.below(2) };
            let fakes = (&cluster, &application);
            autopilot = next_run(&mut rng, &builder, fakes, Term(term), &context).await;
        }
        assert!(!cluster.voters().is_empty(), "{context}: no voters remain");
    }
    stop(&autopilot, &format!("seed {seed}, the end")).await;
    transfers
}

#[tokio::test(start_paused = true)]
async fn random_calls_never_deadlock() {
    let histories = std::env::var("HISTORIES").ok().map_or(HISTORIES, |text| text.parse().expect("a number"));
    let mut transfers = 0;
    for seed in 0..histories {
        transfers += run_history(seed).await;
    }
    assert!(transfers as u64 > histories / 10, "{transfers} transfers of leadership");
}

#[tokio::test(start_paused = true)]
async fn supervisor_follows_random_leadership_changes() {
    for seed in 0..100 {
        let mut rng = Rng(seed);
        let (cluster, application, builder) = fakes(1, 0);
        let (leadership, watched) = watch::channel(Leadership::Follower);
        let supervisor = supervise(WatchedLeadership::from(watched), builder);
        for term in 1..10 {
            inject_fault(&mut rng, &cluster, &application);
            leadership.send_replace(match rng.below(3) {
                0 => Leadership::Follower,
                _ => Leadership::Leader { term: Term(term) },
            });
            sleep(Duration::from_millis(rng.below(5_000))).await;
        }
        let last = supervisor.current();
        with_timeout(supervisor.stop(), &format!("seed {seed}")).await;
        assert!(last.is_none_or(|last| last.status() == Status::NotRunning), "seed {seed}");
    }
}
