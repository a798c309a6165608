//! The suites for engines, on a fake engine with one flaw at a time.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use autopilot::testing::{
    FakeCluster, FaultScenario, FaultyCluster, TestCluster, cluster_conformance, fault_conformance,
};
use autopilot::{
    Capabilities, Cluster, ClusterError, ClusterView, LogIndex, Server, ServerAddress, ServerId, Term,
};
use parking_lot::Mutex;

use super::assert_complains;
use crate::support::fakes::{address, members};
use crate::support::id;

#[derive(Clone, Copy, PartialEq)]
enum Flaw {
    /// It can neither demote nor transfer leadership, which is allowed.
    Limited,
    LimitedWithWrongError,
    NeverReady,
    NewServerLags,
    NewServerHasOldTerm,
    NewServerIsSlow,
    IgnoresExpectedIndex,
    DemotionRemoves,
    TransferKeepsTerm,
    HidesFailures,
    BlamesAllFollowers,
    CommitsWithoutQuorum,
    RefusesWithoutQuorum,
    WritesFail,
    LosesVoters,
}

type Changed = Result<LogIndex, ClusterError>;

/// Follows the leader.
struct Adapter {
    fake: FakeCluster,
    flaw: Flaw,
    down: Mutex<BTreeSet<ServerId>>,
}

impl Adapter {
    fn has_quorum(&self) -> bool {
        let voters = self.fake.voters();
        voters.iter().filter(|id| !self.down.lock().contains(*id)).count() > voters.len() / 2
    }

    fn check_quorum(&self) -> Result<(), ClusterError> {
        match self.flaw {
            _ if self.has_quorum() => Ok(()),
            Flaw::CommitsWithoutQuorum => Ok(()),
            Flaw::RefusesWithoutQuorum => Err(ClusterError::NotReady),
            _ => Err(ClusterError::OutcomeUnknown { reason: "no quorum".into() }),
        }
    }

    fn check_support(&self) -> Result<(), ClusterError> {
        match self.flaw {
            Flaw::Limited => Err(ClusterError::Unsupported { what: "do that" }),
            Flaw::LimitedWithWrongError => Err(ClusterError::NotReady),
            _ => Ok(()),
        }
    }

    fn check_voter(&self, id: &ServerId) -> Result<(), ClusterError> {
        self.fake
            .voters()
            .contains(id)
            .then_some(())
            .ok_or(ClusterError::Refused { reason: "no voter".into() })
    }

    fn elect(&self, leader: ServerId) {
        self.fake.edit(|view| {
            (view.id, view.leader) = (leader.clone(), Some(leader));
            view.term.0 += u64::from(self.flaw != Flaw::TransferKeepsTerm);
        });
    }
}

#[async_trait]
impl Cluster for Adapter {
    fn capabilities(&self) -> Capabilities {
        let is_full = self.check_support().is_ok();
        Capabilities { demotion: is_full, transfer: is_full, ..Capabilities::default() }
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        let mut view = self.fake.view().await?;
        view.ready = self.flaw != Flaw::NeverReady;
        let down = self.down.lock();
        for (id, stats) in &mut view.stats {
            let is_blamed = self.flaw == Flaw::BlamesAllFollowers && !down.is_empty() && *id != view.id;
            match (self.flaw, id.as_str()) {
                (Flaw::NewServerLags, "n4") => stats.last_index.0 -= 10,
                (Flaw::NewServerHasOldTerm, "n4") => stats.last_term = Term(0),
                (Flaw::NewServerIsSlow, "n4") => stats.last_contact = Some(Duration::from_secs(1)),
                (Flaw::HidesFailures, _) if down.contains(id) => {
                    stats.last_contact = Some(Duration::from_secs(1));
                }
                _ if is_blamed || down.contains(id) => stats.last_contact = Some(Duration::from_secs(60)),
                _ => {}
            }
        }
        Ok(view)
    }

    async fn add_nonvoter(&self, id: ServerId, address: ServerAddress, at: Option<LogIndex>) -> Changed {
        self.fake.add_nonvoter(id, address, at).await
    }

    async fn add_voter(&self, id: ServerId, address: ServerAddress, at: Option<LogIndex>) -> Changed {
        self.check_quorum()?;
        self.fake.add_voter(id, address, at.filter(|_| self.flaw != Flaw::IgnoresExpectedIndex)).await
    }

