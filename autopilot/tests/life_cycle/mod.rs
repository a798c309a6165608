//! Servers leave, return and are replaced. The tests run on tokio's paused clock.

mod capacity;
mod departures;
mod failed_voters;
mod listings;
mod silence;
mod unique_writes;

use std::collections::BTreeMap;

use autopilot::plan::Action;
use autopilot::testing::{FakeApplication, FakeCluster};
use autopilot::{Autopilot, Builder, Config, KnownServer, Promoter};

use crate::support::fakes::{TERM, address, alive, fail_over, fakes, kill};
use crate::support::{id, sleep_secs};

struct Fleet {
    cluster: FakeCluster,
    application: FakeApplication,
    builder: Builder,
    autopilot: Autopilot,
}

impl Fleet {
    /// Returns once every server is stable.
    async fn start(voters: usize, nonvoters: usize, promoter: impl Promoter) -> Self {
        let (cluster, application, builder) = fakes(voters, nonvoters);
        cluster.atomic(true);
        let builder = builder.promoter(promoter);
        let autopilot = builder.start(TERM).await;
        sleep_secs(15).await;
        Self { cluster, application, builder, autopilot }
    }

    fn set_min_quorum(&self, min_quorum: usize) {
        self.application.set_config(Some(Config { min_quorum, ..Config::default() }));
    }

    async fn kill(&self, server: &str, seconds: u64) {
        kill(&self.cluster, &self.application, server);
        sleep_secs(seconds).await;
    }

    async fn revive(&self, server: &str, seconds: u64) {
        self.application.know(alive(server));
        self.cluster.in_contact(server);
        sleep_secs(seconds).await;
    }

    async fn add(&self, server: &str, seconds: u64) {
        self.autopilot.add_server(server, address(server)).await.unwrap();
        self.revive(server, seconds).await;
    }

    fn set_zone(&self, server: &str, zone: &str) {
        let meta = BTreeMap::from([("zone".to_owned(), zone.to_owned())]).into();
        self.application.know(KnownServer { meta, ..alive(server) });
    }

    async fn fail_over(&mut self) {
        self.autopilot = fail_over(&self.cluster, &self.builder, &self.autopilot).await;
    }

    /// The reason code of the last plan's decision.
    fn decision(&self, action: Action, server: &str) -> &'static str {
        let plan = self.autopilot.last_plan();
        let decision = plan.decisions.iter().find(|it| it.action == action && it.server == id(server));
        decision.unwrap_or_else(|| panic!("{plan:#?}")).reason.code()
    }

    fn has(&self, server: &str) -> bool {
        self.cluster.ids().contains(&id(server))
    }

    fn votes(&self, server: &str) -> bool {
        self.cluster.voters().contains(&id(server))
    }
}
