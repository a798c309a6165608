//! `/v1/agent`: this server, and whom it sees.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use serde_json::Value;

use super::call::{Call, Reply};
use super::error::ApiError;
use super::operator::target;
use crate::api::{AgentSelf, Member, SelfConfig};
use crate::app::{App, VERSION};
use crate::gossip::{Liveness, MemberView};
use crate::membership::departure::{LeaveError, Stage};
use crate::membership::{follow, leave};
use crate::peers::Peer;
use crate::{address, duration};

/// Everyone that gossip knows.
pub(super) async fn members(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    // There is no second, wide-area gossip.
    let list = if call.params.flag("wan") { [].into() } else { app.members.list() };
    let members: Vec<Member> = list.iter().map(|member| wire(&app, member)).collect();
    Ok(Reply::json(&call, &members))
}

fn wire(app: &App, member: &MemberView) -> Member {
    let profile = &member.profile;
    let mut tags = BTreeMap::from([
        ("role", "consul".to_owned()),
        ("id", profile.id.clone()),
        ("dc", profile.datacenter.clone()),
        ("build", format!("{}:", profile.version)),
        ("vsn", "2".to_owned()),
        ("vsn_min", "2".to_owned()),
        ("vsn_max", "3".to_owned()),
        ("raft_vsn", "3".to_owned()),
        ("expect", profile.expect.to_string()),
        ("zone", profile.zone.clone()),
        ("read_replica", profile.read_replica.to_string()),
    ]);
    if let Some(cluster) = app.members.cluster_of(&profile.id) {
        tags.insert("cluster", cluster.to_string());
    }
    if profile.bootstrapped {
        tags.insert("bootstrap", "1".to_owned());
    }
    if let Some(raft) = profile.raft {
        tags.insert("port", raft.port().to_string());
        tags.insert("raft_addr", raft.to_string());
    }
    if let Some(http) = profile.http {
        tags.insert("http_addr", http.to_string());
    }
    let tags = tags.into_iter().filter(|(_, value)| !value.is_empty());
    let leaving = profile.id == app.id.as_str() && app.departure.stage() != Stage::Stays;
    Member {
        name: profile.name.clone(),
        addr: member.gossip.ip().to_string(),
        port: member.gossip.port(),
        tags: tags.map(|(name, value)| (name.to_owned(), value)).collect(),
        status: match member.liveness {
            Liveness::Alive if leaving => 2,
            Liveness::Alive => 1,
            Liveness::Left => 3,
            Liveness::Failed => 4,
        },
        protocol_min: 1,
        protocol_max: 5,
        protocol_cur: 2,
        delegate_min: 2,
        delegate_max: 5,
        delegate_cur: 4,
    }
}

/// This server: configuration, itself as a member, and numbers.
pub(super) async fn this(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let config = &app.config;
    let addresses = &app.addresses;
    let debug_config = BTreeMap::from([
        ("DataDir", config.data_dir.display().to_string()),
        ("RaftAddr", addresses.raft.to_string()),
        ("HTTPAddr", addresses.http.to_string()),
        ("GossipAddr", addresses.gossip.to_string()),
        ("BootstrapExpect", config.bootstrap_expect.to_string()),
        ("Join", config.join.join(",")),
        ("Promoter", format!("{:?}", config.promoter)),
    ]);
    let body = AgentSelf {
        config: SelfConfig {
            datacenter: config.datacenter.clone(),
            node_name: config.node_name.clone(),
            node_id: app.id.to_string(),
            server: true,
            revision: "",
            version: VERSION,
        },
        debug_config,
        member: app.members.member(app.id.as_str()).map(|member| wire(&app, &member)),
        stats: stats(&app),
        meta: config.meta.clone(),
    };
    Ok(Reply::json(&call, &body))
}

/// Where the server whose HTTP is at an address says that its gossip is.
pub(crate) async fn gossip_address_of(app: &App, http: SocketAddr, within: Duration) -> Option<SocketAddr> {
    let peer = Peer { id: None, http };
    let answer = app.peers.ask(follow::cluster(&app.raft), &peer, "/v1/agent/self", within).await?;
    let answer: Value = serde_json::from_slice(&answer).ok()?;
    answer["DebugConfig"]["GossipAddr"].as_str()?.parse().ok()
}

/// Numbers as text in groups, under the names that hashicorp/raft uses.
fn stats(app: &App) -> BTreeMap<&'static str, BTreeMap<&'static str, String>> {
    let metrics = app.raft.metrics().borrow().clone();
    let leads = metrics.role == raft::core::Role::Leader;
    let contact = match metrics.last_leader_contact {
        _ if leads => "0".to_owned(),
        None => "never".to_owned(),
        Some(at) => duration::format(app.raft.now().since(at)),
    };
    let raft = BTreeMap::from([
        ("state", format!("{:?}", metrics.role)),
        ("term", metrics.term.to_string()),
        ("last_log_index", metrics.last.index.to_string()),
        ("last_log_term", metrics.last.term.to_string()),
        ("commit_index", metrics.commit_index.to_string()),
        ("applied_index", metrics.applied_index.to_string()),
        ("last_snapshot_index", metrics.snapshot_index.to_string()),
        ("latest_configuration_index", metrics.configuration_index.to_string()),
        ("num_peers", metrics.configuration.voters_count().saturating_sub(1).to_string()),
        ("last_contact", contact),
        ("storage_failed", metrics.storage_failed.to_string()),
    ]);
    let leader = metrics.leader.as_ref().map_or_else(String::new, |peer| peer.address.to_string());
    let server = BTreeMap::from([
        ("leader", leads.to_string()),
        ("leader_addr", leader),
        ("bootstrap", (app.config.bootstrap_expect == 1).to_string()),
        ("cluster", follow::cluster(&app.raft).map_or_else(String::new, |cluster| cluster.to_string())),
        ("removed", app.removed.lock().clone().unwrap_or_default()),
        ("uptime", duration::format(Duration::from_secs(app.started.elapsed().as_secs()))),
    ]);
    let disk = BTreeMap::from([("short_of_room", app.space.own().unwrap_or_default())]);
    BTreeMap::from([("raft", raft), ("consul", server), ("disk", disk), ("security", app.posture().stats())])
}

