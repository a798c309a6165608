//! Proposals and reads for a [`TypedState`].

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use autopilot_operator::http::ApiError;
use bytes::Bytes;

use super::Node;
use crate::machine::entries::{decode_response, index_of_response};
use crate::machine::typed::CommandEncoder;
use crate::machine::{CommandIndex, Durable, OnDisk, TypedState};

impl<S: TypedState> Node<S> {
    /// Replicates a command and returns the response. It works on any server, retries across a failover for up to 15 s,
    /// and applies the command at most once. Dropping the future leaves the outcome unknown.
    ///
    /// On a follower the command may not be applied locally yet; [`Node::read`] waits for it.
    ///
    /// No attempt begins after those 15 s, but the last one gets 5 s for its response, so that a refusal does not end as an
    /// unknown outcome. A refusal that only an upgrade can resolve fails at once.
    ///
    /// # Errors
    /// [`outcome`](ApiError::outcome) says whether the command was applied.
    pub async fn propose(&self, command: &S::Command) -> Result<S::Response, ApiError> {
        response::<S>(&self.encode_and_propose(command).await?)
    }

    /// Like [`Node::propose`], and also returns the command's index, for [`Node::wait_for_index`] on any server.
    ///
    /// # Errors
    /// The same as for [`Node::propose`].
    pub async fn propose_with_index(
        &self,
        command: &S::Command,
    ) -> Result<(S::Response, CommandIndex), ApiError> {
        let bytes = self.encode_and_propose(command).await?;
        let index = match index_of_response(&bytes) {
            Some(index) => index,
            // The response has no index. Return a later one: waiting for that also waits for this command.
            None => self
                .read_index()
                .await
                .map(CommandIndex::first_in)
                .map_err(|error| ApiError::Applied(format!("its index is unknown: {error}")))?,
        };
        Ok((response::<S>(&bytes)?, index))
    }

    async fn encode_and_propose(&self, command: &S::Command) -> Result<Bytes, ApiError> {
        let encoder: &CommandEncoder<S> =
            self.encoder.downcast_ref().expect("the builder of a typed state sets it");
        let bytes = encoder
            .0
            .encode(command)
            .map_err(|error| ApiError::BadRequest(format!("the command was not proposed: {error}")))?;
        let required = S::format_of(command);
        // The log may turn out to be that of a byte-level version, which would apply these bytes unchecked.
        if self.application().is_durable
            && !self.server.replica.progress.is_initialized.load(Ordering::Acquire)
        {
            self.catch_up().await?;
        }
        // The format never decreases, so this server has to catch up with the log only before it refuses a command.
        if required > self.format() {
            self.catch_up().await?;
            let in_force = self.format();
            if required > in_force {
                return Err(ApiError::Conflict(format!(
                    "the command was not proposed: it needs format {required}, and format {in_force} is in force until every server supports a higher one and the data is migrated; the health report says what is missing"
                )));
            }
        }
        self.propose_bytes(bytes.into()).await
    }

    /// Returns the [format](crate::Builder::format) in force, as far as this server has applied the log.
    #[must_use]
    pub fn format(&self) -> u32 {
        self.server.replica.progress.format()
    }

    /// Reads the state once it includes every command that was acknowledged before this call, on any server. `query`
    /// runs on the caller's thread, and no command is applied to a state in memory meanwhile.
    ///
    /// # Errors
    /// As [`Node::linearizable_read`].
    pub async fn read<T>(&self, query: impl FnOnce(&S::View) -> T) -> Result<T, ApiError> {
        self.linearizable_read().await?;
        let result = self.read_local(query)?;
        self.confirm_read().await.map(|()| result)
    }

    /// Reads the state as this server has it, which may be out of date.
    ///
    /// # Errors
    /// This server is new and has not caught up, or is still replaying its log. Or the state has diverged or cannot be read,
    /// or the cluster was recovered without this server. Ask another one.
    pub fn try_read_stale<T>(&self, query: impl FnOnce(&S::View) -> T) -> Result<T, ApiError> {
        if self.server.replica.progress.results.open().is_some_and(|it| it.claim.contradicts_record()) {
            return Err(self.explain_error(ApiError::Unavailable(
                "this build has replayed a command to another result".to_owned(),
            )));
        }
        crate::cluster::read::check_has_state(self.raft())?;
        self.read_local(query)
    }

