//! Creates a cluster from a list of founders.
//!
//! One founder writes the first configuration, after it has asked all the others, and they receive it through the log. A
//! cluster that has committed anything has left a log on a quorum of its founders, and any one of those prevents another
//! cluster. A founder that has only voted does not: its candidate may have lost the only log, and all would wait for ever.
//!
//! The founders may also have lost their disks while other members live on. Those call them within seconds, so every founder
//! first listens, and one that has been called prevents the creation.
//!
//! The writer is the founder with the smallest id among those without any state, because Raft bootstraps no other. Should two
//! write all the same, they write the same members, and Raft makes one cluster of that.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

use raft::core::Peer;
use raft::{Leadership, LeadershipWatch, Raft, WeakRaft};
use raft_types::{Configuration, Server, ServerAddress, ServerId};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::error::ManagedError;
use super::joining::{Candidacy, Joining};
use super::protocol::{FounderStatus, Founders, Question, Tags};
use super::requests::{PAUSE_MAX, Unanswered, ask};
use crate::model::{Finding, Reason};
use crate::notes;

/// A voter without a leader campaigns within 3.2 s, and a leader calls removed servers every 2 s.
const LISTENING_TIME: Duration = Duration::from_secs(5);
/// How often a non-voter without a leader calls the voters.
const CALL_INTERVAL: Duration = Duration::from_secs(2);

type Responses = BTreeMap<ServerId, Result<FounderStatus, Unanswered>>;

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// This founder belongs to a cluster.
    Join(ServerId),
    /// This founder creates one.
    Create(ServerId),
    /// A member of a cluster has called this founder.
    Called { founder: ServerId, by: (ServerId, ServerAddress) },
    /// Nothing is missing, but a cluster may yet call.
    Listen,
    /// With what is missing.
    Wait(String),
}

pub(super) fn validate(servers: Vec<Server>) -> Result<Founders, ManagedError> {
    let founders = servers.iter().map(|it| (it.id.clone(), it.address.clone())).collect();
    match Configuration::new(servers).validate() {
        Ok(()) => Ok(founders),
        Err(error) => Err(ManagedError::Refused {
            code: Reason::InvalidRequest.code().to_owned(),
            message: format!("the list of founders is invalid, and nothing was changed: {error}"),
        }),
    }
}

pub(super) fn own_status(raft: &Raft, joining: &Joining) -> FounderStatus {
    let metrics = raft.current_metrics();
    let candidacy = joining.candidacy();
    FounderStatus {
        id: raft.id().clone(),
        address: raft.address().clone(),
        has_cluster: metrics.last.index.0 > 0 || metrics.leader.is_some(),
        has_state: raft.has_state(),
        is_listening: candidacy.as_ref().is_some_and(|it| Instant::now() < it.listens_until),
        called_by: metrics.called_by.clone().map(|caller| (caller.id, caller.address)),
        cluster_name: joining.discovery.cluster_name.clone(),
        tags: candidacy.as_ref().map(|it| it.tags.clone()).unwrap_or_default(),
        founders: candidacy.map(|it| it.founders),
    }
}

pub(super) fn describe(cluster_name: Option<&str>) -> String {
    cluster_name.map_or_else(|| "no cluster name".to_owned(), |name| format!("the cluster name {name:?}"))
}

/// Says if a new server with this leader's settings depends on one member, or on none, to find the cluster.
pub(super) fn finding(raft: &Raft, joining: &Joining) -> Option<Finding> {
    let (founders, members) = (joining.founders(), raft.configuration().configuration);
    let is_member =
        |(id, address): &(&ServerId, &_)| members.server(id).is_some_and(|it| it.address == **address);
    let (listed, left) = (founders.len(), founders.iter().filter(is_member).count());
    let text = format!(
        "the members include only {left} of the {listed} listed founders, and a new server finds the cluster only through \
         those; give every server `join_addresses` that reach today's members"
    );
    (left < listed.min(2) && joining.discovery.addresses.is_empty())
        .then(|| Finding::new(notes::FOUNDERS_GONE, text))
}

/// Lets founders that have lost their disks hear of this non-voter, which never campaigns. Runs until the server has stopped.
pub(super) async fn call_voters(raft: WeakRaft, mut leadership: LeadershipWatch) {
    let mut current = leadership.next().await;
    while let Some(known) = &current {
        if !matches!(known, Leadership::Follower { leader: None }) {
            current = leadership.next().await;
            continue;
        }
        let mut calls = JoinSet::new();
        if let Some(raft) = raft.upgrade() {
            let metrics = raft.current_metrics();
            let is_silent = !metrics.configuration.is_voter(raft.id()) && metrics.superseded_by.is_none();
            for voter in metrics.configuration.voters().filter(|_| is_silent) {
                let (raft, voter) = (raft.clone(), voter.clone());
                calls.spawn(async move { raft.identify(voter.id, voter.address).await });
            }
        }
        if let Ok(changed) = timeout(CALL_INTERVAL, leadership.next()).await {
            current = changed;
        }
    }
}

/// Takes part in creating the cluster, for as long as it is polled.
pub(super) async fn run(raft: &Raft, joining: &Joining, founders: &Founders, tags: &Tags) -> Infallible {
    struct Withdraw<'a>(&'a Joining);
    impl Drop for Withdraw<'_> {
        fn drop(&mut self) {
            self.0.set_candidacy(None);
            self.0.set_obstacle(None);
        }
    }
    let _withdraw = Withdraw(joining);
    let listens_until = Instant::now() + LISTENING_TIME;
    while founders.contains_key(raft.id()) && raft.current_metrics().last.index.0 == 0 {
        // An earlier call may have withdrawn its own list since.
        joining.set_candidacy(Some(Candidacy {
            founders: founders.clone(),
            tags: tags.clone(),
            listens_until,
        }));
        joining.unless_suspended(attempt(raft, joining, founders)).await;
        sleep(PAUSE_MAX).await;
    }
    joining.set_obstacle(None);
    std::future::pending().await
}

