//! Runs a supervised autopilot on each server of a test cluster, through that server's [`Cluster`] adapter.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use raft_types::Server;
use tokio::time::sleep;

use super::clock::runtime_clock;
use super::engine::wait_for;
use super::fake::FakeApplication;
use crate::driver::{Autopilot, Intervals, Leadership, LeadershipSource, Supervisor, supervise};
use crate::model::{Config, KnownServer, RequestError, State, StopResponse};
use crate::ports::Cluster;

const SECOND: Duration = Duration::from_secs(1);

pub(super) struct Autopilots {
    application: FakeApplication,
    supervisors: Vec<Supervisor>,
}

impl Autopilots {
    /// No server is promoted before [`Self::allow_promotions`].
    pub(super) fn start(adapters: Vec<Arc<dyn Cluster>>, members: &[Server]) -> Self {
        let application = FakeApplication::default();
        application.set_config(Some(config(3600 * SECOND)));
        for member in members {
            application.know(KnownServer::alive(member.id.clone(), member.address.clone()));
        }
        // An adapter that queries each member needs time for those that do not respond.
        let intervals =
            Intervals { update: SECOND, reconcile: SECOND, query: 3 * SECOND, ..Intervals::default() };
        let start = |adapter: Arc<dyn Cluster>| {
            let builder = Autopilot::builder(Arc::clone(&adapter), application.clone());
            supervise(
                PolledLeadership { adapter, reported: None },
                builder.intervals(intervals).clock(runtime_clock()),
            )
        };
        let supervisors = adapters.into_iter().map(start).collect();
        Self { application, supervisors }
    }

    pub(super) fn allow_promotions(&self) {
        self.application.set_config(Some(config(Duration::ZERO)));
    }

    pub(super) fn states(&self) -> Vec<Arc<State>> {
        self.running().map(|autopilot| autopilot.state()).collect()
    }

    /// Waits until any autopilot reports a state that satisfies the predicate.
    pub(super) async fn wait_until(&self, what: &str, predicate: impl Fn(&State) -> bool) {
        wait_for(what, async || match self.states() {
            states if states.iter().any(|state| predicate(state)) => Ok(()),
            states => Err(states),
        })
        .await;
    }

    /// Succeeds if any autopilot approves the stop, and returns the refusals otherwise.
    pub(super) async fn safe_to_stop(
        &self,
        server: &Server,
    ) -> Result<(), Vec<Result<StopResponse, RequestError>>> {
        let mut refusals = Vec::new();
        for autopilot in self.running() {
            match autopilot.safe_to_stop(server.id.clone()).await {
                Ok(response) if response.safe => {
                    // The stop hold must not influence the next response, and `uncordon` releases it.
                    autopilot.uncordon(server.id.clone()).await.expect("the stop approval can be revoked");
                    return Ok(());
                }
                refusal => refusals.push(refusal),
            }
        }
        Err(refusals)
    }

    pub(super) async fn stop(self) {
        for supervisor in &self.supervisors {
            supervisor.stop().await;
        }
    }

    fn running(&self) -> impl Iterator<Item = Autopilot> {
        self.supervisors.iter().filter_map(Supervisor::current)
    }
}

fn config(server_stabilization_time: Duration) -> Config {
    Config { server_stabilization_time, last_contact_threshold: 2 * SECOND, ..Config::default() }
}

/// Leadership according to an adapter's view.
struct PolledLeadership {
    adapter: Arc<dyn Cluster>,
    reported: Option<Leadership>,
}

#[async_trait]
impl LeadershipSource for PolledLeadership {
    async fn next(&mut self) -> Option<Leadership> {
        loop {
            let current = match self.adapter.view().await {
                Ok(view) if view.is_leader => Leadership::Leader { term: view.term },
                Ok(_) => Leadership::Follower,
                Err(_) => self.reported.unwrap_or(Leadership::Follower),
            };
            if self.reported.replace(current) != Some(current) {
                return Some(current);
            }
            sleep(SECOND / 2).await;
        }
    }
}