    fn read_local<T>(&self, query: impl FnOnce(&S::View) -> T) -> Result<T, ApiError> {
        crate::cluster::read::local(self.raft(), || self.query(query))?
    }

    fn query<T>(&self, query: impl FnOnce(&S::View) -> T) -> Result<T, ApiError> {
        let formats = &self.server.membership.formats;
        // Before the first attempt, a read finds the state empty, as in any cluster that is starting.
        if formats.awaits_first_migration()
            && self.server.replica.progress.has_format_entry.load(Ordering::Acquire)
        {
            let why =
                formats.rejection().unwrap_or_else(|| "the health report says what is missing".to_owned());
            return Err(ApiError::Unavailable(format!(
                "this cluster has not run its first migration: {why}"
            )));
        }
        let result = self.state.read().with_view(query);
        result.map_err(|error| ApiError::Unavailable(format!("cannot read the database: {error}")))
    }

    /// Waits until this server has applied a command. It needs no leader if that has happened already. For a time
    /// limit, use `tokio::time::timeout`.
    ///
    /// # Errors
    /// As [`Node::wait_for`].
    pub async fn wait_for_index(&self, index: CommandIndex) -> Result<(), ApiError> {
        let last_command = &self.server.replica.progress.index;
        let applied =
            || self.raft().current_metrics().applied_index.0.max(last_command.load(Ordering::Acquire));
        self.wait(|| (applied() >= index.log_index().0).then_some(())).await?;
        // Callers go on with a stale read.
        self.wait_for_cluster_state().await
    }

    /// Waits until `query` returns a value, on any server. It first sees the state as [`Node::read`] does, and then
    /// after each batch of commands, so it may miss a short-lived condition. For a time limit, use
    /// `tokio::time::timeout`.
    ///
    /// # Errors
    /// The server has stopped or failed, or has been quarantined or without a leader for 15 s. A retry is safe.
    pub async fn wait_for<T>(&self, mut query: impl FnMut(&S::View) -> Option<T>) -> Result<T, ApiError> {
        self.linearizable_read().await?;
        let check = || {
            // The first migration may yet create what the caller waits for.
            if self.server.membership.formats.awaits_first_migration() {
                return None;
            }
            self.query(&mut query).transpose()
        };
        let value = self.wait(check).await??;
        self.confirm_read().await.map(|()| value)
    }
}

impl<D: Durable> Node<OnDisk<D>> {
    /// Like [`Node::read`], but runs `query` on a thread for blocking work, so that a slow one delays no other task. Up
    /// to 16 run at once. Dropping the future ends the query, if the database has [`Durable::interrupt_when`].
    ///
    /// # Errors
    /// As [`Node::read`].
    ///
    /// # Panics
    /// If `query` does.
    pub async fn spawn_read<T: Send + 'static>(
        &self,
        query: impl FnOnce(&D::View) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        self.linearizable_read().await?;
        let (node, reads) = (self.clone(), Arc::clone(&self.state.read().spawned_reads));
        let permit = reads.acquire_owned().await;
        let caller = SetOnDrop(Arc::default());
        let is_abandoned = Arc::clone(&caller.0);
        let read = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            node.read_local(|view| {
                D::interrupt_when(view, is_abandoned);
                query(view)
            })
        });
        read.await.unwrap_or_else(|error| match error.try_into_panic() {
            Ok(panic) => std::panic::resume_unwind(panic),
            Err(_) => Err(self.server.replica.halted_error()),
        })
    }
}

struct SetOnDrop(Arc<AtomicBool>);

impl Drop for SetOnDrop {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn response<S: TypedState>(bytes: &[u8]) -> Result<S::Response, ApiError> {
    decode_response(bytes)
        .map_err(|error| ApiError::Applied(format!("its response cannot be returned: {error}")))
}
