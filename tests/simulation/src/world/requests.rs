//! Sends requests to the leader's autopilot. The library decides each, and this module carries its operations out.

use std::time::Duration;

use autopilot::error::AddServerError;
use autopilot::internals::expected;
use autopilot::internals::requests::{
    Caller, Change, Leader, Operation, Outcome, Permit, Request, RequestSequence, Response,
};
use autopilot::overrides::{Actor, LeaveResponse};
use autopilot::{ClusterError, EventKind, ServerId};

use super::World;
use super::autopilot_driver::CAPABILITIES;
use crate::control_plane::{ControlEvent, Stage};
use crate::mutant::Mutant;

/// How long to wait for a safe-to-stop response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Asks for a server to leave. Returns true once it is no longer a member.
    pub fn request_leave(&mut self, node: usize) -> bool {
        self.request(Request::Leave, node).is_some()
            && matches!(self.fleet.operators.response, Some(Response::Leave(LeaveResponse::Left)))
    }

    /// Asks the leader to remove a member, whether or not that is safe. Returns false if no leader accepts the request.
    pub fn request_removal(&mut self, node: usize) -> bool {
        self.request(Request::RemoveServer, node).is_some()
    }

    /// Asks whether this server is safe to stop, and waits for the response; `None` if no leader responds.
    pub fn query_safe_to_stop(&mut self, node: usize) -> Option<bool> {
        let leader = self.request(Request::SafeToStop, node)?;
        self.run_until(RESPONSE_TIMEOUT, |world| {
            world.autopilot_task(leader).is_none_or(|task| task.request.is_none())
        });
        let Some(Response::Stop(response)) = &self.fleet.operators.response else { return None };
        Some(response.safe)
    }

    /// Sends a request about a server without waiting. Returns the leader that accepted it.
    pub(super) fn request(&mut self, request: fn(ServerId) -> Request, node: usize) -> Option<usize> {
        let leader = self.idle_leader()?;
        self.fleet.operators.response = None;
        self.begin_request(leader, request(self.servers[node].id().clone()));
        Some(leader)
    }

    pub(super) fn begin_request(&mut self, node: usize, request: Request) {
        let local = self.servers[node].clock.local(self.now);
        let (Some(view), Some(task)) = (self.view(node), self.fleet.tasks.get_mut(&node)) else { return };
        task.overrides.expire(local);
        task.request = Some(RequestSequence::new(request, Caller::new(Actor::named("operator")), view));
        let task_id = task.id;
        self.continue_request(node, task_id, Outcome::Done);
    }

    /// Carries out operations until one takes time, or the request has its response.
    pub(super) fn continue_request(&mut self, node: usize, task_id: u64, mut outcome: Outcome) {
        while self.has_task(node, task_id) {
            let Some(operation) = self.next_operation(node, outcome) else {
                return self.end_request(node, task_id);
            };
            let Some(next) = self.carry_out(node, operation) else { return };
            outcome = next;
        }
    }

    fn next_operation(&mut self, node: usize, outcome: Outcome) -> Option<Operation> {
        let task = self.fleet.tasks.get_mut(&node)?;
        task.stage = Stage::Updating;
        let mut leader = Leader {
            now: self.servers[node].clock.local(self.now),
            run: &mut task.loop_state,
            overrides: &mut task.overrides,
            conditions: &task.storage_alarms,
            inputs: task.inputs.as_ref()?,
            state: &task.state,
            plan: &task.plan,
        };
        Mutant::with_enabled(self.options.mutant, || task.request.as_mut()?.next(&mut leader, outcome))
    }

    /// Returns `None` if a later event continues the request.
    fn carry_out(&mut self, node: usize, operation: Operation) -> Option<Outcome> {
        let task = self.fleet.tasks.get_mut(&node)?;
        match operation {
            Operation::Round(mode) => self.on_demand_round(node, mode)?,
            Operation::Ask(question) => {
                let (inputs, promoter) =
                    (task.inputs.as_ref()?, self.options.autopilot.as_ref()?.policy.promoter());
                let ask = || question.ask(inputs, &task.state, Some(&*promoter));
                return Some(Outcome::Advised(Mutant::with_enabled(self.options.mutant, ask)));
            }
            Operation::Probe(purpose) => return (!self.begin_probe(node, purpose)).then_some(Outcome::Done),
            Operation::Perform(permit) => {
                self.perform_requested(node, &permit);
                return None;
            }
            Operation::StoreLedger { .. } => {
                task.loop_state.stored(self.servers[node].clock.local(self.now));
                self.store_ledger(node);
            }
            Operation::Report { kind, server, .. } => {
                match (task.request.as_ref()?.request().clone(), kind) {
                    (Request::ApplyOverride(request), _) => self.record_override(node, request),
                    (Request::SafeToStop(_) | Request::PrepareStop(_), EventKind::Released) => {
                        self.record_stop_approval(node, &server);
                    }
                    (_, EventKind::Removed) => drop(self.fleet.operators.removed_for_silence.remove(&server)),
                    _ => {}
                }
            }
            Operation::AuditTransfer(..) | Operation::Defer(_) => {}
        }
        Some(Outcome::Done)
    }

    fn perform_requested(&mut self, node: usize, permit: &Permit) {
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        let (task_id, change, expected) = (task.id, permit.change(), expected(permit.index(), CAPABILITIES));
        task.permit = Some(permit.clone());
        if let Change::Add { id, .. } = change {
            task.joins.clear();
            self.check_admission(node, id);
        }
        self.trace(|| format!("{} on request: {change}", self.servers[node].id()));
        let request = self.submit_change(node, change, expected);
        self.await_change(node, task_id, request, None);
    }

    /// Records the outcome, and continues in a later event, because the Raft core may be handling an input right now.
    pub(super) fn finish_requested_change(&mut self, node: usize, failure: Option<ClusterError>) {
        let local = self.servers[node].clock.local(self.now);
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        let (Some(permit), Some(request)) = (task.permit.take(), &task.request) else {
            return;
        };
        let (task_id, change) = (task.id, permit.change());
        let generation = task.loop_state.known().servers.get(change.server()).and_then(|it| it.incarnation);
        let result = failure.clone().map_or(Ok(None), Err);
        task.loop_state.record_outcome(&permit, &request.caller().by, &result, &mut task.overrides, local);
        match (change, &failure) {
            (Change::Add { id, .. }, None) => self.record_admission(id),
            (Change::Add { .. }, Some(_)) => self.record_coverage("autopilot: additions that failed"),
            (Change::Remove { id, .. }, None) => self.record_final_removal(node, id, generation),
            (Change::Step(_), None) => self.record_coverage("autopilot: steps that made room"),
            _ => {}
        }
        let outcome = Box::new(failure.map_or(Outcome::Performed(None), Outcome::Failed));
        self.schedule_control(Duration::ZERO, ControlEvent::ContinueRequest { node, task_id, outcome });
    }

    fn end_request(&mut self, node: usize, task_id: u64) {
        let Some(task) = self.fleet.tasks.get_mut(&node) else { return };
        let Some(request) = task.request.take() else { return };
        task.stage = Stage::Idle;
        let response = request.response();
        self.trace(|| format!("{} responds: {response:?}", self.servers[node].id()));
        match &response {
            Ok(Response::Leave(LeaveResponse::Leads)) => {
                return self.begin_request(node, Request::TransferLeadership(None));
            }
            Ok(Response::Stop(stop)) if stop.safe => self.stop_and_check_quorum(node, &stop.server),
            Ok(Response::Stop(_)) => self.record_coverage("operators: stops denied"),
            Ok(Response::Removal(Err(_))) => {
                self.record_coverage("autopilot: requested removals that were refused");
            }
            Ok(Response::Addition(Err(AddServerError::Removed { .. }))) => {
                self.record_coverage("autopilot: admissions blocked by a tombstone");
            }
            _ => {}
        }
        self.fleet.operators.response = response.ok();
        self.try_next_join(node, task_id);
    }
}
