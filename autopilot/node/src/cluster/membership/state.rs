//! The state that the tasks and endpoints for joining and leaving share.

use std::collections::BTreeSet;
use std::sync::Arc;

use autopilot::{Autopilot, Supervisor};
use autopilot_operator::api::autopilot::LockedOut;
use autopilot_operator::http::{ApiError, Call};
use autopilot_operator::settings::Policy;
use parking_lot::Mutex;
use raft::{ProposeError, ServerId};

use super::addresses::GossipAddresses;
use super::bootstrap_agreement::Promise;
use super::departure::Departure;
use crate::cluster::client::ClusterClient;
use crate::cluster::formats::Formats;
use crate::cluster::replica::Replica;

pub(crate) struct Membership {
    pub(crate) replica: Arc<Replica>,
    pub(crate) cluster: Arc<ClusterClient>,
    pub(crate) formats: Arc<Formats>,
    pub(crate) supervisor: Arc<Supervisor>,
    /// The initial policy of a cluster that this server bootstraps.
    pub(crate) policy: Policy,
    pub(super) resolver: GossipAddresses,
    pub(crate) diagnostics: Diagnostics,
    pub(super) bootstrap_promise: Mutex<Promise>,
    pub(crate) departure: Departure,
}

/// The problems that the tasks have detected, for health reports and error messages.
#[derive(Debug, Default)]
pub(crate) struct Diagnostics {
    /// The name of a cluster member that this server saw while it waited to bootstrap.
    pub(super) seen_in_cluster: Mutex<Option<String>>,
    /// The join addresses that have not responded while this server waited to bootstrap. `None` until all are known.
    pub(super) silent_addresses: Mutex<Option<BTreeSet<String>>>,
    /// Why this server's last attempt to bootstrap with the current candidates failed.
    pub(super) bootstrap_objection: Mutex<Option<String>>,
    /// Who removed this server and why, if it knows of a removal.
    pub(crate) removal_reason: Mutex<Option<String>>,
    /// Whether this server has found itself outside its cluster, so that its state no longer changes.
    pub(crate) is_outside: tokio::sync::watch::Sender<bool>,
    /// On the leader, the running servers that were refused membership.
    pub(crate) rejected_servers: Mutex<Vec<LockedOut>>,
    /// On the leader, the warning that the cluster has lost voters.
    pub(crate) missing_voters: Mutex<Option<String>>,
}

impl Membership {
    pub(crate) fn new(
        replica: &Arc<Replica>,
        formats: Formats,
        supervisor: Supervisor,
        policy: Policy,
        resolver: GossipAddresses,
    ) -> Self {
        Self {
            replica: Arc::clone(replica),
            cluster: Arc::clone(&replica.cluster),
            formats: Arc::new(formats),
            supervisor: Arc::new(supervisor),
            policy,
            resolver,
            diagnostics: Diagnostics::default(),
            bootstrap_promise: Mutex::default(),
            departure: Departure::default(),
        }
    }

    /// Objects to a bootstrap until every join address has responded, because a silent one may hold a cluster.
    pub(super) fn check_join_addresses(&self) -> Result<(), String> {
        let discovery = &self.cluster.members.discovery;
        if discovery.is_empty() {
            return Ok(());
        }
        match &*self.diagnostics.silent_addresses.lock() {
            Some(silent) if silent.is_empty() => Ok(()),
            Some(silent) => Err(format!(
                "it has join addresses that do not respond and may hold a cluster ({}); start or reconnect their \
                 servers, or, if they hold no data, leave them out of join. A server responds only at the address \
                 that it advertises",
                Vec::from_iter(silent.iter().cloned()).join(", ")
            )),
            None => Err(discovery
                .failure()
                .unwrap_or_else(|| "it has not tried its join addresses yet".to_owned())),
        }
    }

    /// Returns the running autopilot, which attributes its changes to the sender of this request.
    pub(super) fn acting_for(&self, call: &Call) -> Result<Autopilot, ApiError> {
        Ok(self.supervisor.current().ok_or(ApiError::NoLeader)?.acting_as(call.actor()?))
    }

    /// Prevents leaders from adding a removed server again before it restarts. Idempotent.
    pub(super) async fn exclude_server(&self, id: &ServerId) -> Result<(), ProposeError> {
        match self.cluster.members.member(id.as_str()) {
            Some(member) => self.replica.control.exclude_server(id.as_str(), member.generation()).await,
            None => Ok(()),
        }
    }
}
