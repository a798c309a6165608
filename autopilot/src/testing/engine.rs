//! The conformance suite for [`Cluster`] adapters. It runs on real servers.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use raft_types::{ConfigurationChange, LogIndex, Server, ServerAddress, ServerId};
use tokio::time::{sleep, timeout};

use crate::model::{ClusterError, ClusterView};
use crate::ports::Cluster;

/// The timeout for anything that must happen.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for a change that must not succeed.
const NO_QUORUM_WAIT: Duration = Duration::from_secs(1);
/// An adapter must be able to report a last contact this old.
const CONTACT_LIMIT: Duration = Duration::from_secs(1);

/// Three running voters of an engine. [`cluster_conformance`] leaves them unusable.
/// *For authors of engines.*
/// *Requires feature `tokio`.*
#[async_trait]
pub trait TestCluster: Send + Sync {
    /// Returns the adapters of the running servers, the same instances on each call, or a single adapter that
    /// follows the leader.
    fn adapters(&self) -> Vec<Arc<dyn Cluster>>;

    /// Returns the new server: a fourth one, which is not running yet. The engine may assign it another id.
    fn newcomer(&self) -> (ServerId, ServerAddress);

    /// Starts the fourth server, which has already been added as a member.
    async fn start_newcomer(&mut self);

    /// Kills a server without notifying the others.
    async fn kill(&mut self, server: &Server);
}

/// Tests an adapter through a cluster's lifecycle: adds, promotes and demotes a server, transfers leadership,
/// kills and removes a voter, and loses quorum. Operations outside its capabilities must fail as unsupported.
/// *For authors of engines.*
/// *Requires feature `tokio`.*
///
/// # Panics
/// If the adapter breaks a rule. The message names the rule.
///
/// # Example
///
/// ```no_run
/// # #[cfg(feature = "raft")] mod example {
/// use std::sync::Arc;
///
/// use autopilot::testing::{TestCluster, cluster_conformance};
/// use autopilot::{Cluster, Server, ServerAddress, ServerId};
/// # type Adapter = raft::Raft;
/// # async fn start_three_voters() -> Vec<Arc<Adapter>> { unreachable!() }
/// # async fn start_server(_: &str) -> Arc<Adapter> { unreachable!() }
///
/// struct Servers(Vec<Arc<Adapter>>);
///
/// #[async_trait::async_trait]
/// impl TestCluster for Servers {
///     fn adapters(&self) -> Vec<Arc<dyn Cluster>> {
///         self.0.iter().map(|adapter| adapter.clone() as Arc<dyn Cluster>).collect()
///     }
///
///     fn newcomer(&self) -> (ServerId, ServerAddress) {
///         ("n4".into(), "127.0.0.1:8304".into())
///     }
///
///     async fn start_newcomer(&mut self) {
///         self.0.push(start_server("n4").await);
///     }
///
///     async fn kill(&mut self, server: &Server) {
///         let at = self.0.iter().position(|adapter| *adapter.id() == server.id).expect("it runs");
///         self.0.remove(at).shutdown().await;
///     }
/// }
///
/// async fn adapter_conforms() {
///     cluster_conformance(&mut Servers(start_three_voters().await)).await;
/// }
/// # }
/// ```
pub async fn cluster_conformance(servers: &mut dyn TestCluster) {
    let (_, first) = leader(servers, "three voters are in contact", |view| in_contact(view) == 3).await;
    assert_eq!(first.configuration.voters_count(), 3, "the suite begins with three voters");
    let new_server = add_new_server(servers).await;
    check_refusals(servers, &new_server, first.configuration_index).await;
    let promote =
        ConfigurationChange::AddVoter { id: new_server.id.clone(), address: new_server.address.clone() };
    assert!(
        change(servers, &[promote]).await.configuration.is_voter(&new_server.id),
        "a promoted member votes"
    );
    check_demotion(servers, &new_server).await;
    check_transfer(servers).await;
    check_voter_loss(servers).await;
}

pub(super) async fn add_new_server(servers: &mut dyn TestCluster) -> Server {
    let (id, address) = servers.newcomer();
    let add = [ConfigurationChange::AddNonvoter { id, address: address.clone() }];
    let view = change(servers, &add).await;
    let added = view.configuration.server_at(&address).expect("an added server is a member").clone();
    assert!(!view.configuration.is_voter(&added.id), "it is added as a non-voter");
    assert_eq!(contact(&view, &added.id), None, "a server that never ran was never in contact");
    assert_eq!(change(servers, &add).await.configuration, view.configuration, "adding twice adds once");
    servers.start_newcomer().await;
    leader(servers, "the new server catches up", |view| in_contact(view) == 4).await;
    added
}

