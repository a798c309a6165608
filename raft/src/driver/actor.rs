//! The event loop of the actor.
//!
//! Each iteration waits for input, drains every queue in batches, steps the core and performs the effects.
//! The disk and the state machine get one batch at a time; work that arrives meanwhile forms the next.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;

use raft_types::{EntryId, LogIndex, Time};
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::apply::is_from_state_machine;
use super::observe::observers::Observation;
use super::proposal::Fence;
use super::queues::{Command, Report};
use super::reads::{Lease, LeaseRead, Reader};
use super::requests::waiters::{Client, Waiter};
use super::state::snapshots::IncomingSnapshot;
use super::state::{Actor, Membership, REPORTS};
use crate::config::{ConfigError, ReloadableConfig};
use crate::core::{
    Effect, ExpectedPeer, Input, Outcome, Peer, Refusal, ReplyToken, Request, RequestId, Response, Role,
};
use crate::error::{ChangeError, ProposeError, ReadError};
use crate::storage::StorageError;
use crate::telemetry::{self, Saturation};
use crate::transport::{Incoming, Responder, SendError};

/// Items taken from a queue per iteration.
const BATCH: usize = 1024;
/// How long stopping waits for a thread that is stuck in a system call.
const STOP_LIMIT: Duration = Duration::from_secs(5);
/// How long stopping waits for a sender that holds a slot of the command queue. Its future may never be polled again.
const LATE_SEND_LIMIT: Duration = Duration::from_secs(1);

type LeaseReply = oneshot::Sender<Result<LeaseRead, ReadError>>;

impl Actor {
    pub(super) async fn run(
        mut self,
        effects: Vec<Effect>,
        mut commands: mpsc::Receiver<Command>,
        mut inbox: mpsc::Receiver<Incoming>,
        stop: CancellationToken,
    ) {
        self.effects = effects;
        self.perform_effects();
        let mut message_batch = Vec::with_capacity(BATCH);
        let mut command_batch = Vec::with_capacity(BATCH);
        let mut report_batch = Vec::with_capacity(REPORTS);
        let mut saturation = Saturation::new(telemetry::MAIN_SATURATION);
        let mut timer = pin!(tokio::time::sleep_until(Instant::now()));
        let mut stopped = pin!(stop.cancelled());
        let mut timer_due = Time::ZERO;
        loop {
            let wake = self.next_wake();
            if timer.is_elapsed() || wake < timer_due || timer_due <= self.now {
                // A running timer is never postponed: an early wake-up is cheaper than resetting it each
                // time.
                timer.as_mut().reset(Instant::now() + wake.since(self.jobs.clock().now()));
                timer_due = wake;
            }
            saturation.idle();
            let running = poll_fn(|context| {
                // Drain every queue, whichever one caused the wake-up.
                let reports = self.reports.poll_recv_many(context, &mut report_batch, REPORTS);
                let messages = inbox.poll_recv_many(context, &mut message_batch, BATCH);
                let requests = commands.poll_recv_many(context, &mut command_batch, BATCH);
                let closed = messages == Poll::Ready(0) || requests == Poll::Ready(0);
                if closed || stopped.as_mut().poll(context).is_ready() {
                    Poll::Ready(false)
                } else if reports.is_ready() || messages.is_ready() || requests.is_ready() {
                    Poll::Ready(true)
                } else {
                    timer.as_mut().poll(context).map(|()| true)
                }
            });
            if !running.await {
                break;
            }
            saturation.busy();
            self.now = self.jobs.clock().now();
            for report in report_batch.drain(..) {
                self.on_report(report);
            }
            self.poll_applied();
            for incoming in message_batch.drain(..) {
                self.on_incoming(incoming);
            }
            self.on_commands(&mut command_batch);
            if self.is_fence_due() {
                stop.run_until_cancelled(self.store_fence()).await;
            }
            self.finish_iteration();
            if let Some(recovery) = self.repair.recovery.take() {
                stop.run_until_cancelled(self.recover(*recovery)).await;
            }
            if self.check_removal() {
                info!("removed from the cluster: stopping");
                break;
            }
        }
        // Fail queued commands now, so that their clients need not wait for the threads to exit.
        commands.close();
        command_batch
            .into_iter()
            .chain(std::iter::from_fn(|| commands.try_recv().ok()))
            .for_each(Command::reject_as_stopped);
        drop((inbox, message_batch, report_batch));
        self.stop().await;
        // A sender that reserved its slot before the queue closed still fills it. That command would stay in the queue,
        // and its caller would wait, for as long as any handle exists.
        while let Ok(Some(command)) = tokio::time::timeout(LATE_SEND_LIMIT, commands.recv()).await {
            command.reject_as_stopped();
        }
    }

