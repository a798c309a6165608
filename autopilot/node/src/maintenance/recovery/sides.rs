//! `/v1/operator/raft/keep` and `rejoin`: an operator chooses the side that continues, and moves servers to it.
//!
//! `rejoin` is refused if the other side has given the server's id to a member at another address. A side without a quorum
//! can rejoin one that has a leader without a `keep`; a later `keep` then ends the finding about an undecided side.

use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::repair::{KeepPlan, Rejoined};
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::future::join_all;
use raft::fence::{Fence, Reason, Side};
use raft::internals::Repairs;
use raft::internals::repair::agreement::is_quorum;
use raft::internals::repair::plan::Action;
use raft::internals::repair::{Failure, PATIENCE_MAX};
use raft::{Configuration, EntryId, Metrics, RepairError, Server, Suffrage};
use tokio::time::{Instant, sleep, timeout};

use super::endpoints::{RETRY_PAUSE, Recoverer, Step, TIMEOUT, detached, refused};
use super::introduction::Introduction;
use super::meeting::{self, Meeting};
use super::other_sides::describe_split;
use super::report;
use crate::cluster::peer_client::Peer;
use crate::cluster::status::Status;
use crate::maintenance::repair::download::Download;
use crate::maintenance::repair::events::Repair;
use crate::maintenance::repair::handle::Request;
use crate::maintenance::repair::transfer::SnapshotKind;

const KEEP: &str = "/v1/operator/raft/keep";
const REJOIN: &str = "/v1/operator/raft/rejoin";
/// How long gossip may need to find the other side, as after a restart.
const SEARCH_TIME: Duration = Duration::from_secs(6);

type Servers = Vec<(Peer, Introduction)>;

pub(crate) fn endpoints(recoverer: &Arc<Recoverer>) -> Vec<Endpoint> {
    let show = async |it: Arc<Recoverer>, call: Arc<Call>| Ok(Reply::json(&call, &it.plan_keep().await?.0));
    let routes = Routes::new(Arc::clone(recoverer))
        .route(Method::GET, KEEP, Place::Local, Permission::Operate, show)
        .route(Method::POST, KEEP, Place::Local, Permission::Operate, |it: Arc<Recoverer>, call| {
            detached(it.keep(call))
        })
        .route(Method::POST, REJOIN, Place::Local, Permission::Operate, |it: Arc<Recoverer>, call| {
            detached(it.rejoin(call))
        });
    [routes.finish(), meeting::endpoints(&recoverer.replica)].concat()
}

/// Whether the rest of this server's cluster has another log, so that it can only continue in a new cluster.
fn has_conflict(metrics: &Metrics) -> bool {
    metrics.conflict.is_some() && metrics.fence.as_ref().is_none_or(Fence::is_within_cluster)
}

/// Whether a member of the other side is this server at a former address, and not its replacement or its original.
fn was_this_server(listed: &Server, metrics: &Metrics, own: &Side, other: &Side) -> bool {
    // A copy that clients have written to is fenced by a choice, so its fence does not show the proof.
    let is_copy = own.history.fork_from(&other.history).is_some_and(|fork| {
        fork.servers
            .iter()
            .any(|it| it.0 == listed.id && other.history.has_acknowledged(it, fork.last.index.next()))
    });
    if is_copy || own.fence().is_some_and(|it| matches!(it.reason, Reason::Copy | Reason::Moved)) {
        return false;
    }
    // A recovery resets the incarnation, and a configuration has only those of its voters.
    let mut recovered = own.history.forks_from(&other.history).flat_map(|fork| &fork.servers);
    let has_incarnation = listed.incarnation == metrics.incarnation
        || recovered.any(|(id, incarnation)| *id == listed.id && *incarnation == listed.incarnation);
    (listed.suffrage == Suffrage::Voter && has_incarnation)
        || metrics.configuration.server(&listed.id).is_some_and(|it| it.address == listed.address)
}

impl Recoverer {
    async fn side(&self) -> Result<Side, ApiError> {
        self.replica.raft.side().await.map_err(|_| self.replica.halted_error())
    }

