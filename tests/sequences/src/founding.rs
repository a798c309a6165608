//! Three founders call `form_or_join`, while they crash and lose their disks at each step of the formation.

#![allow(clippy::disallowed_methods, reason = "the paused clock is simulated time")]

use std::collections::BTreeSet;
use std::time::Duration;

use autopilot::ManagedRaft;
use raft::storage::{MemoryLog, MemorySnapshots};
use raft::transport::MemoryNetwork;
use raft::{ClusterId, Executor, Metrics, Raft, Role};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use crate::judge::Verdict;
use crate::servers::{Echo, paused_runtime};

const FOUNDERS: [&str; 3] = ["n1", "n2", "n3"];
/// Each message takes longer than a step, so that no moment is missed.
const STEP: Duration = Duration::from_millis(4);
const DELAY_MILLIS: std::ops::RangeInclusive<u64> = 5..=15;
const DOWNTIME: Duration = Duration::from_secs(1);
/// How long an incident waits for its moment, which an earlier one may have made impossible.
/// It includes the 5 s for which a founder listens.
const MOMENT_MAX: Duration = Duration::from_secs(9);
const FORMATION_MAX: Duration = Duration::from_secs(36);

/// A step of the formation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Moment {
    /// The last founder has just started.
    Started,
    Written,
    Voted,
    Elected,
    Committed,
}

/// A founder crashes and restarts a second later, or restarts at once without its disk.
#[derive(Clone, Copy, Debug)]
struct Incident {
    at: Moment,
    founder: usize,
    is_wipe: bool,
}

/// Plays every order of up to `length` incidents, with each founder as the last to start, or one order in `one_in`. Returns
/// how many it has played, and the failures.
#[must_use]
pub fn play_formations(length: usize, one_in: usize) -> (usize, Vec<String>) {
    use Moment::*;
    let mut orders: Vec<Vec<Incident>> = vec![Vec::new()];
    let mut next = 0;
    while let Some(order) = orders.get(next).filter(|it| it.len() < length).cloned() {
        next += 1;
        for at in [Started, Written, Voted, Elected, Committed] {
            for choice in (0..6).filter(|_| order.last().is_none_or(|last| last.at <= at)) {
                orders.push(
                    [&order[..], &[Incident { at, founder: choice / 2, is_wipe: choice % 2 == 1 }]].concat(),
                );
            }
        }
    }
    let (mut played, mut failures) = (0, Vec::new());
    for case in (0..orders.len() * FOUNDERS.len()).step_by(one_in) {
        let (order, last) = (&orders[case / FOUNDERS.len()], case % FOUNDERS.len());
        played += 1;
        if let Err(broken) = paused_runtime().block_on(play(order, last, case as u64)) {
            failures.push(format!("{broken}: {} starts last, then {order:?}", FOUNDERS[last]));
        }
    }
    (played, failures)
}

#[derive(Default)]
struct Founder {
    disk: (MemoryLog, MemorySnapshots),
    /// The server, and its call.
    running: Option<(ManagedRaft, JoinHandle<bool>)>,
    starts_at: Option<Instant>,
    was_wiped: bool,
    /// Whether it crashed before it had taken part in an election. Its vote then counts only once a leader has readmitted it.
    missed_election: bool,
}

struct Formation {
    network: MemoryNetwork,
    founders: [Founder; 3],
    seed: u64,
    /// The clusters that have committed an entry.
    clusters: BTreeSet<ClusterId>,
}

async fn play(incidents: &[Incident], last: usize, seed: u64) -> Verdict {
    let mut it = Formation {
        network: MemoryNetwork::new(),
        founders: Default::default(),
        seed,
        clusters: BTreeSet::new(),
    };
    it.network.inject_faults(seed, DELAY_MILLIS, 0);
    for (number, founder) in it.founders.iter_mut().enumerate() {
        founder.starts_at = Some(Instant::now() + if number == last { DOWNTIME } else { Duration::ZERO });
    }
    while it.founders[last].running.is_none() {
        if it.servers().any(|server| server.raft().has_state()) {
            return Err("a cluster was created without a founder".to_owned());
        }
        it.step(STEP).await?;
    }
    for incident in incidents {
        let deadline = Instant::now() + MOMENT_MAX;
        while !it.has_reached(incident.at) && Instant::now() < deadline {
            it.step(STEP).await?;
        }
        it.suffer(*incident).await;
    }
    it.wait_for_formation().await?;
    // A leader has called a founder, and then lost the only log. The founders cannot know that, and ask for a restart.
    if !it.has_reached(Moment::Written) && it.count(|metrics| metrics.called_by.is_some()) > 0 {
        for founder in 0..FOUNDERS.len() {
            it.suffer(Incident { at: Moment::Started, founder, is_wipe: false }).await;
        }
        it.wait_for_formation().await?;
    }
    if !it.has_formed() {
        return if it.has_lost_quorum() {
            Ok(())
        } else {
            Err("no cluster of three voters has formed".to_owned())
        };
    }
    for (server, call) in it.founders.iter_mut().filter_map(|it| it.running.as_mut()) {
        if !call.await.expect("the call does not panic") {
            return Err("the call has failed".to_owned());
        }
        server.propose("write").await.map_err(|error| format!("no write commits: {error}"))?;
    }
    Ok(())
}

