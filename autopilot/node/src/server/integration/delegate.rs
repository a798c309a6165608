//! Supplies autopilot with the replicated configuration and the known servers, and stores its ledger.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use autopilot::capacity::CapacityConfig;
use autopilot::health::MemberReport;
use autopilot::ledger::{Ledger, StoredLedger};
use autopilot::{
    ApplicationError, ApplicationIntegration, Config, KnownServer, NodeStatus, Promoter, ServerAddress,
    ServerId,
};
use autopilot_operator::internals::unix_ms;
use autopilot_operator::settings::{ByRules, META_ZONE};
use bytes::Bytes;
use promoter_plugins::ReadReplicas;
use raft::{ProposeError, Raft};
use thiserror::Error;

use super::ledger_age::{LedgerArrival, with_age};
use super::own_promoter::configured;
use crate::cluster::reports::store::Reports;
use crate::config::application::Application;
use crate::machine::control::encoding::Outcome;
use crate::machine::control::{Control, ControlCommand, KeptLedger, LEDGER_BYTES_MAX, LedgerVersion};
use crate::maintenance::repair::difference::Difference;
use crate::network::gossip::{Liveness, MemberView, Members};
use crate::system::files;

/// For this long after startup, a member that gossip has never shown counts as unknown, which autopilot leaves alone,
/// and not as gone: gossip may not have converged yet.
const GOSSIP_SETTLE_TIME: Duration = Duration::from_secs(30);

/// The node's interface to autopilot.
pub(crate) struct Integration {
    pub(crate) application: Application,
    pub(crate) control: Control,
    pub(crate) members: Members,
    pub(crate) raft: Raft,
    pub(crate) started: Instant,
    /// Where unreadable ledgers are copied.
    pub(crate) data_dir: PathBuf,
    /// The application's own promoter, which takes the place of the configured policies.
    pub(crate) promoter: Option<Arc<dyn Promoter>>,
    /// How many ledgers this process has written, which orders the ledgers of one term.
    pub(crate) ledger_sequence: AtomicU64,
    pub(crate) reports: Arc<Reports>,
    pub(crate) ledger_arrival: Arc<LedgerArrival>,
}

/// Why a ledger was not stored. The next one supersedes it, so a retry is safe and rarely needed.
#[derive(Debug, Error)]
enum StoreError {
    /// There are too many servers or overrides. A retry fails again.
    #[error("the autopilot ledger has {bytes} bytes, the limit is {LEDGER_BYTES_MAX}")]
    TooLarge { bytes: usize },
    /// Replication failed; it may be stored nonetheless.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// A newer ledger is stored, from a later leader or a concurrent write. A retry fails again.
    #[error("a newer ledger is already stored")]
    Superseded,
}

async fn replicate_ledger(
    control: &Control,
    ledger: &Ledger,
    version: LedgerVersion,
) -> Result<(), StoreError> {
    let ledger = ledger.encode();
    if ledger.len() > LEDGER_BYTES_MAX {
        return Err(StoreError::TooLarge { bytes: ledger.len() });
    }
    let command = ControlCommand::KeepLedger(KeptLedger {
        ledger: Bytes::from(ledger),
        unix_ms: unix_ms(),
        made: version,
    });
    match control.propose(&command).await? {
        Outcome::Applied => Ok(()),
        Outcome::Refused | Outcome::Unknown => Err(StoreError::Superseded),
    }
}

/// Copies an unreadable ledger to its own file in the data directory.
fn copy_unreadable(directory: &Path, replicated: &KeptLedger) -> io::Result<PathBuf> {
    let LedgerVersion { term, sequence } = replicated.made;
    let path = directory.join(format!("unreadable-ledger-{term}-{sequence}"));
    files::replace(&path, &replicated.ledger)?;
    Ok(path)
}

#[async_trait]
impl ApplicationIntegration for Integration {
    async fn config(&self) -> Option<Config> {
        self.control.state().autopilot.map(|stored| stored.value.config())
    }

    async fn capacity_config(&self) -> CapacityConfig {
        self.control.state().policy.map(|policy| policy.capacity()).unwrap_or_default()
    }

