//! Random histories of calls to the public interface, against an engine and an application that answer, hang,
//! panic and refuse as chance has it: every call ends, every stop completes, and nothing is left behind.

use std::time::Duration;

use autopilot::ledger::StoredLedger;
use autopilot::overrides::{Actor, OverrideRequest};
use autopilot::testing::{Behaviour, FakeApplication, FakeCluster, runtime_clock};
use autopilot::{
    ApplicationIntegration, Autopilot, Builder, Cluster, ClusterError, Config, Leadership, LogIndex,
    NodeStatus, Server, ServerId, Status, Term, WatchedLeadership, supervise,
};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// By the clock of the runtime, which is paused.
fn autopilot_for(cluster: impl Cluster, application: impl ApplicationIntegration) -> Builder {
    Autopilot::builder(cluster, application).clock(runtime_clock())
}

/// `HISTORIES` says otherwise.
const HISTORIES: u64 = 100;
const CALLS: usize = 24;
/// Far more than all deadlines of one call together.
const PATIENCE: Duration = Duration::from_secs(600);

/// A small generator (splitmix64): the histories must be the same in every run.
struct Chance(u64);

impl Chance {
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

/// The world gets better or worse.
fn disturb(chance: &mut Chance, cluster: &FakeCluster, application: &FakeApplication) {
    let server = chance.server();
    match chance.below(12) {
        0 => cluster.views(chance.behaviour()),
        1 => cluster.changes(chance.behaviour()),
        2 => application.behave(chance.behaviour()),
        3 => application.status(server.as_str(), NodeStatus::Failed),
        4 => application.status(server.as_str(), NodeStatus::Alive),
        5 => cluster.silent(server.as_str(), Duration::from_secs(chance.below(100))),
        6 => cluster.in_contact(server.as_str()),
        7 => cluster.fail_next(ClusterError::OutcomeUnknown { reason: "lost".into() }),
        8 => cluster.fail_next(ClusterError::ConfigurationMoved { index: LogIndex(1) }),
        9 => application.set_config((chance.below(4) > 0).then(Config::default)),
        10 => cluster.atomic(chance.below(2) == 0),
        _ => application.fail((chance.below(2) == 0).then_some("gossip is down")),
    }
}

/// One call, with whatever answer.
async fn call(chance: &mut Chance, autopilot: &Autopilot) {
    let server = chance.server();
    let lasts = Duration::from_secs(chance.below(90));
    match chance.below(22) {
        0 => drop(autopilot.add_server(server.clone(), format!("{server}.test:8300")).await),
        1 => drop(autopilot.admit(server.clone(), "elsewhere:1", Some(chance.below(3))).await),
        2 => drop(autopilot.remove_server(server).await),
        3 => drop(autopilot.remove_dead_servers().await),
        4 => drop(autopilot.compute_state().await),
        5 => {
            if let Ok(proposal) = autopilot.plan().await {
                drop(autopilot.apply(proposal).await);
            }
        }
        6 => drop(autopilot.cordon(server, "chance").await),
        7 => drop(autopilot.uncordon(server).await),
        8 => drop(autopilot.drain(server, "chance").await),
        9 => drop(autopilot.undrain(server).await),
        10 => drop(autopilot.pause(lasts, "chance").await),
        11 => drop(autopilot.resume().await),
        12 => {
            let (starts_in, why) = (Duration::from_secs(chance.below(9)), String::from("chance"));
            let server = (chance.below(2) == 0).then_some(server);
            drop(autopilot.apply_override(OverrideRequest::Schedule { server, starts_in, lasts, why }).await);
        }
        13 => drop(autopilot.safe_to_stop(server).await),
        14 => drop((autopilot.audit().await, autopilot.tombstones().await)),
        15 => drop((autopilot.ledger().await, autopilot.records().await)),
        16 => drop(autopilot.voters_count().await),
        17 => match chance.below(2) {
            0 => autopilot.enable_reconciliation(),
            _ => autopilot.disable_reconciliation(),
        },
        18 => {
            drop((autopilot.explain(&server), autopilot.server_health(&server), autopilot.last_overrides()));
        }
        19 => {
            let server = (chance.below(2) == 0).then_some(server);
            drop(autopilot.apply_override(OverrideRequest::Unschedule { server }).await);
        }
        20 => {
            let to = (chance.below(2) == 0).then_some(server);
            drop(autopilot.transfer_leadership(to).await);
        }
        _ => sleep(Duration::from_secs(chance.below(40))).await,
    }
}

async fn in_time<T>(what: impl Future<Output = T>, about: &str) -> T {
    timeout(PATIENCE, what).await.unwrap_or_else(|_| panic!("{about}: it never ends"))
}

/// Stops a run, which leaves nothing behind.
async fn stop(autopilot: &Autopilot, about: &str) {
    in_time(autopilot.stop(), about).await;
    assert_eq!(autopilot.status(), Status::NotRunning);
    assert!(autopilot.state().is_empty() && autopilot.last_overrides().is_empty(), "{about}");
}

/// This server leads, perhaps again, and the next run begins, with what an earlier one left or without.
async fn next_run(
    chance: &mut Chance,
    builder: &Builder,
    (cluster, application): (&FakeCluster, &FakeApplication),
    term: Term,
    about: &str,
) -> Autopilot {
    cluster.edit(|view| (view.term, view.is_leader, view.leader) = (term, true, Some(view.id.clone())));
    let old = application.ledger().filter(|_| chance.below(2) == 0);
    let age = Duration::from_secs(chance.below(120));
    application.set_ledger(old.map(|old| StoredLedger { ledger: old.encode(), age, age_min: age }));
    in_time(builder.start(term), about).await
}

fn leads(cluster: &FakeCluster) -> bool {
    let mut leads = false;
    cluster.edit(|view| leads = view.is_leader);
    leads
}

/// Tells how often leadership was handed over.
async fn history(seed: u64) -> usize {
    let mut chance = Chance(seed);
    let servers = ["n1", "n2", "n3"].map(|id| Server::voter(id, format!("{id}.test:8300")));
    let cluster = FakeCluster::new(servers.to_vec());
    let application = FakeApplication::knowing(&["n1", "n2", "n3", "n4"]);
    let builder = autopilot_for(cluster.clone(), application.clone());
    let (mut term, mut transfers) = (1, 0);
    let mut autopilot = builder.start(Term(term)).await;
    for number in 0..CALLS {
        let about = format!("seed {seed}, call {number}");
        disturb(&mut chance, &cluster, &application);
        let several = autopilot.acting_as(Actor::named("chance"));
        let mut ended = false;
        match chance.below(12) {
            // Calls at once, one of them given up half way.
            0 => {
                let mut other = Chance(chance.next());
                let given_up =
                    timeout(Duration::from_millis(chance.below(3_000)), call(&mut other, &several));
                let both = async { tokio::join!(given_up, call(&mut chance, &autopilot)) };
                drop(in_time(both, &about).await);
            }
            // A stop while a call is under way.
            1 => {
                let mut other = Chance(chance.next());
                let pending = tokio::spawn(async move { call(&mut other, &several).await });
                sleep(Duration::from_millis(chance.below(100))).await;
                stop(&autopilot, &about).await;
                in_time(pending, &about).await.unwrap();
                ended = true;
            }
            _ => in_time(call(&mut chance, &autopilot), &about).await,
        }
        // Whoever has handed leadership over stops, and is elected again later.
        let deposed = !leads(&cluster);
        transfers += usize::from(deposed);
        if deposed && !ended {
            stop(&autopilot, &about).await;
        }
        if deposed || ended {
            term += if deposed { 1 } else { chance.below(2) };
            let world = (&cluster, &application);
            autopilot = next_run(&mut chance, &builder, world, Term(term), &about).await;
        }
        assert!(!cluster.voters().is_empty(), "{about}: nobody votes");
    }
    stop(&autopilot, &format!("seed {seed}, the end")).await;
    transfers
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn no_history_of_calls_ends_in_a_deadlock() {
    let histories = std::env::var("HISTORIES").ok().map_or(HISTORIES, |text| text.parse().expect("a number"));
    let mut transfers = 0;
    for seed in 0..histories {
        transfers += history(seed).await;
    }
    assert!(transfers as u64 > histories / 10, "{transfers} transfers of leadership");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow"]
async fn a_supervisor_follows_whatever_leadership_does() {
    for seed in 0..100 {
        let mut chance = Chance(seed);
        let cluster = FakeCluster::new(vec![Server::voter("n1", "n1.test:8300")]);
        let application = FakeApplication::knowing(&["n1"]);
        let (leadership, watched) = watch::channel(Leadership::Follower);
        let builder = autopilot_for(cluster.clone(), application.clone());
        let supervisor = supervise(WatchedLeadership::from(watched), builder);
        for term in 1..10 {
            disturb(&mut chance, &cluster, &application);
            leadership.send_replace(match chance.below(3) {
                0 => Leadership::Follower,
                _ => Leadership::Leader { term: Term(term) },
            });
            sleep(Duration::from_millis(chance.below(5_000))).await;
        }
        let last = supervisor.current();
        in_time(supervisor.stop(), &format!("seed {seed}")).await;
        assert!(last.is_none_or(|last| last.status() == Status::NotRunning), "seed {seed}");
    }
}