/// Checks that invalid requests are refused. `outdated` is the index of an earlier configuration.
async fn check_refusals(servers: &dyn TestCluster, new_server: &Server, outdated: LogIndex) {
    let Server { id, address, .. } = new_server;
    let (adapter, before) = leader(servers, "a leader is elected", |_| true).await;
    if adapter.capabilities().compare_and_set {
        let error = expect_refusal(adapter.add_voter(id.clone(), address.clone(), Some(outdated)).await);
        assert!(matches!(error, ClusterError::ConfigurationMoved { .. }), "an outdated change: {error:?}");
    }
    expect_refusal(adapter.remove_server("nobody".into(), None).await);
    expect_refusal(adapter.transfer_leadership(id.clone()).await);
    for other in servers.adapters().iter().filter(|other| !Arc::ptr_eq(other, &adapter)) {
        let error = expect_refusal(other.add_voter(id.clone(), address.clone(), None).await);
        assert!(matches!(error, ClusterError::NotLeader { .. }), "a change on a follower: {error:?}");
    }
    let (_, after) = leader(servers, "a leader is elected", |_| true).await;
    assert_eq!(after.configuration, before.configuration, "a refusal changes nothing");
}

/// Starts and ends with four voters.
async fn check_demotion(servers: &dyn TestCluster, new_server: &Server) {
    let (adapter, view) = leader(servers, "a leader is elected", |_| true).await;
    let demote = |server: &Server| ConfigurationChange::DemoteVoter { id: server.id.clone() };
    let promote = |server: &Server| ConfigurationChange::AddVoter {
        id: server.id.clone(),
        address: server.address.clone(),
    };
    if !adapter.capabilities().demotion {
        return expect_unsupported(adapter.demote_voter(new_server.id.clone(), None).await);
    }
    let mut demoted = new_server;
    let after = change(servers, &[demote(demoted)]).await.configuration;
    assert!(!after.is_voter(&demoted.id) && after.servers().len() == 4, "a demoted voter is a non-voter");
    if adapter.capabilities().atomic {
        demoted =
            followers(&view).find(|voter| voter.id != new_server.id).expect("the leader has three followers");
        let after = change(servers, &[promote(new_server), demote(demoted)]).await.configuration;
        assert!(
            after.is_voter(&new_server.id) && !after.is_voter(&demoted.id),
            "an atomic change moves the vote"
        );
    }
    change(servers, &[promote(demoted)]).await;
}

async fn check_transfer(servers: &dyn TestCluster) {
    let (adapter, before) = leader(servers, "all members are in contact", |view| in_contact(view) == 4).await;
    let target = &followers(&before).next().expect("the leader has three followers").id;
    if !adapter.capabilities().transfer {
        return expect_unsupported(adapter.transfer_leadership(target.clone()).await);
    }
    wait_for("leadership is transferred", async || {
        let (adapter, view) = leader(servers, "a leader is elected", |_| true).await;
        if view.id == *target { Ok(()) } else { adapter.transfer_leadership(target.clone()).await }
    })
    .await;
    let (_, after) = leader(servers, "the transfer target leads", |view| view.id == *target).await;
    assert!(after.term > before.term, "another leader has a later term");
}

async fn check_voter_loss(servers: &mut dyn TestCluster) {
    let (_, view) = leader(servers, "all members are in contact", |view| in_contact(view) == 4).await;
    let dead = followers(&view).next().expect("the leader has three followers");
    servers.kill(dead).await;
    leader(servers, "the leader loses contact with a dead voter", |view| {
        contact(view, &dead.id).is_none_or(|it| it > CONTACT_LIMIT)
    })
    .await;
    let after = change(servers, &[ConfigurationChange::RemoveServer { id: dead.id.clone() }]).await;
    assert_eq!(after.configuration.server(&dead.id), None, "a removed server is not a member");

    let (adapter, view) = leader(servers, "the others are in contact", |view| in_contact(view) == 3).await;
    for follower in followers(&view) {
        servers.kill(follower).await;
    }
    let dead = followers(&view).next().expect("the leader has two followers");
    let outcome = timeout(NO_QUORUM_WAIT, adapter.remove_server(dead.id.clone(), None)).await;
    assert!(!matches!(outcome, Ok(Ok(_))), "no change succeeds without a quorum");
}