    fn finish_iteration(&mut self) {
        self.advance_restore();
        self.expire_cluster_id_probes();
        self.handle_apply_stall();
        self.shorten_stored_promise();
        self.step(Input::Tick);
        self.resubmit_deferred();
        self.drain_backlog();
        self.perform_effects();
        self.publish();
        self.repair.fence_replies.drain(..).for_each(|reply| drop(reply.send(Ok(()))));
    }

    /// Spares the next start the wait for an earlier process's promise. A failure costs only that wait.
    fn shorten_stored_promise(&mut self) {
        let promise = self.core.longest_promise();
        if promise < self.stored_promise {
            self.stored_promise = promise;
            let snapshots = std::sync::Arc::clone(&self.snapshots);
            self.jobs.run(async move {
                if let Err(error) = snapshots.store_promise(promise) {
                    warn!(%error, "cannot store the shorter promise");
                }
            });
        }
    }

    /// The deadline of the next iteration if no input arrives.
    fn next_wake(&self) -> Time {
        if self.waits_for_state_machine() && !self.apply.request_report() {
            // The state machine has just finished, so run again at once.
            return Time::ZERO;
        }
        let apply_due =
            if self.core.storage_failed() { Time::NEVER } else { self.feed.next_wake(self.apply_limit()) };
        let latest = self.now() + Duration::from_secs(3600);
        self.core
            .next_wake()
            .min(apply_due)
            .min(self.publisher.next_wake(self.feed.is_busy()))
            .min(self.foreign_peers.next_wake())
            .min(self.backlog.next_wake())
            .min(self.restore_wake())
            .min(latest)
    }

    pub(super) fn on_report(&mut self, report: Report) {
        match report {
            Report::Persisted { through } => {
                self.disk.batch_persisted();
                self.step(Input::Persisted { through });
            }
            Report::StorageFailed { error } => self.on_storage_failed(&error),
            // Progress is checked in every iteration.
            Report::Applied => {}
            Report::Blocked => self.on_blocked(),
            Report::Restored { last } => {
                self.feed.finish();
                self.step(Input::Applied { index: last.index });
                self.observers.notify(Observation::SnapshotInstalled { last });
                if std::mem::take(&mut self.repair.is_blocked) {
                    self.publish_now();
                }
                self.repair.restored(last);
                self.end_load();
                self.serve_reads();
            }
            Report::SnapshotStarted => self.feed.finish(),
            Report::SnapshotTaken { result } => self.on_snapshot_taken(result),
            Report::CheckpointStored { meta, removed_before, stored } => {
                self.on_checkpoint_stored(meta, removed_before, stored);
            }
            Report::Fetched { fetch, result } => self.on_fetched(fetch, result),
            Report::ReplacementStored { result, reply } => self.on_replacement_stored(result, reply),
            Report::LogRewritten { result } => self.finish_rewrite(result),
            Report::SnapshotReceived(received) => self.on_snapshot_received(*received),
            Report::SnapshotDiscarded { last, origin, removed } => self.on_discarded(last, origin, &removed),
            Report::RestoreStaged { request, staged } => self.on_restore_staged(request, staged),
            Report::RestoreLoaded { request, last, loaded } => {
                self.on_restore_loaded(request, last, loaded);
                self.publish_now();
            }
            Report::SnapshotUnsendable { to, sequence, last, error } => {
                warn!(%error, follower = %to, "cannot read the snapshot to send");
                self.on_snapshot_unsendable(last, &error);
                self.step(Input::SendFailed { to, sequence });
            }
        }
    }