impl Formation {
    fn servers(&self) -> impl Iterator<Item = &ManagedRaft> {
        self.founders.iter().filter_map(|it| Some(&it.running.as_ref()?.0))
    }

    fn count(&self, condition: impl Fn(&Metrics) -> bool) -> usize {
        self.servers().filter(|it| condition(&it.raft().current_metrics())).count()
    }

    fn has_reached(&self, moment: Moment) -> bool {
        match moment {
            Moment::Started => true,
            Moment::Written => self.count(|it| it.last.index.0 > 0) > 0,
            Moment::Voted => self.count(|it| it.term.0 > 1) > 1,
            Moment::Elected => self.count(|it| it.role == Role::Leader) > 0,
            Moment::Committed => self.count(|it| it.commit_index.0 > 0) > 0,
        }
    }

    async fn wait_for_formation(&mut self) -> Verdict {
        let deadline = Instant::now() + FORMATION_MAX;
        while !self.has_formed() && Instant::now() < deadline {
            self.step(STEP * 10).await?;
        }
        Ok(())
    }

    fn has_formed(&self) -> bool {
        let has_returned =
            self.founders.iter().all(|it| it.running.as_ref().is_some_and(|it| it.1.is_finished()));
        has_returned && self.count(|it| it.has_cluster_state && it.configuration.voters_count() == 3) == 3
    }

    /// Whether a lost disk may have left fewer than a quorum that can vote.
    fn has_lost_quorum(&self) -> bool {
        self.wipes() > 0 && self.founders.iter().filter(|it| it.was_wiped || it.missed_election).count() > 1
    }

    fn wipes(&self) -> usize {
        self.founders.iter().filter(|it| it.was_wiped).count()
    }

    async fn suffer(&mut self, Incident { founder, is_wipe, .. }: Incident) {
        let is_written = self.has_reached(Moment::Written);
        let founder = &mut self.founders[founder];
        if let Some((server, call)) = founder.running.take() {
            call.abort();
            let may_vote =
                server.raft().has_state() && server.raft().current_metrics().incarnation.is_bootstrap();
            founder.missed_election |= is_written && !may_vote;
            server.raft().shutdown().await;
        }
        founder.starts_at = Some(Instant::now() + if is_wipe { Duration::ZERO } else { DOWNTIME });
        if is_wipe {
            (founder.disk, founder.was_wiped) = (Default::default(), true);
        }
    }

    /// Starts the founders that are due, lets time pass, and checks that there is one cluster.
    async fn step(&mut self, time: Duration) -> Verdict {
        for (id, founder) in FOUNDERS.into_iter().zip(&mut self.founders) {
            if founder.starts_at.take_if(|at| *at <= Instant::now()).is_none() {
                continue;
            }
            self.seed = self.seed.wrapping_mul(31).wrapping_add(1);
            let (log, snapshots) = founder.disk.clone();
            let parts = Raft::builder(id, Echo).seed(self.seed).executor(Executor::tasks(|_| Duration::ZERO));
            let parts = parts.log_store(log).snapshots(snapshots).transport(self.network.transport(id));
            let server =
                ManagedRaft::start(parts, autopilot::StablePromoter).await.expect("the server starts");
            let caller = server.clone();
            let call =
                tokio::spawn(
                    async move { caller.form_or_join(FOUNDERS.map(|id| (id, id)), &[]).await.is_ok() },
                );
            founder.running = Some((server, call));
        }
        sleep(time).await;

        let metrics = self.servers().map(|it| it.raft().current_metrics());
        let running = BTreeSet::from_iter(
            metrics.filter(|it| it.commit_index.0 > 0).filter_map(|it| it.configuration.cluster()),
        );
        self.clusters.extend(&running);
        // A cluster whose every copy is lost can only be followed by a new one.
        if running.len() > 1 || (self.clusters.len() > 1 && self.wipes() < 2) {
            return Err("there are two clusters".to_owned());
        }
        Ok(())
    }
}