/// Makes a change as autopilot does: based on the leader's view, with retries. If the engine supports compare-and-set,
/// the change is conditional on the view's configuration index (`expected`).
async fn change(servers: &dyn TestCluster, changes: &[ConfigurationChange]) -> ClusterView {
    let (before, index) = wait_for(&format!("{changes:?} is made"), async || {
        let (adapter, view) = leader(servers, "a leader is elected", |_| true).await;
        let expected = crate::core::expected(view.configuration_index, adapter.capabilities());
        let result = match changes[0].clone() {
            _ if changes.len() > 1 => adapter.change_members(changes.to_vec(), expected),
            ConfigurationChange::AddNonvoter { id, address } => adapter.add_nonvoter(id, address, expected),
            ConfigurationChange::AddVoter { id, address } => adapter.add_voter(id, address, expected),
            ConfigurationChange::DemoteVoter { id } => adapter.demote_voter(id, expected),
            ConfigurationChange::RemoveServer { id } => adapter.remove_server(id, expected),
        };
        result.await.map(|index| (view, index))
    })
    .await;
    let (_, after) = leader(servers, "the change is visible", |view| view.configuration_index >= index).await;
    let same = after.configuration == before.configuration;
    assert!(same || index > before.configuration_index, "a changed configuration has a higher index");
    after
}

/// Waits for a leader that is ready for membership changes and whose view satisfies the predicate.
pub(super) async fn leader(
    servers: &dyn TestCluster,
    what: &str,
    predicate: impl Fn(&ClusterView) -> bool,
) -> (Arc<dyn Cluster>, ClusterView) {
    wait_for(what, async || {
        let mut views = Vec::new();
        for adapter in servers.adapters() {
            match adapter.view().await {
                Ok(view)
                    if view.is_leader && view.ready && view.configuration_committed && predicate(&view) =>
                {
                    assert_eq!(view.leader.as_ref(), Some(&view.id), "a leader names itself");
                    assert_eq!(view.configuration.validate(), Ok(()), "ids and addresses are unique");
                    if adapter.caught_up().await.is_ok() {
                        return Ok((adapter, view));
                    }
                }
                other => views.push(other),
            }
        }
        Err(views)
    })
    .await
}

pub(super) async fn wait_for<T, E: Debug>(what: &str, attempt: impl AsyncFn() -> Result<T, E>) -> T {
    let mut last = None;
    let attempts = async {
        loop {
            match attempt().await {
                Ok(value) => return value,
                Err(error) => last = Some(error),
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
    let outcome = timeout(TIMEOUT, attempts).await;
    outcome.unwrap_or_else(|_| panic!("timed out waiting until {what}: {last:#?}"))
}

pub(super) fn followers(view: &ClusterView) -> impl Iterator<Item = &Server> {
    view.configuration.voters().filter(|voter| voter.id != view.id)
}

/// The time since the leader's last contact with this server.
fn contact(view: &ClusterView, id: &ServerId) -> Option<Duration> {
    view.stats.get(id)?.last_contact
}

/// How many members autopilot would call healthy.
pub(super) fn in_contact(view: &ClusterView) -> usize {
    let is_healthy = |id: &ServerId| {
        contact(view, id).is_some_and(|contact| contact < CONTACT_LIMIT)
            && view.stats[id].last_term == view.last.term
            && view.last.index.ahead_of(view.stats[id].last_index) < 10
    };
    view.configuration
        .servers()
        .iter()
        .filter(|server| server.id == view.id || is_healthy(&server.id))
        .count()
}

#[track_caller]
fn expect_refusal<T: Debug>(outcome: Result<T, ClusterError>) -> ClusterError {
    let error = outcome.expect_err("the request must be refused");
    assert!(!error.may_have_changed(), "a refusal says that nothing has changed: {error:?}");
    error
}

#[track_caller]
fn expect_unsupported<T: Debug>(outcome: Result<T, ClusterError>) {
    let error = expect_refusal(outcome);
    assert!(matches!(error, ClusterError::Unsupported { .. }), "expected Unsupported: {error:?}");
}
