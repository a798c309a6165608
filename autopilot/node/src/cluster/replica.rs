//! The local copy of the replicated state: what backups, repairs and proposals work on.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use autopilot_operator::http::ApiError;
use parking_lot::Mutex;
use raft::{Raft, ServerId};
use tokio_util::sync::CancellationToken;

use crate::cluster::client::ClusterClient;
use crate::cluster::status::{self, Status};
use crate::config::AgentConfig;
use crate::config::application::Application;
use crate::machine::control::Control;
use crate::machine::on_disk::trial::RestoreTrial;
use crate::machine::progress::Progress;
use crate::machine::work;
use crate::network::address::Addresses;
use crate::system::disk::budget::Budget;
use crate::system::memory::MemoryBudget;

pub(crate) struct Replica {
    pub(crate) application: Application,
    pub(crate) config: Arc<AgentConfig>,
    pub(crate) addresses: Addresses,
    pub(crate) raft: Raft,
    pub(crate) control: Control,
    pub(crate) progress: Arc<Progress>,
    /// Set for a [`Durable`](crate::Durable) state.
    pub(crate) restore_trial: Option<Arc<dyn RestoreTrial>>,
    pub(crate) budget: Arc<Budget>,
    pub(crate) memory: Arc<MemoryBudget>,
    pub(crate) cluster: Arc<ClusterClient>,
    /// Describes a server of another side that had a leader when this one last met it.
    pub(crate) other_side: Mutex<Option<String>>,
    /// The ids and HTTP addresses of the servers of undecided sides that responded last.
    pub(crate) undecided_servers: Mutex<Vec<(String, std::net::SocketAddr)>>,
    /// Set once an orderly stop has begun.
    pub(crate) is_stop_requested: AtomicBool,
    /// Cancelled once the server accepts no further connections.
    pub(crate) closing: CancellationToken,
    /// Each proposal and read holds it, so that a stop can wait for them.
    pub(crate) calls: tokio::sync::RwLock<()>,
    pub(crate) stopping: CancellationToken,
    /// Cancelled once the server stops or has failed. It ends every waiting call.
    pub(crate) halted: CancellationToken,
}

impl Replica {
    /// This server's status, whatever its place in the cluster.
    pub(crate) fn status(&self) -> Status {
        let (metrics, progress) = (self.raft.current_metrics(), &self.progress);
        match Status::of_data(&metrics) {
            _ if progress.failure.get().is_some() => Status::StateMachineFailed,
            _ if metrics.storage_failed => Status::StorageFailed,
            status if status.awaits_choice() => status,
            _ if metrics.leader.is_none() && self.other_side.lock().is_some() => Status::Disputed,
            _ if metrics.awaits_choice => Status::Waiting,
            _ if progress.unsupported().is_some() => Status::Unsupported,
            _ if progress.cannot_apply().is_some() => Status::Blocked,
            Status::Serving if metrics.log_read_stalled => {
                Status::Stalled("a read of its log does not finish")
            }
            Status::Serving => progress.stall_reason.lock().map_or(Status::Serving, Status::Stalled),
            status => status,
        }
    }

    /// Explains a status that [awaits a choice](Status::awaits_choice).
    pub(crate) fn explain_choice(&self) -> Option<String> {
        match self.status() {
            Status::Disputed => self.other_side.lock().as_deref().map(status::explain_dispute),
            Status::Waiting => Some(status::explain_wait("this server")),
            _ => status::explain_data("this server", &self.raft.current_metrics()),
        }
    }

    /// Explains why this server applies no commands, if the cause is its own.
    pub(crate) fn explain_fault(&self) -> Option<String> {
        if let Some(reason) = self.progress.cannot_apply() {
            return Some(format!("this server {reason}"));
        }
        let cause = match self.status() {
            Status::Serving => *self.progress.obstacle.lock(),
            status @ (Status::Unsupported | Status::Quarantined | Status::Stalled(_)) => status.cause(),
            // A halt and a choice have their own explanations.
            _ => None,
        };
        Some(format!("this server cannot serve: {}", cause?))
    }

    /// The error of a call that ends because the server has [halted](Self::halted).
    pub(crate) fn halted_error(&self) -> ApiError {
        ApiError::Unavailable(match self.progress.failure.get() {
            Some(reason) => format!("this server has failed: {reason}"),
            None if self.raft.current_metrics().storage_failed => {
                "the storage of this server has failed".to_owned()
            }
            None => "this server has stopped".to_owned(),
        })
    }

    /// Waits for `result`, and returns `None` once this member has handled no row for `patience`.
    pub(crate) async fn while_working<T>(
        &self,
        member: &ServerId,
        patience: Duration,
        result: impl Future<Output = T>,
    ) -> Option<T> {
        let work = &self.progress.work;
        let last = Mutex::new(None);
        let count = || async {
            if *member == self.cluster.id {
                return Some(work.status().rows);
            }
            let rows = self.cluster.peers.work_of(&self.cluster.peer(member)?).await?.rows;
            work.add_peer_rows(rows.saturating_sub(last.lock().replace(rows).unwrap_or(rows)));
            Some(rows)
        };
        work::while_advancing(patience, count, result).await
    }
}
