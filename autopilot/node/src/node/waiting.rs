//! Waits for the cluster or for the local state. Every wait ends when the server stops or fails.

use std::pin::pin;
use std::time::Duration;

use autopilot_operator::http::ApiError;
use raft::{LogIndex, ReadError};

use super::Node;
use crate::cluster::proposer::{DEADLINE, RETRY_PAUSE};
use crate::cluster::replica::Replica;
use crate::cluster::status::Status;

/// How often a wait checks that this server still follows its cluster.
const CONTACT_INTERVAL: Duration = Duration::from_secs(1);
/// How long a wait may delay a stop. That suffices for the effect of a command, and a long poll is repeated elsewhere.
const CLOSING_GRACE: Duration = Duration::from_secs(1);

impl<S> Node<S> {
    async fn unless_halted<T>(&self, wait: impl Future<Output = Result<T, ApiError>>) -> Result<T, ApiError> {
        let replica = &self.server.replica;
        replica.halted.run_until_cancelled(wait).await.unwrap_or_else(|| Err(replica.halted_error()))
    }

    /// Waits, without a time limit, until this server is a member of a cluster that has a leader and has caught up with
    /// it. The database of a new cluster has then had its first migration.
    ///
    /// # Errors
    /// The server has stopped or failed.
    pub async fn ready(&self) -> Result<(), ApiError> {
        self.caught_up().await?;
        self.unless_halted(async {
            let formats = &self.server.membership.formats;
            while formats.awaits_first_migration() || !self.raft().current_metrics().has_cluster_state {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Ok(())
        })
        .await
    }

    /// Waits until [stale reads](Node::try_read_stale) have a state to read.
    pub(super) async fn wait_for_cluster_state(&self) -> Result<(), ApiError> {
        while !self.raft().current_metrics().has_cluster_state {
            let mut changes = self.raft().status_changes();
            let has_state = async { changes.wait_for(|it| it.has_cluster_state).await.is_ok() };
            // Without a leader it may never arrive.
            if tokio::time::timeout(CONTACT_INTERVAL, has_state).await != Ok(true) {
                self.linearizable_read().await?;
            }
        }
        Ok(())
    }

    pub(crate) async fn caught_up(&self) -> Result<(), ApiError> {
        let is_member = || self.raft().configuration().configuration.server(self.id()).is_some();
        // The first leader has replicated autopilot's configuration.
        let is_configured = || self.server.replica.control.state().autopilot.is_some();
        self.unless_halted(async {
            while !(is_member() && is_configured() && self.raft().linearizable_read().await.is_ok()) {
                tokio::time::sleep(RETRY_PAUSE).await;
            }
            Ok(())
        })
        .await
    }

    /// Waits until the local state includes every command that was acknowledged before this call. It works on any
    /// server, and retries across a failover for up to 15 s.
    ///
    /// # Errors
    /// No leader confirmed the read in time, or the server has stopped or failed. A retry is safe.
    pub async fn linearizable_read(&self) -> Result<(), ApiError> {
        self.read_index().await.map(drop)
    }

    /// Like [`Node::linearizable_read`], before a write. In a new cluster, it also waits until the first leader has stored
    /// the format.
    pub(super) async fn catch_up(&self) -> Result<(), ApiError> {
        tokio::time::timeout(DEADLINE, self.caught_up())
            .await
            .unwrap_or_else(|_| Err(self.explain_failed_write(ApiError::NoLeader)))
    }

    pub(crate) async fn read_index(&self) -> Result<LogIndex, ApiError> {
        let _call = self.server.replica.calls.read().await;
        let mut last_error = ApiError::NoLeader;
        let wait = tokio::time::timeout(DEADLINE, async {
            loop {
                match self.raft().linearizable_read().await {
                    Ok(index) => return Ok(index),
                    Err(error @ ReadError::AwaitsChoice) => return Err(error.into()),
                    Err(error) => last_error = error.into(),
                }
                tokio::time::sleep(RETRY_PAUSE).await;
            }
        });
        self.unless_halted(async { Ok(wait.await) }).await?.map_err(|_| self.explain_error(last_error))?
    }

    /// Call it after a read. While builds differ, a state in memory has effects that the members may yet overrule.
    pub(super) async fn confirm_read(&self) -> Result<(), ApiError> {
        let Replica { application, progress, .. } = &*self.server.replica;
        if !application.is_typed_in_memory() {
            return Ok(());
        }
        match self
            .unless_halted(async {
                Ok(tokio::time::timeout(DEADLINE, progress.results.confirm_read()).await)
            })
            .await?
        {
            Ok(true) => Ok(()),
            _ => Err(self.explain_error(ApiError::Unavailable(
                "the other servers have not confirmed what was read".to_owned(),
            ))),
        }
    }

    /// Calls `check` after each change of the state until it returns a value.
    pub(super) async fn wait<T>(&self, mut check: impl FnMut() -> Option<T>) -> Result<T, ApiError> {
        let membership = &self.server.membership;
        let wait = self.unless_halted(async {
            loop {
                let mut changed = pin!(membership.replica.progress.changed.notified());
                changed.as_mut().enable();
                if let Ok(Some(value)) = crate::cluster::read::local(self.raft(), &mut check) {
                    return Ok(value);
                }
                // Without this, a partitioned or quarantined server would wait as if nothing had changed.
                let is_idle = tokio::time::timeout(CONTACT_INTERVAL, changed).await.is_err();
                if (is_idle && membership.status() != Status::Serving)
                    || crate::cluster::read::check_sound(self.raft()).is_err()
                {
                    self.linearizable_read().await?;
                }
            }
        });
        let closed = async {
            membership.replica.closing.cancelled().await;
            tokio::time::sleep(CLOSING_GRACE).await;
        };
        tokio::select! {
            biased;
            result = wait => result,
            () = closed => Err(membership.replica.halted_error()),
        }
    }
}
