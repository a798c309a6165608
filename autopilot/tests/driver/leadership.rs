//! Changes that coincide with a loss of leadership or a new term in the engine.

use std::time::Duration;

use autopilot::error::{AddServerError, RemoveServerError};
use autopilot::membership::AddServerOutcome;
use autopilot::testing::FakeCluster;
use autopilot::{
    Capabilities, Cluster, ClusterError, ClusterView, EventKind, Leadership, LogIndex, RequestError,
    ServerAddress, ServerId, Term, WatchedLeadership, supervise,
};
use tokio::sync::watch;
use tokio::time::sleep;

use super::{drain_events, reference_application};
use crate::support::fakes::{TERM, autopilot_for, fake_cluster};
use crate::support::{id, sleep_secs};

#[tokio::test(start_paused = true)]
async fn no_changes_after_term_change_or_leadership_loss() {
    for (term, is_leader) in [(Term(2), true), (TERM, false)] {
        let cluster = fake_cluster(&["n1"], &["n2", "n3"]);
        let application = reference_application(&["n1", "n2"]);
        let autopilot = autopilot_for(cluster.clone(), application).start(TERM).await;
        cluster.edit(|view| (view.term, view.is_leader) = (term, is_leader));
        sleep_secs(60).await;
        assert_eq!(cluster.performed(), []);
        let error = autopilot.add_server("n9", "n9:1").await.unwrap_err();
        assert!(
            matches!(error, AddServerError::Request(RequestError::Cluster(ClusterError::NotLeader { .. }))),
            "{error}"
        );
        let not_leader = ClusterError::NotLeader { leader: Some("n1".into()) };
        assert_eq!(autopilot.remove_dead_servers().await, Err(not_leader.into()));
        autopilot.stop().await;
    }
}

/// An engine that loses leadership during a removal or transfer, and never responds to the request.
struct StepsDownEngine {
    inner: FakeCluster,
    leadership: watch::Sender<Leadership>,
}

impl StepsDownEngine {
    async fn step_down(&self, edit: impl FnOnce(&mut ClusterView)) {
        self.inner.edit(|view| {
            edit(view);
            view.is_leader = false;
        });
        self.leadership.send_replace(Leadership::Follower);
        std::future::pending::<()>().await;
    }
}