    pub(super) fn on_storage_failed(&mut self, error: &StorageError) {
        if !self.core.storage_failed() {
            let component = if is_from_state_machine(error) { "the state machine" } else { "storage" };
            error!(%error, "{component} failed; this server takes no part in the cluster until it is restarted");
            self.step(Input::StorageFailed);
            self.publisher.mark_changed();
            self.observers.notify(Observation::StorageFailed { reason: error.to_string() });
            // Nothing more will be applied, so fail the requests that wait for it. The state machine may
            // still complete the entries that it has.
            self.reads.abandon();
            self.end_load();
            self.snapshot_tasks.cancel_all();
            self.repair.rewrite = None;
            self.drain_effects();
            self.pending.abandon_from(LogIndex::ZERO);
        }
    }

    fn on_incoming(&mut self, incoming: Incoming) {
        if self.called_by.is_none() && self.core.last().index == LogIndex::ZERO {
            self.note_caller(&incoming);
        }
        match incoming {
            Incoming::Request { request, regard: expected_peer, responder, .. }
                if request == Request::IDENTIFY =>
            {
                self.on_identify_request(expected_peer, responder);
            }
            Incoming::Response { sequence, response, .. } if self.is_identifying(sequence) => {
                self.finish_identify(sequence, Ok(response));
            }
            Incoming::SendFailed { sequence, reason, .. } if self.is_identifying(sequence) => {
                self.finish_identify(sequence, Err(reason));
            }
            Incoming::Request { from, request, regard: expected_peer, responder } => {
                self.on_request(from, request, expected_peer, responder);
            }
            Incoming::Snapshot {
                from,
                request,
                regard: expected_peer,
                meta,
                state,
                wanted: resume,
                responder,
            } => {
                self.receive_snapshot(IncomingSnapshot {
                    from,
                    request,
                    expected_peer,
                    meta,
                    state,
                    resume,
                    responder,
                });
            }
            Incoming::Response { from, sequence, response } => {
                if self.on_cluster_id_probe_response(sequence) {
                    return;
                }
                self.observers.contact_succeeded(&from);
                if self.core.precedes_takeover(&from, &response) {
                    return self.step(Input::SendFailed { to: from, sequence });
                }
                if matches!(response, Response::InstallSnapshot { success: true, .. }) {
                    self.observers.notify(Observation::SnapshotSent { to: from.clone() });
                }
                self.step(Input::Response { from, sequence, response });
            }
            Incoming::SendFailed { to, sequence, reason } => {
                debug!(peer = ?to.as_str(), %reason, "request failed");
                if self.on_send_failed(&to, sequence, &reason) {
                    return;
                }
                let is_queue_full = matches!(reason, SendError::QueueFull { .. });
                if self.core.role() == Role::Leader && !is_queue_full {
                    self.observers.contact_failed(&to, &reason);
                }
                self.step(Input::SendFailed { to, sequence });
            }
        }
    }

    fn note_caller(&mut self, incoming: &Incoming) {
        self.called_by = match incoming {
            // A candidate of the first election. An identification has the same index.
            Incoming::Request {
                request: request @ (Request::PreVote { last, .. } | Request::Vote { last, .. }),
                ..
            } if last.index <= LogIndex(1) && *request != Request::IDENTIFY => {
                return;
            }
            Incoming::Request { from, .. } | Incoming::Snapshot { from, .. } => Some(from.clone()),
            Incoming::Response { .. } | Incoming::SendFailed { .. } => return,
        };
        self.publish_now();
    }

    pub(super) fn on_request(
        &mut self,
        from: Peer,
        request: Request,
        expected_peer: Option<ExpectedPeer>,
        responder: Responder,
    ) {
        if !self.core.accepts_peer(&from, expected_peer) {
            return self.reject_foreign_peer(from, expected_peer, responder);
        }
        if let Request::Vote { term, .. } | Request::PreVote { term, .. } = &request {
            let pre_vote = matches!(request, Request::PreVote { .. });
            self.observers.notify(Observation::VoteRequested { from: from.clone(), term: *term, pre_vote });
        }
        let reply = ReplyToken(self.allocate_id());
        self.replies.insert(reply, responder);
        self.step(Input::request(from, request, reply, expected_peer));
    }

