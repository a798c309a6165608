//! Runs a request's handler between its operations, and completes the response.

use raft_types::{LogIndex, ServerId};

use super::handler::{Flow, Handler, Interrupt, Leader, Progress};
use super::operation::{Operation, Outcome};
use super::request::{Caller, Request, Response};
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::input::settings::Settings;
use crate::core::safety::checklist::{Check, Origin};
use crate::core::safety::gate::Purpose;
use crate::core::safety::probe::Probe;
use crate::model::{
    AddServerError, AddServerOutcome, Change, ClusterError, ClusterView, EventKind, LeaveResponse, Overrides,
    Reason, RemoveServerError, RequestError, Step,
};

/// One request. Call [`RequestSequence::next`] until it returns `None`, and then [`RequestSequence::response`].
#[derive(Clone, Debug)]
pub struct RequestSequence {
    request: Request,
    caller: Caller,
    view: ClusterView,
    progress: Progress,
    /// The operation that the driver is carrying out.
    current: Option<Operation>,
    /// Once it is known. Operations may still follow.
    response: Option<Result<Response, RequestError>>,
}

impl RequestSequence {
    /// Begins a request, with a fresh view from the engine.
    #[must_use]
    pub fn new(request: Request, caller: Caller, view: ClusterView) -> Self {
        Self { request, caller, view, progress: Progress::default(), current: None, response: None }
    }

    #[must_use]
    pub const fn request(&self) -> &Request {
        &self.request
    }

    #[must_use]
    pub const fn caller(&self) -> &Caller {
        &self.caller
    }

    /// Adjusts the inputs of a round that runs for a request. Only an approved plan reconciles.
    pub fn prepare(inputs: &mut Inputs) {
        if inputs.mode == Mode::Reconcile && !Origin::Apply.requires(Check::Pause) {
            inputs.reconciliation_enabled = true;
            inputs.overrides.paused = None;
        }
    }

    /// Returns the next operation, given the outcome of the previous one.
    pub fn next(&mut self, leader: &mut Leader<'_>, outcome: Outcome) -> Option<Operation> {
        if let Some(operation) = self.current.take() {
            self.record(leader, operation, outcome);
        }
        while self.response.is_none() && self.progress.queue.is_empty() {
            match self.decide(leader) {
                Ok(response) => self.respond(leader, Ok(response)),
                Err(Interrupt::Respond(response)) => self.respond(leader, *response),
                Err(Interrupt::Wait) => {}
            }
        }
        self.current = self.progress.queue.pop_front();
        self.current.clone()
    }

    /// Returns what to tell the caller. If autopilot stops, call it at once: a transfer or the leader's removal does that.
    pub fn response(self) -> Result<Response, RequestError> {
        match self.response.unwrap_or(Err(RequestError::Stopped)) {
            Ok(_) if self.progress.must_store => Err(RequestError::Stopped),
            response => response,
        }
    }

    fn decide(&mut self, leader: &mut Leader<'_>) -> Flow<Response> {
        let (config, index) = (&Settings::of(leader.inputs), leader.state.configuration_index);
        let mut it =
            Handler { caller: &self.caller, view: &self.view, config, leader, progress: &mut self.progress };
        Ok(match &self.request {
            Request::AddServer { id, address } => {
                Response::Addition(Ok(it.add(Origin::AddServer, id, address)?))
            }
            Request::Admit { id, address, incarnation } => {
                Response::Addition(Ok(it.admit(id, address, *incarnation)?))
            }
            Request::Readmit(server) => Response::Addition(Ok(it.readmit(server)?)),
            Request::RemoveServer(id) => Response::Removal(it.remove_server(id)?.map(|()| index)),
            Request::CheckRemoval(id) => Response::Removal(it.check_removal(id)?.map(|()| index)),
            Request::RemoveDeadServers => Response::Cleanup(it.remove_dead_servers()?),
            Request::Leave(id) => Response::Leave(it.leave(id)?),
            Request::CancelLeave(id) => Response::Overrides(Ok(it.cancel_leave(id)?)),
            Request::SafeToStop(id) => Response::Stop(it.safe_to_stop(id)?),
            Request::PrepareStop(id) => Response::Stop(it.prepare_stop(id)?),
            Request::TransferLeadership(to) => it.transfer(to.as_ref())?,
            Request::ApplyOverride(request) => Response::Overrides(it.apply_override(request)?),
            Request::Apply(plan) => Response::Plan(it.apply(plan)?),
        })
    }

