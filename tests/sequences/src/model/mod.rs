//! Autopilot's core on a model of the engine. It can be copied, so sequences share their beginnings.

mod engine;
mod task;

use std::sync::Arc;
use std::time::Duration;

use autopilot::capacity::Capacity;
use autopilot::internals::requests::{Caller, Request};
use autopilot::membership::Configuration;
use autopilot::overrides::Actor;
use autopilot::plan::{Decision, DryRunPlan};
use autopilot::{RequestError, ServerAddress, ServerId, State, Time};

use self::engine::Engine;
use self::task::{Task, World};
use crate::cluster::{Cluster, Reply, Report, Statements};
use crate::promoter::TestPromoter;
use crate::setup::{Setup, Shape};

/// Far from zero, so that a ledger's times can be represented.
const START: Time = Time::from_millis(1 << 36);
const POLL: Duration = Duration::from_millis(250);

/// A modelled cluster.
#[derive(Clone, Debug)]
pub struct Model {
    world: World,
    task: Option<Task>,
}

impl Model {
    fn follow_leadership(&mut self) {
        if !self.task.as_ref().is_some_and(|task| task.leads(&self.world)) {
            if let Some(task) = &mut self.task {
                task.make_up_for_skipped_store(&mut self.world);
            }
            self.task = self.world.engine.leader.clone().map(|id| Task::start(id, &mut self.world));
        }
    }
}

impl Cluster for Model {
    /// The longest timer is the limit on transfers.
    const EXPIRY: Duration = Duration::from_secs(21 * 60);
    // The others concern the findings of the tokio driver.
    const SHAPES: &[Shape] = &[
        Shape::Three,
        Shape::Standby,
        Shape::Five,
        Shape::Zones,
        Shape::Stable,
        Shape::Four,
        Shape::MinQuorum,
    ];

    fn new(setup: Setup, promoter: TestPromoter) -> Self {
        Self {
            world: World {
                engine: Engine::new(setup, START),
                config: setup.config(),
                promoter: Arc::new(promoter),
                statements: None,
                ledger: None,
                ledger_readable_at: START,
            },
            task: None,
        }
    }

    fn copy(&self) -> Option<Self> {
        Some(self.clone())
    }

    fn now(&self) -> Duration {
        self.world.engine.now.since(START)
    }

    fn wait(&mut self, time: Duration) {
        let end = self.world.engine.now + time;
        while self.world.engine.now < end {
            let now = self.world.engine.now;
            let next = self.task.as_ref().map(|task| task.next_update(now));
            self.world.engine.advance(next.map_or(now + POLL, |(at, _)| at).min(end).since(now));
            if let Some((task, (at, trigger))) = self.task.as_mut().zip(next)
                && at <= end
                && task.leads(&self.world)
            {
                task.update(&mut self.world, trigger);
            }
            self.follow_leadership();
        }
    }

    fn start(&mut self, id: &ServerId, address: &ServerAddress) {
        self.world.engine.start(id, address);
    }

    fn set_name(&mut self, id: &ServerId, name: &str) {
        self.world.engine.names.insert(id.clone(), name.into());
    }

    fn stop(&mut self, id: &ServerId) {
        self.world.engine.stop(id);
        self.follow_leadership();
    }

    fn set_cut_off(&mut self, id: &ServerId, is_cut_off: bool) {
        if is_cut_off {
            self.stop(id);
        } else {
            self.world.engine.reconnect(id);
        }
    }

    fn elect(&mut self, id: &ServerId, ledger_delay: Duration) {
        self.world.ledger_readable_at = self.world.engine.now + ledger_delay;
        self.world.engine.elect(id);
        self.follow_leadership();
    }

    fn set_promoter(&mut self, promoter: TestPromoter) {
        self.world.promoter = Arc::new(promoter);
        self.task.iter_mut().for_each(Task::wake);
    }

    fn state(&mut self, statements: Statements) {
        self.world.statements = Some(statements);
    }

    fn capacity(&self) -> Option<(Arc<Capacity>, Arc<State>)> {
        self.task.as_ref()?.capacity()
    }

    fn request(&mut self, request: Request) -> Reply {
        let leader = self.leader();
        loop {
            let was_concurrent = self.leader() != leader;
            let send = |task: &mut Task| {
                task.request(&mut self.world, request.clone(), Caller::new(Actor::REQUESTER))
            };
            let result = self.task.as_mut().map_or(Err(RequestError::NotRunning), send);
            self.follow_leadership();
            match result {
                Err(RequestError::LedgerUnread { .. }) => self.wait(POLL * 6),
                result => return Reply { was_concurrent, ..Reply::new(result) },
            }
        }
    }

    fn query(&mut self) -> Option<DryRunPlan> {
        self.task.clone()?.dry_run(&self.world)
    }

    fn leader(&self) -> Option<(ServerId, Configuration)> {
        Some((self.world.engine.leader.clone()?, self.world.engine.configuration.clone()))
    }

    fn tolerance(&self) -> usize {
        self.task.as_ref().map_or(0, Task::tolerance)
    }

    fn report(&self) -> Report {
        self.task.as_ref().map(Task::report).unwrap_or_default()
    }

    fn decisions(&self) -> Vec<Decision> {
        self.task.as_ref().map(Task::decisions).unwrap_or_default()
    }

    fn write(&mut self) -> bool {
        self.world.engine.commits()
    }
}