    async fn promoter(&self) -> Option<Arc<dyn Promoter>> {
        let rules = self.control.rules();
        Some(Arc::new(match &self.promoter {
            Some(own) => ByRules::custom(configured(own, &rules.policy.promoter).0),
            None => rules.promoter(),
        }))
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        let mut known: Vec<KnownServer> = self.members.list().iter().filter_map(known_server).collect();
        let settled = self.started.elapsed() >= GOSSIP_SETTLE_TIME;
        for server in self.raft.configuration().configuration.servers() {
            if known.iter().any(|k| k.id == server.id) {
                continue;
            }
            let peer = self.members.known_peer(server.id.as_str());
            let node_status = match (&peer, settled) {
                (_, false) => NodeStatus::Unknown,
                // It predates this server's start, and has been silent since.
                (Some(_), true) => NodeStatus::Failed,
                (None, true) => continue,
            };
            let name = peer.map_or_else(String::new, |peer| peer.name).into();
            let alive = KnownServer::alive(server.id.clone(), server.address.clone());
            known.push(KnownServer { name, node_status, ..alive });
        }
        Ok(known)
    }

    async fn member_reports(&self) -> BTreeMap<ServerId, MemberReport> {
        let mut reports = self.reports.for_autopilot();
        // A new leader has polled no member yet, not even itself, but it has applied all earlier entries.
        let state = self.control.state();
        let Difference(groups) = Difference::load(&state, &self.raft.configuration().configuration);
        if !groups.is_empty() && Difference::holds_servers(&state, &self.application) {
            reports.entry(self.raft.id().clone()).or_default().distinct_states = groups;
        }
        reports
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        // Autopilot learns of leadership only after all earlier entries are applied here.
        let Some(replicated) = self.control.state().ledger else { return Ok(None) };
        // A detached copy has discarded the ledger of its original.
        if replicated.ledger.is_empty() {
            return Ok(None);
        }
        if let Err(error) = Ledger::decode(&replicated.ledger) {
            // Autopilot reports this and pauses. The next ledger overwrites this one, so keep a copy for operators.
            let copy = copy_unreadable(&self.data_dir, &replicated);
            tracing::error!(%error, ?copy, "failed to decode the autopilot ledger");
        }
        Ok(Some(with_age(&replicated, unix_ms(), self.ledger_arrival.held_for(replicated.made))))
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        let sequence = self.ledger_sequence.fetch_add(1, Ordering::Relaxed);
        Ok(replicate_ledger(&self.control, ledger, LedgerVersion { term: ledger.term().0, sequence }).await?)
    }

    /// Gossip calls removed servers, and the leader admits them once it has checked that they can decode the log.
    async fn may_readmit(&self, _: &ServerId) -> bool {
        false
    }

    async fn remove_failed_server(&self, server: &KnownServer) {
        // Mark it as left, so that no server still counts it as failed.
        self.members.force_leave(server.id.as_str());
    }
}

fn known_server(member: &MemberView) -> Option<KnownServer> {
    let profile = &member.profile;
    let raft = profile.raft?;
    let mut meta = profile.meta.clone();
    if !profile.zone.is_empty() {
        meta.insert(META_ZONE.to_owned(), profile.zone.clone());
    }
    if profile.read_replica {
        meta.insert(<ReadReplicas>::META_KEY.to_owned(), "true".to_owned());
    }
    Some(KnownServer {
        id: profile.id.as_str().into(),
        name: profile.name.as_str().into(),
        address: ServerAddress::from(raft.to_string()),
        version: profile.version.as_str().into(),
        node_status: match member.liveness {
            Liveness::Alive => NodeStatus::Alive,
            Liveness::Failed => NodeStatus::Failed,
            Liveness::Left => NodeStatus::Left,
        },
        meta: meta.into(),
        incarnation: Some(member.generation()),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unreadable_ledger_is_copied_to_a_file() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let version = LedgerVersion { term: 7, sequence: 3 };
        let replicated = KeptLedger { ledger: "of another version".into(), unix_ms: 0, made: version };
        let copy = copy_unreadable(directory.path(), &replicated).expect("written");
        assert_eq!(std::fs::read(copy).expect("the copy exists"), b"of another version");
        assert!(copy_unreadable(&directory.path().join("none"), &replicated).is_err());
    }
}
