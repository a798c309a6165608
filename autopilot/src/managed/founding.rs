//! Creates a cluster from a list of founders.
//!
//! One founder writes the first configuration, after it has asked all the others, and they receive it through the log. A
//! cluster that has committed anything has left a log on a quorum of its founders, and any one of those prevents another
//! cluster. A founder that has only voted does not: its candidate may have lost the only log, and all would wait for ever.
//!
//! The writer is the founder with the smallest id among those without any state, because Raft bootstraps no other. Should two
//! write all the same, they write the same members, and Raft makes one cluster of that.

use std::collections::BTreeMap;
use std::convert::Infallible;

use raft::Raft;
use raft::core::Peer;
use raft_types::{Configuration, Server, ServerId};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::error::ManagedError;
use super::joining::Joining;
use super::protocol::{FounderStatus, Founders, Question};
use super::requests::{PAUSE_MAX, Unanswered, ask};
use crate::model::Reason;

type Responses = BTreeMap<ServerId, Result<FounderStatus, Unanswered>>;

#[derive(Debug, PartialEq, Eq)]
enum Decision {
    /// This founder belongs to a cluster.
    Join(ServerId),
    /// This founder creates one.
    Create(ServerId),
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
    FounderStatus {
        id: raft.id().clone(),
        address: raft.address().clone(),
        founders: joining.founders(),
        has_cluster: metrics.last.index.0 > 0 || metrics.leader.is_some(),
        has_state: raft.has_state(),
    }
}

/// Takes part in creating the cluster, for as long as it is polled.
pub(super) async fn run(raft: &Raft, joining: &Joining, founders: &Founders) -> Infallible {
    struct Withdraw<'a>(&'a Joining);
    impl Drop for Withdraw<'_> {
        fn drop(&mut self) {
            self.0.set_founders(None);
            self.0.set_obstacle(None);
        }
    }
    let _withdraw = Withdraw(joining);
    while founders.contains_key(raft.id()) && raft.current_metrics().last.index.0 == 0 {
        // An earlier call may have withdrawn its own list since.
        joining.set_founders(Some(founders.clone()));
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
    match decide(founders, &responses) {
        Decision::Create(writer) if writer == *raft.id() => {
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
        Decision::Join(member) => {
            joining.set_obstacle(Some(format!(
                "{member} belongs to a cluster, which needs a leader to admit this server"
            )));
        }
    }
}

fn decide(founders: &Founders, responses: &Responses) -> Decision {
    let (mut missing, mut writer) = (Vec::new(), None);
    for (id, address) in founders {
        missing.push(match &responses[id] {
            Err(cause) => cause.to_string(),
            Ok(it) if it.id != *id => format!("the server at {address} is {}, not {id}", it.id),
            Ok(it) if it.has_cluster => return Decision::Join(id.clone()),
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
        Some(writer) => Decision::Create(writer.clone()),
        None => Decision::Wait("each has voted in a cluster, and none has its log".to_owned()),
    }
}