/// Joins the cluster of the server at this gossip address.
pub(super) async fn join(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let text = call.path_after("/v1/agent/join/")?;
    let wrong = |problem: &dyn Display| {
        let usual = address::GOSSIP_PORT;
        ApiError::Bad(format!("Error joining {text}: {problem}; write HOST:PORT, such as 10.0.0.1:{usual}"))
    };
    let targets = address::gossip(&text).map_err(|(_, error)| wrong(&error))?;
    let [target] = targets.as_slice() else { return Err(wrong(&"one server in each request")) };
    let failed = |error| ApiError::Failed(format!("Error joining {target}: {error}"));
    app.members.join(target).await.map_err(failed)?;
    Ok(Reply::empty())
}

/// `PUT /v1/agent/leave`: leaves, and answers when that is done. The caller of this process's server then ends it.
pub(super) async fn leave_cluster(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let force = call.params.flag("force");
    // A client that goes away does not take its word back.
    let leaving = tokio::spawn(async move {
        let left = app.stopping.run_until_cancelled(leave::leave(&app, force)).await;
        left.unwrap_or(Err(LeaveError::Stopped))
    });
    match leaving.await.map_err(|error| ApiError::Unknown(error.to_string()))? {
        Ok(()) => Ok(Reply::empty()),
        Err(LeaveError::Needed { answer, .. }) => {
            Ok(Reply::new(StatusCode::CONFLICT, "application/json", answer))
        }
        Err(error @ LeaveError::Stopped) => {
            Err(ApiError::Failed(format!("this server has not left: {error}; the others take it out")))
        }
        Err(error @ LeaveError::Unknown { .. }) => Err(ApiError::Unknown(format!(
            "this server has not left: {error}; try again, or let it go whatever that costs with ?force"
        ))),
        Err(error) => Err(ApiError::Failed(format!(
            "this server has not left: {error}; it is a member as before: try again, or let it go whatever that costs with ?force"
        ))),
    }
}

/// Reads the settings of this server again.
pub(super) async fn reload(app: Arc<App>, _: Arc<Call>) -> Result<Reply, ApiError> {
    // On its own task, so that a client that disconnects leaves no partial reload.
    let reloaded = tokio::spawn(async move { crate::reload::from_source(&app).await }).await;
    reloaded.map_err(|error| ApiError::Unknown(error.to_string()))?.map_err(|error| {
        crate::reload::log_refusal(&error);
        ApiError::Failed(format!("nothing was changed: {error}"))
    })?;
    Ok(Reply::empty())
}

/// Declares a failed member, named by name or id, gone for good; with `prune` it is forgotten, too.
pub(super) async fn force_leave(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let node = call.path_after("/v1/agent/force-leave/")?;
    let unknown = || ApiError::Failed(format!("agent: No node found with name '{node}'"));
    let id = match target::find(&app, None, &node) {
        Err(ApiError::NotFound(_)) => return Err(unknown()),
        found => found?,
    };
    let member = app.members.member(id.as_str()).ok_or_else(unknown)?;
    let prune = call.params.flag("prune");
    match member.liveness {
        Liveness::Left if !prune => Ok(Reply::empty()),
        Liveness::Alive => Err(ApiError::Failed(format!(
            "{node} is alive; stop it first, or let it leave with PUT /v1/agent/leave"
        ))),
        _ if app.members.send_away(&member.profile.id, prune) => Ok(Reply::empty()),
        _ => Err(ApiError::NotNow("too many requests are waiting; retry after a pause".to_owned())),
    }
}

/// What autopilot did lately: events of the leader after `index`, with `wait` as soon as there are any, with `audit`
/// only what was changed, tried or ordered.
pub(super) async fn events(app: Arc<App>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let after = call.params.number("index")?.unwrap_or(0);
    let audit = call.params.flag("audit");
    let look = || app.events.after(after, audit);
    let Some(wait) = call.params.wait()? else {
        return Ok(Reply::json(&call, &look()));
    };
    let _place = app.waiting.try_acquire().map_err(|_| {
        ApiError::Busy("too many queries are waiting here; retry later or ask another server".to_owned())
    })?;
    let mut news = app.events.watch();
    let mut leaders = app.supervisor.changes();
    // Only a change from here on is news.
    leaders.mark_unchanged();
    let come = async {
        while look().is_empty() {
            tokio::select! {
                changed = news.changed() => if changed.is_err() { return },
                // Another server leads: the client finds it with the next request.
                _ = leaders.changed() => return,
                () = app.stopping.cancelled() => return,
            }
        }
    };
    // No news in time is an answer too.
    let _ = tokio::time::timeout(wait, come).await;
    Ok(Reply::json(&call, &look()))
}