    pub(super) fn on_command(&mut self, command: Command) {
        // A command may read the actor's state, which lags behind the core's until the effects are performed. For
        // example, the core may have replaced its log with a snapshot that the state machine has yet to restore.
        self.drain_effects();
        let input = match command {
            // These are batched in `on_commands`.
            Command::Propose { .. } | Command::ProposeAll { .. } | Command::Read { .. } => return,
            Command::Barrier { .. } if self.core.is_transferring_leadership() => {
                return self.defer(command);
            }
            Command::Barrier { extensions, reply } => {
                metrics::counter!(telemetry::BARRIER).increment(1);
                let client = Client { appended: None, done: reply, fence: Fence::default() };
                let request = self.add_waiter(Waiter::Proposals(vec![client]));
                if !extensions.is_empty() {
                    self.core.step_barrier_with_extensions(self.now, request, extensions, &mut self.effects);
                    self.lease.withdraw_if_stale(&self.core);
                    return self.drain_effects();
                }
                Input::Barrier { request }
            }
            Command::AwaitApplied { id, reply } => {
                // Dropping the reply says that the state lacks the entry.
                let is_copying = self.snapshot_tasks.is_receiving() || self.feed.is_restoring();
                if !is_copying && self.repair.may_apply() && self.core.will_apply(id) {
                    self.reads.wait(id.index, Reader::Index(reply));
                    self.serve_reads();
                }
                Input::Committed { id }
            }
            Command::Repair(command) => return self.on_repair(*command),
            Command::Entry { index, reply } => return self.look_up(index, reply),
            Command::ResizeCache { bytes } => return self.resize_cache(bytes),
            Command::Identify { server, reply } => return self.identify(server, reply),
            Command::Verify { reply } => {
                metrics::counter!(telemetry::VERIFY_LEADER).increment(1);
                Input::VerifyLeader { request: self.add_waiter(Waiter::Verify(reply)) }
            }
            Command::Reload { config, reply } => return drop(reply.send(self.reload(&config))),
            Command::LeaseRead { reply } => {
                Input::LeaseRead { request: self.add_waiter(Waiter::LeaseRead(reply)) }
            }
            Command::Bootstrap { configuration, reply } => {
                Input::Bootstrap { request: self.add_waiter(Waiter::Bootstrap(reply)), configuration }
            }
            Command::AddVoter { id, address, expected, reply } => {
                let request = self.add_waiter(Waiter::Change(reply));
                return self.change_members(Input::AddVoter { request, id, address, expected });
            }
            Command::Change { change, expected, reply } => {
                let request = self.add_waiter(Waiter::Change(reply));
                return self.change_members(Input::Change { request, change, expected });
            }
            Command::ChangeMembership { changes, expected, unchecked, reply } => {
                if let Some((server, behind)) = self.core.lagging_voter(&changes).filter(|_| !unchecked) {
                    self.report_lagging_server(&server, behind);
                    let _ = reply.send(Err(ChangeError::NotCaughtUp { server, behind }));
                    return;
                }
                let request = self.add_waiter(Waiter::Change(reply));
                return self.change_members(Input::ChangeMembership { request, changes, expected });
            }
            Command::Transfer { to, reply } => {
                Input::Transfer { request: self.add_waiter(Waiter::Transfer(reply)), to }
            }
            Command::Restore(external) => {
                self.begin_restore(external);
                return self.drain_effects();
            }
            Command::Snapshot { reply } => return self.request_snapshot(reply),
            Command::Compact { reply } => {
                self.core.compact_to_snapshot();
                let _ = reply.send(());
                Input::Tick
            }
        };
        self.step(input);
        self.drain_effects();
    }

    /// Performs all pending effects, then submits the next batches to the disk and the state machine.
    pub(super) fn perform_effects(&mut self) {
        self.drain_effects();
        self.feed_disk();
        self.feed_state_machine();
        if self.apply.is_inline() {
            self.poll_applied();
            self.drain_effects();
            self.feed_disk();
        }
        self.serve_lookups();
        self.begin_fetch();
    }

