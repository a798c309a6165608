//! The canary of a blue/green upgrade: the first server of the new version. It votes during a soak period, before the
//! other new servers are promoted.

use autopilot::promoter::PromoterMemory;
use autopilot::{HealthReason, NodeStatus, ServerId, ServerState};
use serde::{Deserialize, Serialize};

use crate::selection::{Candidates, VersionClass};
use crate::size;
use crate::upgrade::Versions;
use crate::view::{View, is_barred_by_policy};

/// The key of [`Soak`] in the promoter's memory. Ledgers store it.
pub(crate) const MEMORY_KEY: &str = "policies.canary";

/// The server that votes as the canary. The age of this entry is how long it has done so without a break.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Soak {
    version: String,
    server: ServerId,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Canary<'a> {
    /// No canary is needed.
    Off,
    /// No server of the new version votes yet.
    Pending,
    /// It votes and is healthy, but not yet for long enough.
    Soaking(&'a ServerState),
    /// It is unhealthy without evidence of a failure, as just after an election.
    Suspect(&'a ServerState),
    /// It failed. `None` once the settings record the upgrade as halted.
    Failed(Option<&'a ServerState>),
    /// It has voted and been healthy for the whole soak period.
    Passed,
}

impl<'a> Canary<'a> {
    pub(crate) fn new(
        versions: &Versions<'_>,
        candidates: &Candidates<'a>,
        view: &View<'a>,
        is_rollback: bool,
    ) -> Self {
        let (new, old): (Vec<_>, Vec<_>) = candidates.voters().partition(|voter| voter.is_new());
        // The cutover is complete.
        if old.is_empty() {
            return Self::Off;
        }
        if versions.is_halted() {
            return Self::Failed(None);
        }
        // A rollback returns to a version that has run before.
        let Some(soak) = versions.upgrade.canary.filter(|_| !is_rollback) else { return Self::Off };
        let memory = view.state.promoter_memory();
        let remembered = memory.get::<Soak>(MEMORY_KEY).filter(|it| versions.target() == Some(&it.version));
        let is_remembered = |voter: &ServerState| remembered.as_ref().is_some_and(|it| it.server == voter.id);
        let healthy = new.iter().map(|voter| voter.server).filter(|voter| voter.health.healthy);
        let healthy = healthy.min_by_key(|voter| !is_remembered(voter));
        let has_passed = match memory.age(size::MEMORY_KEY) {
            Some(_) => healthy.is_some() && remembered.is_some() && memory.age(MEMORY_KEY) >= Some(soak),
            // A wrapper does not forward the memory, so the time as a non-voter counts too.
            None => new.iter().any(|voter| voter.server.health.is_stable(soak, view.now)),
        };
        if has_passed {
            return Self::Passed;
        }
        // The new version already has the majority of the votes. A new leader without a ledger has only restarted the period.
        if let Some(canary) = healthy
            && new.len() > old.len()
        {
            return Self::Soaking(canary);
        }
        let mut suspect = None;
        for server in view.state.servers.values() {
            // A failed canary loses its vote at once, so non-voters are examined too while no healthy canary votes.
            let has_left = server.known && server.node_status == NodeStatus::Left;
            let may_be_canary =
                server.is_voter() || (healthy.is_none() && !has_left && !is_barred_by_policy(server));
            if server.health.healthy || !may_be_canary || versions.version_class(server) != VersionClass::New
            {
                continue;
            }
            if has_failed(server, view) {
                return Self::Failed(Some(server));
            }
            suspect = suspect.or(Some(server));
        }
        match (healthy, suspect) {
            (Some(canary), _) => Self::Soaking(canary),
            (None, Some(canary)) => Self::Suspect(canary),
            (None, None) => Self::Pending,
        }
    }

    /// Starts, continues or ends the soak period of the upgrade to `version`.
    pub(crate) fn remember(self, version: &str, memory: &mut PromoterMemory) {
        match self {
            Self::Soaking(canary) => {
                let soak = Soak { version: version.to_owned(), server: canary.id.clone() };
                if memory.get(MEMORY_KEY).as_ref() != Some(&soak) {
                    memory.set(MEMORY_KEY, soak);
                }
            }
            Self::Passed => {}
            Self::Off | Self::Pending | Self::Suspect(_) | Self::Failed(_) => memory.remove(MEMORY_KEY),
        }
    }

    /// What the upgrade waits for, if it waits for the canary.
    pub(crate) fn blocking_reason(self, versions: &Versions<'_>, to: &str) -> Option<String> {
        let soak = versions.upgrade.canary.unwrap_or_default();
        match self {
            Self::Off | Self::Passed => None,
            Self::Pending => Some(String::from("a canary on the new version must be promoted first")),
            Self::Soaking(canary) | Self::Suspect(canary) => {
                Some(format!("{} must be healthy for {soak:?} first", canary.label()))
            }
            Self::Failed(None) => Some(halted_message(to)),
            Self::Failed(Some(canary)) => Some(format!(
                "the upgrade to {to} is halted because its canary {} failed; repair or remove that server, or roll back",
                canary.label()
            )),
        }
    }
}

/// The cause and the suggested fix of a recorded halt.
pub(crate) fn halted_message(version: &str) -> String {
    format!(
        "the upgrade to {version} is halted because its canary failed; deploy a fixed version, roll back, or resume the upgrade"
    )
}

/// Whether there is evidence that this unhealthy server failed, and was not stopped on purpose.
/// A new member that has not been healthy yet but is still catching up (`joining_for`) has not failed.
fn has_failed(server: &ServerState, view: &View<'_>) -> bool {
    // It passed its latest health check, and is unhealthy only because of earlier ones.
    let is_recovering = matches!(server.health.reasons[..], [HealthReason::RecentMisses { .. }]);
    let is_persistent = view.now.since(server.health.stable_since) > view.state.server_stabilization_time;
    match server.node_status {
        _ if view.is_blocked(server) => false,
        NodeStatus::Failed => true,
        // A server that the application does not know at all also has the status `Left`.
        NodeStatus::Left => !server.known,
        NodeStatus::Unknown => false,
        NodeStatus::Alive if is_recovering || server.joining_for(view.now).is_some() => false,
        NodeStatus::Alive => is_persistent || (!server.is_voter() && server.flaps > 0),
    }
}