    /// Returns the responding servers of the other side. A server without a leader waits a moment for one that serves.
    async fn other_side(&self) -> Result<Servers, ApiError> {
        let deadline = Instant::now() + SEARCH_TIME;
        loop {
            let own = self.side().await?;
            let mut others = self.ask_all(self.other_sides.candidates(&self.replica, &own)).await;
            others.retain(|(_, other)| own.is_relative(&other.side));
            if own.has_leader || others.iter().any(|(_, it)| it.serves()) || Instant::now() >= deadline {
                return Ok(others);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Returns the servers of further sides that only `others` meet. Two separate recoveries do not know each other.
    async fn third_sides(&self, own: &Side, others: &Servers) -> Servers {
        let mut peers = Vec::<Peer>::new();
        for (id, http) in others.iter().flat_map(|(_, it)| &it.undecided_servers) {
            if others.iter().map(|(peer, _)| peer).chain(&peers).all(|it| it.http != *http) {
                peers.push(Peer { id: Some(id.clone()), http: *http });
            }
        }
        let mut servers = self.ask_all(peers).await;
        servers.retain(|(_, it)| own.is_relative(&it.side));
        servers
    }

    /// Returns the other members of this side whose fence can be lifted.
    async fn own_side(&self, members: &Configuration) -> Result<Servers, ApiError> {
        let own_id = &self.replica.cluster.id;
        let others = members.all_servers().filter(|it| it.id != *own_id);
        let peers = others.filter_map(|it| report::peer(&self.replica, &it.id, Some(&it.address)));
        let mut servers = self.ask_all(peers.collect()).await;
        let own = self.side().await?;
        servers.retain(|(_, it)| it.members.cluster() == members.cluster() && !own.is_relative(&it.side));
        Ok(servers)
    }

    /// Like [`Recoverer::own_side`], unless they and this server are no quorum.
    async fn own_quorum(&self, members: &Configuration) -> Result<Servers, ApiError> {
        let (own_id, servers) = (&self.replica.cluster.id, self.own_side(members).await?);
        if is_quorum(members, |id| id == own_id || servers.iter().any(|(_, it)| it.id == *id)) {
            return Ok(servers);
        }
        let if_lost = match self.replica.raft.current_metrics().fence.as_ref().is_some_and(Fence::is_chosen) {
            true => {
                "stop this server and run `autopilot operator raft detach`, which makes its data a separate cluster"
            }
            false => {
                "stop the other side, run `autopilot operator raft recover` here, start the other side without its clients, and \
                 repeat this"
            }
        };
        Err(refused(&format!(
            "this side could not elect a leader; start its other voters, with this release, or, if they are lost, {if_lost}"
        )))
    }

    /// Returns the plan, the servers of the other side, and those of this one.
    async fn plan_keep(&self) -> Result<(KeepPlan, Servers, Servers), ApiError> {
        let mut others = self.other_side().await?;
        let metrics = self.replica.raft.current_metrics();
        let own = self.side().await?;
        others.extend(self.third_sides(&own, &others).await);
        let is_open = Status::of_data(&metrics).awaits_choice()
            || metrics.awaits_choice
            || !metrics.undecided.is_empty();
        if others.is_empty() && !is_open {
            return Err(refused("this server is not fenced, has no conflict, and meets no other side"));
        }
        let mut plan = KeepPlan::default();
        plan.node.clone_from(&self.replica.config.node_name);
        for (peer, other) in &others {
            let change = if other.is_fenced { "stays fenced" } else { "stops serving" };
            let split = describe_split(&plan.node, &own, other);
            plan.warnings
                .push(format!("On the other side, {} at {} {change}{split}.", other.name, peer.http));
        }
        if others.is_empty() {
            plan.warnings.push(
                "This server does not reach the other side. If that runs, both serve until they meet."
                    .to_owned(),
            );
        }
        plan.warnings
            .push("The other side keeps its data, but its own writes are missing on this side.".to_owned());
        if has_conflict(&metrics) {
            let servers = self.own_side(&metrics.configuration).await?;
            if let Some((peer, ahead)) = servers.iter().find(|(_, it)| it.side.is_ahead_of(&own)) {
                return Err(refused(&format!(
                    "{} at {} has more of this side's writes; run this against it",
                    ahead.name, peer.http
                )));
            }
            plan.warnings.push(format!("{} continues as the only voter, until others rejoin it.", plan.node));
            return Ok((plan, others, Vec::new()));
        }
        Ok((plan, others, self.own_quorum(&metrics.configuration).await?))
    }

    async fn keep(self: Arc<Self>, call: Arc<Call>) -> Result<Reply, ApiError> {
        let replica = &*self.replica;
        let by = call.actor()?.to_string();
        let _running = self.begin()?;
        let (plan, others, members) = self.plan_keep().await?;
        let incomplete = |cause: &str| {
            ApiError::OutcomeUnknown(format!(
                "the choice may have taken effect in part: {cause}; repeat it, which is safe"
            ))
        };
        let metrics = replica.raft.current_metrics();
        if has_conflict(&metrics) {
            let id = replica.cluster.id.clone();
            let alone = Configuration::new(vec![Server::voter(id.clone(), replica.raft.address().clone())]);
            let step = Step { id, expected: metrics.last, by: by.clone(), action: Action::Bootstrap(alone) };
            self.take_step(step).await.map_err(|failure| incomplete(&failure.text))?;
        }
        let sides: Vec<Side> = others.iter().chain(&members).map(|(_, it)| it.side.clone()).collect();
        let choice = Meeting::relaying(self.side().await?.kept(&sides));
        // The other side stops first. If one of its servers is missed, the others tell it.
        for servers in [&others, &members] {
            join_all(servers.iter().map(|(peer, _)| choice.send(replica, peer))).await;
        }
        let own = choice.hold(replica).await?;
        for (_, other) in self.ask_all(others.into_iter().map(|(peer, _)| peer).collect()).await {
            if own.is_relative(&other.side) && !other.is_fenced && !other.side.yields_to_choice(&own) {
                return Err(ApiError::OutcomeUnknown(format!(
                    "the side of {} was chosen at the same time, so both may serve; repeat this against one side only",
                    other.name
                )));
            }
        }
        self.events.report_as(Repair::Kept, &by, &plan.warnings.join(" "));
        match self.follows_leader().await {
            true => Ok(Reply::json(&call, &plan)),
            false => Err(incomplete("this side has not elected a leader yet")),
        }
    }

    async fn follows_leader(&self) -> bool {
        let mut metrics = self.replica.raft.metrics();
        let follows =
            metrics.wait_for(|metrics| metrics.leader.is_some() && metrics.has_current_term_entry());
        matches!(timeout(TIMEOUT, follows).await, Ok(Ok(_)))
    }

    async fn rejoin_source(&self) -> Result<(Peer, Introduction), ApiError> {
        let mut serving = self.other_side().await?;
        serving.retain(|(_, it)| it.serves());
        let raft = &self.replica.raft;
        let metrics = self.replica.raft.current_metrics();
        // A disputed side with a quorum is only holding an election.
        let may_rejoin = match self.replica.status() {
            Status::Disputed | Status::Waiting => self.own_quorum(&metrics.configuration).await.is_err(),
            status => status.awaits_choice(),
        };
        if !may_rejoin {
            return Err(refused(match serving.first() {
                Some(_) => {
                    "this side has a quorum too; to give it up, run `operator raft keep` against the other side first"
                }
                None => {
                    "this server is not fenced and meets no other side that serves; run this against a server of the side to give up"
                }
            }));
        }
        let own = self.side().await?;
        let position = own.side_to_join(&Vec::from_iter(serving.iter().map(|(_, it)| it.side.clone())));
        let position = position.ok_or_else(|| {
            refused(if !serving.is_empty() {
                "several other sides serve, or the one that serves is not the one that this server was fenced for; start \
                 that one, or run `autopilot operator raft keep` against the side that you want, and repeat this"
            } else if has_conflict(&metrics) {
                "no server of the other side responds and has a leader; if they run but are no quorum, stop the servers that \
                 have a conflict, run `autopilot operator raft recover` against another, start them, and repeat this"
            } else {
                "no server of the other side responds and has a leader; if they have moved, name one to this server with \
                 `autopilot join`, which reports another cluster, and repeat this"
            })
        })?;
        let (peer, source) = serving.swap_remove(position);
        let is_other = |it: &&Server| {
            it.address != *raft.address() && !was_this_server(it, &metrics, &own, &source.side)
        };
        match source.members.server(raft.id()).filter(is_other) {
            Some(Server { address, .. }) => Err(refused(&format!(
                "this server has the id of the member at {address}; to add this machine as a new server, stop it, move its \
                 data directory aside, and start it with join and another id"
            ))),
            None => Ok((peer, source)),
        }
    }

    async fn rejoin(self: Arc<Self>, call: Arc<Call>) -> Result<Reply, ApiError> {
        let replica = &*self.replica;
        let by = call.actor()?.to_string();
        let _running = self.begin()?;
        let (peer, source) = self.rejoin_source().await?;
        let expected = replica.raft.current_metrics().last;
        let saved = self.set_data_aside().await;
        let path =
            saved.map_err(|error| refused(&format!("its data cannot be set aside: {}", error.text)))?;
        let mut result = Rejoined::default();
        result.set_aside = path.display().to_string();
        result.cluster = source.members.cluster().map(|id| id.to_string()).unwrap_or_default();
        let download = Download {
            budget: Arc::clone(&replica.budget),
            peers: replica.cluster.peers.clone(),
            cluster: source.members.cluster(),
            from: peer,
            patience: PATIENCE_MAX / 8,
        };
        let replaced = replica.stopping.run_until_cancelled(self.replace_data(&download, expected)).await;
        replaced.unwrap_or_else(|| Err("this server is stopping".into())).map_err(
            |Failure { text, .. }| {
                let path = &result.set_aside;
                ApiError::OutcomeUnknown(format!(
                    "the rejoin is incomplete: {text}; the old data is in {path}; a retry is safe"
                ))
            },
        )?;
        self.repairer.send(Request::Recovered).await;
        let text = format!("it took the state of {}; its old data is in {}", source.name, result.set_aside);
        self.events.report_as(Repair::ChangedSides, &by, &text);
        // Gossip refuses the join until it has learned the new cluster id.
        let announce = async {
            while replica.cluster.members.join(&source.gossip.to_string()).await.is_err() {
                sleep(RETRY_PAUSE).await;
            }
        };
        result.admitted = tokio::join!(timeout(SEARCH_TIME, announce), self.follows_leader()).1;
        Ok(Reply::json(&call, &result))
    }

    async fn replace_data(&self, download: &Download, expected: EntryId) -> Result<(), Failure> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let store =
                async |meta, state| Ok(Repairs(&self.replica.raft).rejoin(expected, meta, state).await);
            match download.run(SnapshotKind::Current, store).await? {
                Err(RepairError::Busy) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
                result => return Ok(result?),
            }
        }
    }
}