    async fn demote_voter(&self, id: ServerId, at: Option<LogIndex>) -> Changed {
        self.check_support()?;
        match self.flaw {
            Flaw::DemotionRemoves => self.fake.remove_server(id, at).await,
            _ => self.fake.demote_voter(id, at).await,
        }
    }

    async fn remove_server(&self, id: ServerId, at: Option<LogIndex>) -> Changed {
        self.check_voter(&id).and(self.check_quorum())?;
        self.fake.remove_server(id, at).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        self.check_support().and(self.check_voter(&to)).map(|()| self.elect(to))
    }
}

struct Engine(Arc<Adapter>);

#[async_trait]
impl TestCluster for Engine {
    fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
        vec![self.0.clone()]
    }

    fn newcomer(&self) -> (ServerId, ServerAddress) {
        (id("n4"), address("n4").into())
    }

    async fn start_newcomer(&mut self) {
        self.0.fake.in_contact("n4");
    }

    async fn kill(&mut self, server: &Server) {
        self.0.down.lock().insert(server.id.clone());
        if self.0.fake.view().await.unwrap().id == server.id {
            self.0.elect(id("n2"));
        }
    }
}

#[async_trait]
impl FaultyCluster for Engine {
    async fn write(&self, _: &Server) -> bool {
        self.0.has_quorum() && self.0.flaw != Flaw::WritesFail
    }

    async fn voters(&self, _: &Server) -> Option<BTreeSet<ServerAddress>> {
        let voters = self.0.fake.voters().into_iter().filter(|_| self.0.flaw != Flaw::LosesVoters);
        Some(voters.map(|id| address(id.as_str()).into()).collect())
    }

    async fn hang_disk(&mut self, server: &Server) {
        self.kill(server).await;
    }

    async fn cut_off(&mut self, server: &Server) {
        self.kill(server).await;
    }

    async fn reconnect(&mut self) {
        self.0.down.lock().clear();
    }

    async fn restart(&mut self, _: &Server) {}
}

/// Runs a fault scenario, or the basic suite without one.
fn run(flaw: Flaw, scenario: Option<FaultScenario>) {
    let adapter = Adapter { fake: FakeCluster::new(members(3, 0)), flaw, down: Mutex::default() };
    let engine = &mut Engine(Arc::new(adapter));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build();
    match scenario {
        Some(scenario) => runtime.unwrap().block_on(fault_conformance(engine, scenario)),
        None => runtime.unwrap().block_on(cluster_conformance(engine)),
    }
}

#[test]
fn engine_without_demotion_or_transfer_conforms() {
    run(Flaw::Limited, None);
}

#[test]
fn cluster_conformance_names_the_broken_rule() {
    for (flaw, rule) in [
        (Flaw::LimitedWithWrongError, "expected Unsupported"),
        (Flaw::NeverReady, "three voters are in contact"),
        (Flaw::NewServerLags, "the new server catches up"),
        (Flaw::NewServerHasOldTerm, "the new server catches up"),
        (Flaw::NewServerIsSlow, "the new server catches up"),
        (Flaw::IgnoresExpectedIndex, "the request must be refused"),
        (Flaw::DemotionRemoves, "a demoted voter is a non-voter"),
        (Flaw::TransferKeepsTerm, "another leader has a later term"),
        (Flaw::HidesFailures, "the leader loses contact with a dead voter"),
        (Flaw::CommitsWithoutQuorum, "no change succeeds without a quorum"),
    ] {
        assert_complains(rule, || run(flaw, None));
    }
}

#[test]
fn fault_conformance_names_the_broken_rule() {
    use FaultScenario::{HungFollower, HungLeader, HungNonvoter, RestartWithinChange};
    for (flaw, scenario, rule) in [
        (Flaw::HidesFailures, HungNonvoter, "a faulty non-voter must not be promoted"),
        (Flaw::HidesFailures, HungFollower, "writes commit after a stop that autopilot approved"),
        (Flaw::HidesFailures, HungLeader, "a new leader reports the old one as unhealthy"),
        (Flaw::BlamesAllFollowers, HungFollower, "the faulty follower is unhealthy"),
        (Flaw::WritesFail, HungFollower, "two voters commit writes"),
        (Flaw::LosesVoters, HungFollower, "the voters are"),
        (Flaw::CommitsWithoutQuorum, RestartWithinChange, "no change succeeds without a quorum"),
        (Flaw::RefusesWithoutQuorum, RestartWithinChange, "the leader never began the promotion"),
    ] {
        assert_complains(rule, || run(flaw, Some(scenario)));
    }
}