    pub(super) fn drain_effects(&mut self) {
        while !self.effects.is_empty() {
            let mut effects = std::mem::replace(&mut self.effects, std::mem::take(&mut self.spare_effects));
            if effects.iter().any(|effect| matches!(effect, Effect::Notify(_))) {
                // Publish before any observer is notified or any caller gets a reply.
                self.publish_now();
            }
            for effect in effects.drain(..) {
                self.perform_effect(effect);
            }
            self.spare_effects = effects;
        }
    }

    fn perform_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Persist(write) => self.disk.push(write),
            Effect::Send { to, sequence, request, regard: expected_peer } => {
                if !matches!(request, Request::InstallSnapshot { .. }) {
                    self.transport.send(&to, sequence, request, expected_peer);
                } else if self.repair.is_quarantined() {
                    self.step(Input::SendFailed { to: to.id, sequence });
                } else {
                    self.send_snapshot(&to, sequence, &request, expected_peer);
                }
            }
            Effect::Respond { reply, response } => {
                if let Some(responder) = self.replies.remove(&reply) {
                    responder.respond(response);
                }
            }
            Effect::Ignore { reply } => drop(self.replies.remove(&reply)),
            // The state machine is fed from the core's commit index.
            Effect::Commit { .. } => {}
            Effect::Restore { meta } => {
                let by_operator = self.core.role() == Role::Leader;
                let error = if by_operator {
                    ProposeError::AbortedByRestore
                } else {
                    ProposeError::unknown("another leader has sent a snapshot")
                };
                self.pending.fail_through(meta.last.index, &error);
                self.reads.fail_through(meta.last.index);
                self.snapshot_tasks.fail_superseded_requests();
                if by_operator {
                    // Cancel transfers of older snapshots: the followers need the restored one.
                    self.snapshot_tasks.stop_sending();
                }
                self.feed.queue_restore(meta);
            }
            Effect::Resolve { request, outcome } => self.resolve(request, outcome),
            Effect::Abandon { from } => self.pending.abandon_from(from),
            Effect::Notify(event) => self.on_event(&event),
        }
    }

    fn resolve(&mut self, request: RequestId, outcome: Outcome) {
        let Some(waiter) = self.waiters.remove(&request) else { return };
        match (outcome, waiter) {
            (_, Waiter::Reads(replies)) if self.repair.is_quarantined() => {
                replies.into_iter().for_each(|reply| drop(reply.send(Err(ReadError::Quarantined))));
            }
            (_, Waiter::LeaseRead(reply)) if self.repair.is_quarantined() => {
                let _ = reply.send(Err(ReadError::Quarantined));
            }
            (Outcome::Proposed { first, .. }, Waiter::Proposals(replies)) => {
                let mut index = first.index;
                let since = Instant::now().into_std();
                for Client { appended, done: reply, .. } in replies {
                    let id = EntryId { term: first.term, index };
                    if let Some(appended) = appended {
                        let _ = appended.send(id);
                    }
                    index = LogIndex(index.0 + reply.len() as u64);
                    self.pending.push(id, since, reply);
                }
            }
            (Outcome::Read { index }, Waiter::Reads(replies)) => {
                replies.into_iter().for_each(|reply| self.reads.wait(index, Reader::Index(reply)));
                self.serve_reads();
            }
            (Outcome::Read { .. }, Waiter::Verify(reply)) => drop(reply.send(Ok(()))),
            (Outcome::Read { index }, Waiter::LeaseRead(reply)) => self.serve_at(index, None, reply),
            (Outcome::LeaseRead { index, since, until }, Waiter::LeaseRead(reply)) => {
                let clock = self.jobs.clock().clone();
                self.serve_at(index, Some(Lease { since, until, clock }), reply);
            }
            (Outcome::Changed { index }, Waiter::Change(reply)) => {
                self.publish_now();
                let _ = reply.send(Ok(index));
            }
            (Outcome::Bootstrapped, Waiter::Bootstrap(reply)) => {
                self.publish_now();
                let _ = reply.send(Ok(()));
            }
            (Outcome::Transferred, Waiter::Transfer(reply)) => drop(reply.send(Ok(()))),
            (Outcome::RestoreBegun { meta }, Waiter::BeginRestore(external)) => {
                self.store_restore(meta, *external);
            }
            (Outcome::Restored { last }, Waiter::Restore(reply)) => drop(reply.send(Ok(last))),
            (Outcome::Refused(refusal), waiter) => {
                if let Refusal::NotCaughtUp { server, behind } = &refusal {
                    self.report_lagging_server(server, *behind);
                }
                waiter.refuse(&refusal);
            }
            (_, waiter) => waiter.refuse(&Refusal::LeadershipLost),
        }
    }

    pub(super) fn serve_reads(&mut self) {
        if self.holds_reads_back() {
            return;
        }
        // The reader may go on with a stale read.
        if self.publisher.lacks_cluster_state(&self.core) {
            self.publish_now();
        }
        self.reads.serve(self.core.applied_index());
    }

    /// Serves a confirmed read once the state machine has applied `index`. The wait does not extend its
    /// lease.
    fn serve_at(&mut self, index: LogIndex, lease: Option<Lease>, reply: LeaseReply) {
        let read = LeaseRead { index, lease };
        self.lease.publish(&read, &self.core);
        self.reads.wait(index, Reader::Lease(read, reply));
        self.serve_reads();
    }

    /// Updates this server's membership status, and returns whether to stop for [`crate::Config::shutdown_on_remove`].
    /// That is the case once no leader has sent anything for an election timeout after the removal. A leader soon stops
    /// sending to a removed server, but not to one that has yet to receive the entry that added it again.
    fn check_removal(&mut self) -> bool {
        let core = &self.core;
        let member = core.configuration().server(&core.me().id).is_some();
        let committed = core.configuration_index() <= core.commit_index();
        let now = self.now();
        self.membership = match self.membership {
            _ if member => Membership::Member,
            Membership::Member if committed => Membership::Removed { since: now },
            Membership::Removed { since } => {
                Membership::Removed { since: since.max(core.leader_contact().unwrap_or(since)) }
            }
            same => same,
        };
        let Membership::Removed { since } = self.membership else { return false };
        self.config.shutdown_on_remove && now.since(since) >= self.config.election_timeout
    }

    fn reload(&mut self, reloadable: &ReloadableConfig) -> Result<(), ConfigError> {
        let config = reloadable.applied_to(&self.config);
        config.validate()?;
        if config.lease_reads && config.election_timeout != self.config.election_timeout {
            let bound = "unchanged while lease_reads is on; restart the server to change it";
            return Err(ConfigError { name: "election_timeout", bound });
        }
        self.core.reload(&config);
        self.config = config;
        self.reloadable.send_replace(reloadable.clone());
        info!(?reloadable, "reloaded the settings");
        Ok(())
    }

    fn feed_disk(&mut self) {
        while let Some(report) = self.disk.submit() {
            self.on_report(report);
            self.drain_effects();
        }
        self.begin_rewrite();
    }

    async fn stop(mut self) {
        let metrics = self.current_metrics();
        drop(self.lease);
        // Stopping may take a while, so report immediately that this server is neither leader nor follower.
        self.publisher.publish_stopped(&metrics);
        self.deferred.reject_as_stopped();
        self.backlog.refuse(&ProposeError::Stopped);
        self.lookups.clear();
        self.transport.shutdown();
        self.snapshot_tasks.cancel_all();
        if let Some(storing) = &self.pending_restore {
            storing.decision.take();
        }
        if self.disk.is_idle()
            && !self.repair.is_rewriting()
            && !self.repair.is_recovering
            && let Some(write) = self.core.final_write()
        {
            self.disk.push(write);
            self.disk.submit();
        }
        let Self { disk, apply, jobs, reports, pending, waiters, reads, replies, repair, .. } = self;
        // Dropping the replies tells the callers that the server has stopped.
        drop((reports, pending, waiters, reads, replies, repair, disk));
        let reply_guard = apply.close();
        if tokio::time::timeout(STOP_LIMIT, jobs.join()).await.is_err() {
            warn!("timed out waiting for the disk or state machine thread; detaching it");
        }
        drop(reply_guard);
    }
}