#[async_trait::async_trait]
impl Cluster for StepsDownEngine {
    async fn view(&self) -> Result<ClusterView, ClusterError> {
        self.inner.view().await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.add_voter(id, address, expected).await
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.add_nonvoter(id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        self.inner.demote_voter(id, expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.remove_server(id, expected).await?;
        self.step_down(|view| view.leader = None).await;
        Ok(LogIndex(0))
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        let inner = self.inner.clone();
        tokio::spawn(async move {
            sleep(Duration::from_millis(300)).await;
            inner.edit(|view| view.leader = Some(to));
        });
        self.step_down(|view| view.leader = None).await;
        Ok(())
    }
}

#[tokio::test(start_paused = true)]
async fn change_that_ends_leadership_still_emits_event() {
    for drained in [false, true] {
        let inner = fake_cluster(&["n1", "n2", "n3"], &[]);
        let application = reference_application(&["n1", "n2", "n3"]);
        let (leadership, watched) = watch::channel(Leadership::Leader { term: TERM });
        let engine = StepsDownEngine { inner: inner.clone(), leadership };
        let supervisor =
            supervise(WatchedLeadership::from(watched), autopilot_for(engine, application.clone()));
        let mut changes = supervisor.changes();
        let autopilot = changes.wait_for(Option::is_some).await.unwrap().clone().unwrap();
        let expected = match drained {
            true => {
                // Draining the leader makes it transfer leadership.
                autopilot.drain("n1", "").await.unwrap();
                EventKind::Transferred
            }
            false => {
                drop(autopilot.remove_server("n1").await);
                EventKind::Removed
            }
        };
        changes.wait_for(Option::is_none).await.unwrap();
        autopilot.stop().await;
        let events = application.events();
        let last = events.last().unwrap();
        assert_eq!(last.what, expected);
        assert!(last.decided_on.is_some() && last.inputs.is_some());
        supervisor.stop().await;
    }
}

#[tokio::test(start_paused = true)]
async fn leadership_transfer_responds_although_run_ends() {
    let inner = fake_cluster(&["n1", "n2", "n3"], &[]);
    let (leadership, watched) = watch::channel(Leadership::Leader { term: TERM });
    let engine = StepsDownEngine { inner: inner.clone(), leadership };
    let builder = autopilot_for(engine, reference_application(&["n1", "n2", "n3"]));
    let supervisor = supervise(WatchedLeadership::from(watched), builder);
    let autopilot = supervisor.changes().wait_for(Option::is_some).await.unwrap().clone().unwrap();
    let bob = autopilot.acting_as(autopilot::overrides::Actor::named("bob"));
    assert_eq!(bob.transfer_leadership(None).await, Ok(id("n2")));
    supervisor.stop().await;
}

#[tokio::test(start_paused = true)]
async fn uncommitted_configuration_blocks_changes() {
    let cluster = fake_cluster(&["n1", "n2", "n3"], &[]);
    let autopilot =
        autopilot_for(cluster.clone(), reference_application(&["n1", "n2", "n3"])).start(TERM).await;
    cluster.edit(|view| view.configuration_committed = false);
    let index = cluster.view().await.unwrap().configuration_index;
    let added = autopilot.add_server("n4", "n4.test:8300").await.unwrap_err();
    assert!(added.to_string().contains("not committed"), "{added}");
    let removed = autopilot.remove_server("n3").await;
    let refused = RequestError::Cluster(ClusterError::ChangeInProgress { index });
    assert_eq!(removed, Err(RemoveServerError::Request(refused)));
    assert_eq!(cluster.performed(), []);
    // Adding an existing member needs no change.
    let existing = autopilot.add_server("n3", "n3.test:8300").await;
    assert_eq!(existing, Ok(AddServerOutcome::Unchanged));
    autopilot.stop().await;
}

// The change is planned before the leader is deposed, and reaches the engine after its re-election.
#[tokio::test(start_paused = true)]
async fn change_from_earlier_term_requires_unchanged_configuration() {
    for configuration_changed in [false, true] {
        let cluster = fake_cluster(&["n1", "n2", "n3"], &["n4"]);
        let engine = ReelectedEngine { inner: cluster.clone(), configuration_changed };
        let autopilot =
            autopilot_for(engine, reference_application(&["n1", "n2", "n3", "n4"])).start(TERM).await;
        let mut events = autopilot.events();
        let before = cluster.view().await.unwrap();
        sleep_secs(30).await;
        let view = cluster.view().await.unwrap();
        let refused = drain_events(&mut events).into_iter().any(|(what, ..)| what == EventKind::Failed);
        assert_eq!(
            (refused, view.configuration.is_voter(&id("n4"))),
            (configuration_changed, !configuration_changed)
        );
        assert_eq!(view.configuration.voters_count(), if configuration_changed { 2 } else { 4 });
        assert!(view.term > before.term);
        autopilot.stop().await;
    }
}

/// An engine that is deposed and re-elected while a change is in flight. If `configuration_changed`, the interim leader
/// removes a voter.
struct ReelectedEngine {
    inner: FakeCluster,
    configuration_changed: bool,
}

#[async_trait::async_trait]
impl Cluster for ReelectedEngine {
    fn capabilities(&self) -> Capabilities {
        self.inner.capabilities()
    }

    async fn view(&self) -> Result<ClusterView, ClusterError> {
        self.inner.view().await
    }

    async fn add_voter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        if self.configuration_changed {
            self.inner.remove_server("n3".into(), None).await?;
        }
        self.inner.edit(|view| view.term = Term(3));
        self.inner.add_voter(id, address, expected).await
    }

    async fn add_nonvoter(
        &self,
        id: ServerId,
        address: ServerAddress,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.add_nonvoter(id, address, expected).await
    }

    async fn demote_voter(&self, id: ServerId, expected: Option<LogIndex>) -> Result<LogIndex, ClusterError> {
        self.inner.demote_voter(id, expected).await
    }

    async fn remove_server(
        &self,
        id: ServerId,
        expected: Option<LogIndex>,
    ) -> Result<LogIndex, ClusterError> {
        self.inner.remove_server(id, expected).await
    }

    async fn transfer_leadership(&self, to: ServerId) -> Result<(), ClusterError> {
        self.inner.transfer_leadership(to).await
    }
}