    fn record(&mut self, leader: &mut Leader<'_>, operation: Operation, outcome: Outcome) {
        let Leader { now, inputs, plan, .. } = *leader;
        let index = inputs.view.configuration_index;
        match (operation, outcome) {
            (Operation::StoreLedger { is_required }, outcome) => {
                let failure = if let Outcome::NotStored(why) = outcome { Some(why) } else { None };
                self.on_stored(leader, is_required, failure);
            }
            _ if self.response.is_some() => {}
            (operation, Outcome::Failed(error)) => self.on_failed(leader, operation, error),
            (Operation::Round(_), _) => (self.progress.is_observed, self.progress.is_refuted) = (true, false),
            (_, Outcome::Advised(advice)) => self.progress.advice = Some(advice),
            (Operation::Probe(purpose), outcome) => {
                let probe = if let Outcome::Probed(probe) = outcome { Some(probe) } else { None };
                let result = probe.as_ref().filter(|it| !it.is_impossible);
                self.progress.is_refuted =
                    purpose.check(leader.state, leader.overrides, result, now).is_err();
                // If a slow disk has held a confirmation up, a new round must lead to the same decision.
                self.progress.is_observed = match &purpose {
                    // The hold needs the generation that has responded, and the last round may have an earlier one.
                    Purpose::Stop(id) if inputs.known.has_incarnation(id) => false,
                    Purpose::Stop(_) => now.since(plan.at) <= Probe::SLOW,
                    _ => self.progress.is_refuted || !leader.run.is_outdated(plan, now),
                };
                self.progress.probes.push((purpose, index, probe));
            }
            (Operation::Perform(permit), Outcome::Performed(new)) => {
                let is_stored = self.progress.is_tombstone_stored.take() == Some(true);
                // A forced removal must succeed even if the ledger is broken.
                if matches!((permit.change(), permit.reason()), (Change::Remove { .. }, Reason::Requested))
                    && !is_stored
                {
                    leader.run.note_promise(true);
                    self.progress.must_store = true;
                }
                self.on_performed(leader, permit.change().clone(), new.unwrap_or(index));
            }
            _ => {}
        }
    }

    fn on_stored(&mut self, leader: &mut Leader<'_>, is_required: bool, failure: Option<String>) {
        match (leader.run.take_next_tombstone(), failure) {
            (Some(tombstone), Some(error)) if is_required => {
                let refusal =
                    RemoveServerError::Refused { id: tombstone.id, reason: Reason::NotStored { error } };
                self.respond(leader, Ok(Response::Removal(Err(refusal))));
            }
            (Some(_), failure) => {
                self.progress.is_tombstone_stored = Some(failure.is_none());
                // A server may have failed during a slow store.
                if leader.run.is_outdated(leader.plan, leader.now) {
                    self.progress.is_observed = false;
                    self.progress.probes.clear();
                }
            }
            (None, None) => self.progress.must_store = false,
            (None, Some(why)) if is_required => self.response = Some(Err(RequestError::NotStored { why })),
            (None, Some(_)) => {}
        }
    }

    fn on_failed(&mut self, leader: &mut Leader<'_>, operation: Operation, error: ClusterError) {
        let is_declined = matches!(error, ClusterError::Refused { .. } | ClusterError::Unsupported { .. });
        match (&self.request, operation) {
            // Their reports say what was done before.
            (Request::Apply(_), _) | (Request::RemoveDeadServers, Operation::Perform(..)) => {
                self.progress.stopped = Some(Reason::EngineRefused { error: error.to_string() });
            }
            (_, Operation::Perform(permit))
                if is_declined && matches!(permit.change(), Change::Step(Step::Promote { .. })) =>
            {
                self.progress.passed_over.insert(permit.change().server().clone());
                self.progress.advice = None;
                self.progress.is_observed = false;
            }
            _ => self.respond(leader, Err(error.into())),
        }
    }