async fn attempt(raft: &Raft, joining: &Joining, founders: &Founders) {
    let mut questions = JoinSet::new();
    for (id, address) in founders.iter().filter(|(id, _)| *id != raft.id()) {
        let (raft, founder) = (raft.clone(), Peer { id: id.clone(), address: address.clone() });
        questions.spawn(async move { (founder.id.clone(), ask(&raft, &founder, &Question::Founding).await) });
    }
    let mut responses = Responses::from_iter(questions.join_all().await);
    responses.insert(raft.id().clone(), Ok(own_status(raft, joining)));
    for (id, response) in &responses {
        // The promoter must not see a founder without its tags, which are stored only after the first round.
        if let Ok(status) = response
            && status.founders.as_ref() == Some(founders)
            && !status.has_cluster
        {
            joining.ledger.note_founder(id.clone(), status.tags.clone());
        }
    }
    match decide(founders, joining.discovery.cluster_name.as_deref(), &responses) {
        Decision::Listen => joining.set_expected_wait("the founders listen for a running cluster first"),
        Decision::Create(writer) if writer == *raft.id() => {
            if let Some(member) = find_member(raft, joining).await {
                return joining.set_obstacle(Some(belongs_to_cluster(&member)));
            }
            joining.set_obstacle(None);
            let voters = founders.iter().map(|(id, address)| Server::voter(id.clone(), address.clone()));
            match raft.bootstrap(Configuration::new(voters.collect())).await {
                Ok(()) => tracing::info!(?founders, "created a cluster"),
                Err(error) => tracing::warn!(%error, "cannot create a cluster"),
            }
        }
        Decision::Create(writer) => {
            joining.set_obstacle(Some(format!(
                "waiting for {writer} to create the cluster, once it reaches every founder"
            )));
        }
        Decision::Wait(missing) => {
            joining.set_obstacle(Some(format!("a new cluster needs every founder: {missing}")));
        }
        Decision::Join(member) if member == *raft.id() => joining.set_obstacle(None),
        Decision::Join(member) => joining.set_obstacle(Some(belongs_to_cluster(&member))),
        Decision::Called { founder, by: (id, address) } => joining.set_obstacle(Some(format!(
            "no cluster is created, because {id} at {address} has called {founder}, so {}. To start a new one instead, stop \
             all of its servers, and then restart the founders",
            belongs_to_cluster(&id)
        ))),
    }
}

fn belongs_to_cluster(member: &ServerId) -> String {
    format!(
        "{member} belongs to a cluster, which needs a leader to admit this server; its first election waits for every \
         founder, and if most of its voters have lost their disks, only a recovery with peers.json gives it one"
    )
}

/// Returns a server at one of the further addresses that belongs to a cluster of this name.
async fn find_member(raft: &Raft, joining: &Joining) -> Option<ServerId> {
    let mut questions = JoinSet::new();
    for address in &joining.discovery.addresses {
        let (raft, server) = (raft.clone(), Peer { id: "".into(), address: address.clone() });
        questions.spawn(async move { ask::<FounderStatus>(&raft, &server, &Question::Founding).await });
    }
    let mut responses = questions.join_all().await.into_iter().flatten();
    responses.find(|it| it.has_cluster && it.cluster_name == joining.discovery.cluster_name).map(|it| it.id)
}

fn decide(founders: &Founders, cluster_name: Option<&str>, responses: &Responses) -> Decision {
    let (mut missing, mut writer) = (Vec::new(), None);
    for (id, address) in founders {
        missing.push(match &responses[id] {
            Err(cause) => cause.to_string(),
            Ok(it) if it.id != *id => format!("the server at {address} is {}, not {id}", it.id),
            Ok(it) if it.has_cluster => return Decision::Join(id.clone()),
            Ok(FounderStatus { called_by: Some(caller), .. }) => {
                return Decision::Called { founder: id.clone(), by: caller.clone() };
            }
            Ok(it) if it.cluster_name.as_deref() != cluster_name => {
                format!(
                    "{id} has {}, and this server {}",
                    describe(it.cluster_name.as_deref()),
                    describe(cluster_name)
                )
            }
            Ok(it) if it.address != *address => {
                format!("{id} advertises {}, but is listed with {address}", it.address)
            }
            Ok(FounderStatus { founders: None, .. }) => format!("{id} has not been given a list of founders"),
            Ok(FounderStatus { founders: Some(other), .. }) if other != founders => {
                let list = Vec::from_iter(other.iter().map(|(id, address)| format!("{id}={address}")));
                format!("{id} was given another list, {}", list.join(" "))
            }
            Ok(it) => {
                writer = writer.or((!it.has_state).then_some(id));
                continue;
            }
        });
    }
    match writer {
        _ if !missing.is_empty() => Decision::Wait(missing.join("; ")),
        _ if responses.values().flatten().any(|it| it.is_listening) => Decision::Listen,
        Some(writer) => Decision::Create(writer.clone()),
        None => Decision::Wait("each has voted in a cluster, and none has its log".to_owned()),
    }
}
