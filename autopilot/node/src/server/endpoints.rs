//! The table of all endpoints, and those that describe or reload the server as a whole.
//!
//! The manual lists the public endpoints. Only servers call these:
//!
//! | internal endpoint | purpose |
//! |---|---|
//! | `/v1/agent/founding` | agree on a bootstrap |
//! | `/v1/agent/report` | this server's report, which the leader polls; each `candidate` parameter is the id of a server that may be promoted soon |
//! | `/v1/agent/propose`, `/v1/agent/check`, `/v1/agent/results`, `/v1/agent/result` | forward and check an application's commands, and compare their results |
//! | `/v1/agent/stopping` | tell the leader that a server has begun to stop |
//! | `/v1/agent/watches` | the leader's indexes for the watches of a server that is not current |
//! | `/v1/agent/last-backup` | announce a scheduled backup |
//! | `/v1/agent/digest`, `/v1/agent/portable-digest`, `/v1/agent/rebuild`, `/v1/agent/state`, `/v1/agent/recovery`, `/v1/agent/side`, `/v1/agent/barrier`, `/v1/agent/repairs` | repair and recovery |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::AgentSelf;
use autopilot_operator::duration;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::{Method, StatusCode};
use tokio::sync::Semaphore;

use super::reload::log_refusal;
use super::running::Server;
use crate::cluster::client::ClusterClient;
use crate::cluster::membership;
use crate::cluster::membership::endpoints::agent::to_api_member;
use crate::cluster::peer_client::cluster_of;
use crate::cluster::replica::Replica;
use crate::config::Mode;
use crate::maintenance::backup::endpoints::Backups;

impl Server {
    /// Returns every route, including `/` if `with_index` is set.
    pub(super) fn endpoints(self: &Arc<Self>, with_index: bool) -> Vec<Endpoint> {
        let mut own = Routes::new(Arc::clone(self))
            .route(Method::GET, "/v1/agent/self", Place::Local, Permission::View, describe)
            .route(Method::PUT, "/v1/agent/reload", Place::Local, Permission::Operate, reload);
        if with_index {
            own = own.route(Method::GET, "/", Place::Local, Permission::None, index);
        }
        let backups = Backups {
            application: self.membership.replica.application.clone(),
            replica: Arc::clone(&self.replica),
            disk: Arc::clone(&self.disk),
            operator: Arc::clone(&self.operator),
            restoring: Arc::new(Semaphore::new(1)),
        };
        [
            own.finish(),
            self.operator.endpoints(),
            membership::endpoints::all(&self.membership, &self.operator),
            self.reporter.endpoints(),
            backups.endpoints(),
            self.maintenance.endpoints(&self.operator),
        ]
        .concat()
    }
}

/// For a browser, and for load balancers that check the root path.
async fn index(server: Arc<Server>, _: Arc<Call>) -> Result<Reply, ApiError> {
    let version = &server.replica.application.version;
    Ok(Reply::text(
        StatusCode::OK,
        format!("This is the HTTP API of an autopilot server, version {version}. The web UI is at ui/.\n"),
    ))
}

async fn reload(server: Arc<Server>, _: Arc<Call>) -> Result<Reply, ApiError> {
    // On its own task, so that a client that disconnects leaves no partial reload.
    let reloaded = tokio::spawn(async move { server.reloader.reread().await }).await;
    reloaded.map_err(|error| ApiError::OutcomeUnknown(error.to_string()))?.map_err(|error| {
        log_refusal(&error);
        ApiError::Refused(format!("nothing was changed: {error}"))
    })?;
    Ok(Reply::empty())
}

async fn describe(server: Arc<Server>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let Replica { application, config, addresses, .. } = &*server.replica;
    let ClusterClient { id, members, .. } = &*server.cluster;
    let mut body = AgentSelf::default();
    body.debug_config = BTreeMap::from([
        ("Application", application.name.clone()),
        ("Format", application.format.to_string()),
        ("DataDir", config.data_dir.display().to_string()),
        ("RaftAddr", addresses.raft.to_string()),
        ("HTTPAddr", addresses.http.to_string()),
        ("GossipAddr", addresses.gossip.to_string()),
        ("BootstrapExpect", config.bootstrap_expect.to_string()),
        ("Join", without_commands(&config.join)),
        ("Promoter", format!("{:?}", config.promoter)),
    ]);
    body.debug_config
        .extend(members.member(id.as_str()).map(|it| ("Generation", it.generation().to_string())));
    if !application.is_builtin_kv_store() {
        body.debug_config.insert("Build", application.build_id.to_string());
    }
    body.config.datacenter = config.datacenter.clone();
    body.config.node_name = config.node_name.clone();
    body.config.node_id = id.to_string();
    body.config.server = true;
    body.config.version = application.version.clone();
    body.config.extra.clone_from(&application.description);
    body.member = members.member(id.as_str()).map(|member| to_api_member(&server.membership, &member));
    body.stats = stats(&server);
    body.stats.insert("modes", modes(&server));
    body.meta = config.meta.clone();
    Ok(Reply::json(&call, &body))
}

