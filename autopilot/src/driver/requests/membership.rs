//! Handles requests that change membership or leadership. Each is decided on a fresh observation of the cluster, not
//! on the last published state.

use std::collections::BTreeSet;

use raft_types::{LogIndex, ServerAddress, ServerId};

use super::handler::{Handler, Observation};
use crate::core::{
    AddPlan, AddRefusal, Departure, Mode, Purpose, check_evictions, make_room, plan_add, successors,
};
use crate::driver::handle::command::{Join, JoinKind, Reply};
use crate::driver::state::change::{Change, ChangeRequest, Precondition};
use crate::model::{
    Action, AddServerOutcome, ClusterError, EventKind, KeptServer, Machine, NodeStatus, Plan, PlannedStep,
    PruneReport, Reason, RemovedServer, Step, Verdict,
};
use crate::model::{AddServerError, PruneError, RemoveServerError, RequestError};
use crate::promoter::{Promoter, StablePromoter};

impl Handler<'_> {
    /// Takes the steps that a server's departure needs, as far as the gate allows. Returns the observation after them.
    pub(super) async fn make_room(
        &mut self,
        mut observation: Observation,
        id: &ServerId,
        departure: Departure,
    ) -> Result<Observation, ClusterError> {
        for _ in 0..observation.state.servers.len() {
            let Observation { record, evidence, state } = &observation;
            let Some(PlannedStep { step, reason }) =
                make_room(&record.inputs, evidence, state, id, departure)
            else {
                break;
            };
            let precondition = observation.precondition()?;
            if let Err(refusal) = self.check_safety(state, Purpose::Step(step.clone())).await {
                self.task.cx.publisher.emit(EventKind::Refused, step.id().clone(), refusal);
                return self.observe_as_leader().await;
            }
            self.submit(Change::Step(step), reason, precondition).await?;
            observation = self.observe_as_leader().await?;
        }
        Ok(observation)
    }

    pub(super) async fn add_server(&mut self, join: Join) -> Result<AddServerOutcome, AddServerError> {
        let Join { id, address, kind } = join;
        let is_automatic = kind != JoinKind::Explicit;
        if is_automatic {
            // It may have been removed under an earlier leader.
            self.ensure_ready().await?;
        }
        let view = self.task.cx.leader_view().await?;
        let tombstone = self.task.cx.run.history().tombstones.get(&id);
        if let (JoinKind::Automatic { incarnation }, Some(tombstone)) = (kind, tombstone)
            && view.configuration.server(&id).is_none()
            && tombstone.refuses(incarnation, view.configuration.server_at(&address).is_some())
        {
            return Err(AddServerError::Removed { tombstone: Box::new(tombstone.clone()) });
        }
        let plan = plan_add(&view.configuration, view.leader.as_ref(), &id, &address);
        if plan == Ok(AddPlan::Unchanged) {
            return Ok(AddServerOutcome::Unchanged);
        }
        let mut observation = self.observe_as_leader().await?;
        let holder = observation.state.servers.values().find(|it| it.address == address && it.id != id);
        if let Some(dead) = holder.filter(|it| it.is_down()).map(|it| it.id.clone()) {
            observation = self.make_room(observation, &dead, Departure::Removal).await?;
        }
        let (removals, as_voter, member) = match plan_addition(&observation, &id, &address)? {
            AddPlan::Unchanged => return Ok(AddServerOutcome::Unchanged),
            AddPlan::Change { removals, as_voter, member } => (removals, as_voter, member),
        };
        let mut precondition = observation.precondition()?;
        self.check_add_safety(&observation, &id, &removals, is_automatic).await?;
        let mut removed = Vec::new();
        for other in removals {
            let change = Change::Remove { id: other.clone(), was_voter: view.configuration.is_voter(&other) };
            // An automatic join evicts only a silent member, which may return at another address.
            let reason = if is_automatic {
                Reason::Failed { status: NodeStatus::Failed }
            } else {
                self.request_reason()
            };
            match self.submit(change, reason, precondition).await {
                Ok(index) => precondition.index = index.unwrap_or(precondition.index),
                Err(error) => return Err(self.failed_add_error(removed, error).await),
            }
            removed.push(other);
        }
        let readmitted = self.task.cx.run.history().tombstones.contains_key(&id);
        let change = Change::Add { id, address, as_voter };
        let index = match self.request_change(change, precondition).await {
            Ok(index) => index,
            Err(error) => return Err(self.failed_add_error(removed, error).await),
        };
        self.task.cx.reconcile_soon();
        self.refresh_state().await;
        if readmitted || !removed.is_empty() {
            self.store_tombstones().await;
        }
        Ok(match member {
            true => AddServerOutcome::AddressChanged { index, removed },
            false => AddServerOutcome::Added { index, removed },
        })
    }

    /// Adds a server that was removed for silence, and has responded to a call.
    pub(crate) async fn readmit(&mut self, server: Machine) -> Result<(), ClusterError> {
        let observation = self.observe_as_leader().await?;
        let configuration = &observation.record.inputs.view.configuration;
        let cx = &self.task.cx;
        // An operator may have removed it during the call.
        if cx.run.readmittable(configuration, &cx.overrides.active, cx.now()).all(|it| *it != server) {
            return Ok(());
        }
        let change = Change::Add { id: server.id, address: server.address, as_voter: false };
        self.submit(change, Reason::RespondsAgain, observation.precondition()?).await?;
        self.task.cx.reconcile_soon();
        self.refresh_state().await;
        Ok(())
    }

    /// Checks the removals that an addition needs, and the change of a member's address.
    async fn check_add_safety(
        &mut self,
        observation: &Observation,
        id: &ServerId,
        removals: &[ServerId],
        is_automatic: bool,
    ) -> Result<(), AddServerError> {
        let address_taken =
            |(server, reason)| AddServerError::AddressTaken { id: id.clone(), server, reason };
        if !self.caller.skip_safety_check {
            check_evictions(
                &observation.record.inputs,
                &observation.evidence,
                &observation.state,
                removals,
                is_automatic,
            )
            .map_err(address_taken)?;
        }
        for other in removals {
            let confirmed = self.check_safety(&observation.state, Purpose::Removal(other.clone())).await;
            confirmed.map_err(|reason| address_taken((other.clone(), reason)))?;
        }
        let Some(member) = observation.state.server(id) else { return Ok(()) };
        self.check_safety(&observation.state, Purpose::Move(id.clone())).await.map_err(
            |reason| match reason {
                Reason::NotLeader => ClusterError::NotLeader { leader: None }.into(),
                reason => {
                    AddServerError::StillAtAddress { id: id.clone(), address: member.address.clone(), reason }
                }
            },
        )
    }

    /// Builds the error for a failed add. Stores the tombstones of any servers already removed for it, so that
    /// they do not rejoin after a failover.
    async fn failed_add_error(&mut self, removed: Vec<ServerId>, source: ClusterError) -> AddServerError {
        if removed.is_empty() {
            return source.into();
        }
        self.store_tombstones().await;
        AddServerError::PartlyDone { removed, source }
    }

    const fn request_reason(&self) -> Reason {
        if self.caller.skip_safety_check { Reason::Forced } else { Reason::Requested }
    }

    async fn request_change(
        &mut self,
        change: Change,
        precondition: Precondition,
    ) -> Result<LogIndex, ClusterError> {
        let index = self.submit(change, self.request_reason(), precondition).await?;
        Ok(index.unwrap_or(precondition.index))
    }

    pub(super) async fn remove_server(&mut self, id: ServerId) -> Result<LogIndex, RemoveServerError> {
        let observation = self.observe_as_leader().await?;
        let configuration = &observation.record.inputs.view.configuration;
        if configuration.server(&id).is_none() {
            return self.make_removal_permanent(id, &observation).await;
        }
        observation.precondition()?;
        self.check_removal_safety(&observation, &id).await?;
        Ok(self.remove_member(id, &observation).await?)
    }

    pub(super) async fn check_removal(&mut self, id: &ServerId) -> Result<(), RemoveServerError> {
        let observation = self.observe_as_leader().await?;
        observation.state.server(id).ok_or_else(|| RemoveServerError::NotMember { id: id.clone() })?;
        self.check_removal_safety(&observation, id).await
    }

    async fn check_removal_safety(
        &mut self,
        observation: &Observation,
        id: &ServerId,
    ) -> Result<(), RemoveServerError> {
        match self.check_safety(&observation.state, Purpose::Removal(id.clone())).await {
            Ok(()) => Ok(()),
            Err(Reason::NotLeader) => Err(ClusterError::NotLeader { leader: None }.into()),
            Err(reason) => {
                self.task.cx.publisher.emit(EventKind::Refused, id.clone(), reason.clone());
                Err(RemoveServerError::Refused { id: id.clone(), reason })
            }
        }
    }

    /// Records an explicit removal of a server that autopilot had already removed as dead.
    pub(super) async fn make_removal_permanent(
        &mut self,
        id: ServerId,
        observation: &Observation,
    ) -> Result<LogIndex, RemoveServerError> {
        if !self.task.cx.run.dismiss(&id, &self.caller.by) {
            return Err(RemoveServerError::NotMember { id });
        }
        self.task.cx.publisher.emit_as(&self.caller.by, EventKind::Removed, id, Reason::Requested);
        self.refresh_state().await;
        self.store_tombstones().await;
        Ok(observation.record.inputs.view.configuration_index)
    }

    pub(super) async fn remove_member(
        &mut self,
        id: ServerId,
        observation: &Observation,
    ) -> Result<LogIndex, ClusterError> {
        let was_voter = observation.record.inputs.view.configuration.is_voter(&id);
        let index =
            self.request_change(Change::Remove { id, was_voter }, observation.precondition()?).await?;
        // A non-voter may have to fill the vacancy.
        self.task.cx.reconcile_soon();
        self.refresh_state().await;
        self.store_tombstones().await;
        Ok(index)
    }

    pub(super) async fn transfer_leadership(
        &mut self,
        to: Option<ServerId>,
        reply: Reply<ServerId, RequestError>,
    ) {
        match self.choose_transfer_target(to).await {
            Ok((to, precondition)) => {
                let reason = self.request_reason();
                self.task.cx.publisher.audit_transfer(&to, &reason, &self.caller.by);
                if self.task.cx.overrides.is_dirty || self.task.cx.shared.is_reconciliation_enabled() {
                    self.task.ledger.try_store(&mut self.task.cx).await;
                }
                let request = ChangeRequest {
                    change: Change::Transfer(to),
                    reason,
                    by: self.caller.by.clone(),
                    precondition,
                };
                self.task.submitter.submit_transfer(&mut self.task.cx, request, reply).await;
            }
            Err(error) => {
                let _ = reply.send(Err(error.into()));
            }
        }
    }

    async fn choose_transfer_target(
        &mut self,
        to: Option<ServerId>,
    ) -> Result<(ServerId, Precondition), ClusterError> {
        let observation = self.observe_as_leader().await?;
        let refused = |reason: Reason| ClusterError::Refused { reason: reason.to_string() };
        if !observation.record.inputs.capabilities.transfer {
            return Err(ClusterError::Unsupported { what: "transfer leadership" });
        }
        let is_named = to.is_some();
        let targets = match to {
            Some(to) => vec![to],
            None => self.successors(&observation).await?,
        };
        let mut result = Err(refused(Reason::NoSuccessor));
        for id in targets {
            // Leave it to Raft to reject a target that is not a voter.
            let verdict = match observation.state.voters.contains(&id) {
                true => {
                    self.check_safety(&observation.state, Purpose::Step(Step::Transfer { id: id.clone() }))
                        .await
                }
                false => Ok(()),
            };
            match verdict {
                Ok(()) => {
                    result = Ok(id);
                    break;
                }
                // The target did not persist the probe, so try the next best.
                Err(Reason::Unproven { servers }) if !is_named && servers == [id] => {
                    result = Err(refused(Reason::Unproven { servers }));
                }
                Err(Reason::NotLeader) => return Err(ClusterError::NotLeader { leader: None }),
                Err(reason) => return Err(refused(reason)),
            }
        }
        let to = result?;
        // A transfer is allowed during a membership change, so `Observation::precondition` does not apply.
        let index = observation.record.inputs.view.configuration_index;
        Ok((to, Precondition { index, inputs: observation.hash() }))
    }

    /// Returns the voters that may take over, best first. A promoter that fails is not asked.
    async fn successors(&self, observation: &Observation) -> Result<Vec<ServerId>, ClusterError> {
        let Observation { record, evidence, state } = observation.clone();
        let choose = move |promoter: &dyn Promoter| successors(&record.inputs, &evidence, &state, promoter);
        let result = self.task.promoter.call(&self.task.cx.external, choose.clone()).await;
        result.unwrap_or_else(|_| choose(&StablePromoter)).map_err(|obstacles| {
            let name = |id| observation.state.server(id).map_or("", |server| server.label());
            let obstacles = obstacles.iter().map(|(id, reason)| format!("{}: {reason}", name(id)));
            let parts: Vec<_> = [Reason::NoSuccessor.to_string()].into_iter().chain(obstacles).collect();
            ClusterError::Refused { reason: parts.join("; ") }
        })
    }

    /// Removes one dead server at a time, each on a fresh observation, until none is eligible.
    pub(super) async fn remove_dead(&mut self) -> Result<PruneReport, PruneError> {
        self.task.cx.leader_view().await?;
        let report = self.remove_each_dead().await;
        self.task.cx.notify_application().await;
        self.store_tombstones().await;
        report
    }

    async fn remove_each_dead(&mut self) -> Result<PruneReport, PruneError> {
        let mut report = PruneReport::default();
        let mut alive = BTreeSet::new();
        self.task.cx.run.recheck_dead_servers();
        loop {
            let plan = self.task.run_round(Mode::Prune).await?;
            let Some(planned) = plan.step.clone() else {
                report.kept = kept_servers(&plan);
                return Ok(report);
            };
            let (id, class) = match planned.step.clone() {
                // A Raft implementation that reports success without removing the server would cause an endless loop.
                Step::Remove { id, class } if report.removed.iter().all(|removed| removed.id != id) => {
                    (id, class)
                }
                _ => {
                    report.kept = kept_servers(&plan);
                    return Ok(report);
                }
            };
            match self.task.execute_step(planned, Mode::Prune, &self.caller).await {
                Ok(index) => {
                    let index = index.unwrap_or(plan.configuration_index);
                    report.removed.push(RemovedServer { id, class, index });
                }
                // It still responds. The next iteration reports it as kept, and considers the others.
                Err(Reason::StillAnswers { .. }) if alive.insert(id.clone()) => {}
                Err(reason) => {
                    // Stop here: after a failure, no change is made without a new observation.
                    report.kept = kept_servers(&plan);
                    report.kept.retain(|kept| kept.id != id);
                    report.kept.push(KeptServer { id, reason });
                    return Ok(report);
                }
            }
        }
    }
}

fn plan_addition(
    observation: &Observation,
    id: &ServerId,
    address: &ServerAddress,
) -> Result<AddPlan, AddServerError> {
    let view = &observation.record.inputs.view;
    plan_add(&view.configuration, view.leader.as_ref(), id, address).map_err(|refusal| match refusal {
        AddRefusal::TooManyRemovals { would_remove, allowed } => {
            AddServerError::TooManyRemovals { id: id.clone(), would_remove, allowed }
        }
        AddRefusal::AddressOfLeader { leader } => AddServerError::AddressOfLeader { id: id.clone(), leader },
    })
}

fn kept_servers(plan: &Plan) -> Vec<KeptServer> {
    let not_removed =
        plan.decisions.iter().filter(|d| d.action == Action::Remove && d.verdict != Verdict::Chosen);
    not_removed.map(|d| KeptServer { id: d.server.clone(), reason: d.reason.clone() }).collect()
}