    fn on_performed(&mut self, leader: &mut Leader<'_>, change: Change, index: LogIndex) {
        let removed = self.evicted();
        let response = match (&self.request, &change) {
            (Request::RemoveServer(_), Change::Remove { .. }) => Some(Response::Removal(Ok(index))),
            (Request::Leave(_), Change::Remove { .. }) => Some(Response::Leave(LeaveResponse::Left)),
            (_, Change::Add { is_member: true, .. }) => {
                Some(Response::Addition(Ok(AddServerOutcome::AddressChanged { index, removed })))
            }
            (_, Change::Add { .. }) => {
                Some(Response::Addition(Ok(AddServerOutcome::Added { index, removed })))
            }
            (_, Change::Transfer(id)) => Some(Response::Transfer(id.clone())),
            // It only prepared the request's own change, or is one of several.
            (_, Change::Remove { .. } | Change::Step(_)) => None,
        };
        if let (Request::AddServer { .. }, Change::Add { id, is_member: false, .. }) =
            (&self.request, &change)
        {
            self.lift_earlier_overrides(leader, id);
        }
        self.progress.changes.push((change, index));
        self.progress.is_observed = false;
        self.progress.advice = None;
        if let Some(response) = response {
            // A non-voter may have to be promoted.
            leader.run.reconcile_soon(leader.now);
            self.respond(leader, Ok(response));
        }
    }

    /// An operator who adds a server that was gone wants it to serve again. An override from after its removal is meant
    /// for its return, and stays.
    fn lift_earlier_overrides(&mut self, leader: &mut Leader<'_>, id: &ServerId) {
        let Some(tombstone) = leader.inputs.history.tombstones.get(id) else { return };
        if tombstone.is_reversible() {
            return;
        }
        let Overrides { cordoned, drained, .. } = &mut *leader.overrides;
        for (overrides, kind) in [(cordoned, EventKind::Uncordoned), (drained, EventKind::Undrained)] {
            if overrides.get(id).is_some_and(|it| it.at <= tombstone.at) {
                overrides.remove(id);
                leader.run.note_promise(true);
                let (by, server) = (self.caller.by.clone(), id.clone());
                self.progress.queue.push_back(Operation::Report {
                    kind,
                    by,
                    server,
                    reason: Reason::Requested,
                });
            }
        }
    }

    /// Settles the response, and queues what must precede it.
    fn respond(&mut self, leader: &Leader<'_>, response: Result<Response, RequestError>) {
        self.response = Some(self.with_changes(response));
        let Progress { queue, changes, must_store, is_observed, .. } = &mut self.progress;
        let last = changes.last().map(|(change, _)| change).filter(|change| !change.is_transfer());
        if last.is_some() && !*is_observed {
            queue.push_back(Operation::Round(Mode::Watch));
        }
        let is_plain_join = matches!(&changes[..], [(Change::Add { id, .. }, _)] if !leader.inputs.history.tombstones.contains_key(id));
        if *must_store || (last.is_some() && !is_plain_join) {
            queue.push_back(Operation::StoreLedger { is_required: *must_store });
        }
    }

    fn evicted(&self) -> Vec<ServerId> {
        let removals =
            self.progress.changes.iter().filter(|(change, _)| matches!(change, Change::Remove { .. }));
        removals.map(|(change, _)| change.server().clone()).collect()
    }

    /// Makes a refusal or a failure say what the request had changed before.
    fn with_changes(&self, mut response: Result<Response, RequestError>) -> Result<Response, RequestError> {
        if self.progress.changes.is_empty() {
            return response;
        }
        let changes: Vec<_> = self.progress.changes.iter().map(|(change, _)| change.to_string()).collect();
        let partly_done = |why: String| Reason::PartlyDone { changes: changes.join(", "), why };
        let unknown = |why| Err(ClusterError::OutcomeUnknown { reason: partly_done(why).to_string() }.into());
        let removed = self.evicted();
        match &mut response {
            Ok(
                Response::Addition(Err(
                    AddServerError::AddressTaken { reason, .. }
                    | AddServerError::StillAtAddress { reason, .. },
                ))
                | Response::Removal(Err(RemoveServerError::Refused { reason, .. }))
                | Response::Leave(LeaveResponse::Needed { reason, .. }),
            ) => *reason = partly_done(format!("{reason} [{}]", reason.code())),
            Ok(Response::Stop(stop)) if !stop.safe => {
                stop.reasons.insert(0, partly_done("the stop is not safe yet".to_owned()));
            }
            Err(RequestError::Cluster(source)) if !removed.is_empty() => {
                return Ok(Response::Addition(Err(AddServerError::PartlyDone {
                    removed,
                    source: source.clone(),
                })));
            }
            // Each of these would claim that nothing was changed.
            Ok(Response::Addition(Err(error))) => return unknown(error.to_string()),
            Err(error) => return unknown(error.to_string()),
            Ok(_) => {}
        }
        response
    }
}