/// Returns the modes in effect. Those of autopilot are known only where it runs.
fn modes(server: &Server) -> BTreeMap<&'static str, String> {
    let mut modes = BTreeMap::from([("snapshot_schedule", server.cluster.raft.snapshot_schedule().name())]);
    if let Some(it) = server.membership.supervisor.current().and_then(|autopilot| autopilot.modes()) {
        modes.extend([
            ("health_rules", it.health_rules.name()),
            ("voter_floor", it.voter_floor.name()),
            ("transfer_limit", it.transfer_limit.to_string()),
            ("fast_repair", it.fast_repair.to_string()),
        ]);
    }
    modes
}

/// Returns statistics in groups, under the names that hashicorp/raft uses.
fn stats(server: &Server) -> BTreeMap<&'static str, BTreeMap<&'static str, String>> {
    let membership = &server.membership;
    let metrics = membership.cluster.raft.current_metrics();
    let is_leader = metrics.role == raft::core::Role::Leader;
    let contact = match metrics.last_leader_contact {
        _ if is_leader => "0".to_owned(),
        None => "never".to_owned(),
        Some(at) => duration::format(membership.cluster.raft.now().since(at)),
    };
    let raft = BTreeMap::from([
        ("state", format!("{:?}", metrics.role)),
        ("term", metrics.term.to_string()),
        ("last_log_index", metrics.last.index.to_string()),
        ("last_log_term", metrics.last.term.to_string()),
        ("commit_index", metrics.commit_index.to_string()),
        ("applied_index", metrics.applied_index.to_string()),
        ("last_snapshot_index", metrics.snapshot_index.to_string()),
        ("last_checkpoint_index", metrics.checkpoint_index.to_string()),
        ("latest_configuration_index", metrics.configuration_index.to_string()),
        ("num_peers", metrics.configuration.voters_count().saturating_sub(1).to_string()),
        ("last_contact", contact),
        ("storage_failed", metrics.storage_failed.to_string()),
        ("snapshot_failure", metrics.snapshot_failure.clone().unwrap_or_default()),
    ]);
    let leader = metrics.leader.as_ref().map_or_else(String::new, |peer| peer.address.to_string());
    let no_leader = if leader.is_empty() { membership::no_leader::cause(membership) } else { None };
    let consul = BTreeMap::from([
        ("leader", is_leader.to_string()),
        ("leader_addr", leader),
        ("bootstrap", (membership.replica.config.bootstrap_expect == 1).to_string()),
        (
            "cluster",
            cluster_of(&membership.cluster.raft).map_or_else(String::new, |cluster| cluster.to_string()),
        ),
        ("cluster_name", server.reloader.started.cluster_name.clone().unwrap_or_default()),
        ("no_leader", no_leader.unwrap_or_default()),
        ("removed", membership.diagnostics.removal_reason.lock().clone().unwrap_or_default()),
        ("uptime", duration::format(Duration::from_secs(server.started.elapsed().as_secs()))),
    ]);
    let disk = BTreeMap::from([("short_of_room", server.disk.local_shortage().unwrap_or_default())]);
    let application = BTreeMap::from([
        ("format_in_force", membership.replica.progress.format().to_string()),
        ("stalled", membership.replica.status().cause().unwrap_or_default().to_owned()),
    ]);
    let groups =
        [("raft", raft), ("consul", consul), ("disk", disk), ("security", server.monitor.posture().stats())];
    groups
        .into_iter()
        .chain(
            (!membership.replica.application.is_builtin_kv_store()).then_some(("application", application)),
        )
        .collect()
}

/// Lists the entries of `join`. A command may hold credentials.
fn without_commands(join: &[String]) -> String {
    let shown = join
        .iter()
        .map(|entry| crate::network::discovery::command(entry).map_or(entry.as_str(), |_| "exec=hidden"));
    shown.collect::<Vec<_>>().join(",")
}
