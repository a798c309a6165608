//! The one path of every request: a fresh round, the checklist, the gate, and the change.

use std::collections::{BTreeSet, VecDeque};

use raft_types::{LogIndex, ServerId, Time};

use super::operation::{Advice, Operation, Question};
use super::request::{Caller, Response};
use crate::core::control::run::Run;
use crate::core::explain::conditions::Conditions;
use crate::core::input::inputs::{Inputs, Mode};
use crate::core::input::settings::Settings;
use crate::core::safety::checklist::{Check, Origin};
use crate::core::safety::checks::Safety;
use crate::core::safety::gate::{Gate, Permit, Purpose};
use crate::core::safety::probe::Probe;
use crate::model::{
    Actor, Change, ClusterError, ClusterView, EventKind, Overrides, Plan, PlannedStep, Reason, RequestError,
    State,
};

/// What the leader keeps between rounds, and its latest round.
#[derive(Debug)]
pub struct Leader<'a> {
    pub now: Time,
    pub run: &'a mut Run,
    pub overrides: &'a mut Overrides,
    pub conditions: &'a Conditions,
    pub inputs: &'a Inputs,
    pub state: &'a State,
    pub plan: &'a Plan,
}

/// What has been done for a request.
#[derive(Clone, Debug, Default)]
pub(super) struct Progress {
    /// The operations to carry out before the handler runs again.
    pub(super) queue: VecDeque<Operation>,
    /// Whether the latest round ran for this request, and is recent enough to decide on.
    pub(super) is_observed: bool,
    /// Whether the last probe since then has refused its change.
    pub(super) is_refuted: bool,
    /// The promoter's answer since the last change.
    pub(super) advice: Option<Advice>,
    /// The finished probes, each with the index of the configuration for which it holds.
    pub(super) probes: Vec<(Purpose, LogIndex, Option<Probe>)>,
    /// The completed changes, each with the index of its configuration.
    pub(super) changes: Vec<(Change, LogIndex)>,
    /// The servers for which a step was refused, so that others get a turn.
    pub(super) passed_over: BTreeSet<ServerId>,
    /// Why no further step is taken.
    pub(super) stopped: Option<Reason>,
    /// Whether the tombstone of the next removal is stored, once that has been tried.
    pub(super) is_tombstone_stored: Option<bool>,
    /// Whether the response promises something that the next leader must know.
    pub(super) must_store: bool,
}

/// Why a handler returns early.
#[derive(Debug)]
pub(super) enum Interrupt {
    /// It has queued operations, and runs again after them.
    Wait,
    Respond(Box<Result<Response, RequestError>>),
}

pub(super) type Flow<T> = Result<T, Interrupt>;

impl<E: Into<RequestError>> From<E> for Interrupt {
    fn from(error: E) -> Self {
        Self::Respond(Box::new(Err(error.into())))
    }
}

pub(super) struct Handler<'a, 'b> {
    pub(super) caller: &'a Caller,
    /// The engine's view when the request arrived.
    pub(super) view: &'a ClusterView,
    pub(super) config: &'a Settings,
    pub(super) leader: &'a mut Leader<'b>,
    pub(super) progress: &'a mut Progress,
}

impl<'a> Handler<'a, '_> {
    pub(super) fn wait<T>(&mut self, operation: Operation) -> Flow<T> {
        self.progress.queue.push_back(operation);
        Err(Interrupt::Wait)
    }

    pub(super) fn check_leads(&self, view: &ClusterView) -> Flow<()> {
        if view.leads_in(self.leader.run.term()) {
            Ok(())
        } else {
            Err(ClusterError::NotLeader { leader: view.leader.clone() }.into())
        }
    }

    pub(super) fn round(&mut self, mode: Mode) -> Flow<()> {
        self.check_leads(self.view)?;
        if self.progress.is_observed { Ok(()) } else { self.wait(Operation::Round(mode)) }
    }

    /// Requires a fresh round in which this server leads.
    pub(super) fn observe(&mut self) -> Flow<()> {
        self.round(Mode::Watch)?;
        self.check_leads(&self.leader.inputs.view)
    }

    /// Like [`Handler::observe`], for a decision that needs the members and the ledger, but not the servers' health.
    pub(super) fn observe_members(&mut self) -> Flow<()> {
        let Leader { inputs, state, .. } = *self.leader;
        let is_current = self.check_leads(&inputs.view).is_ok()
            && inputs.view.configuration == self.view.configuration
            && inputs.view.configuration_index == self.view.configuration_index
            && inputs.view.configuration_committed == self.view.configuration_committed
            && inputs.overrides_load_error.is_none()
            && !state.is_empty();
        if is_current { self.check_leads(self.view) } else { self.observe() }
    }

    /// Runs the checks of the checklist that concern the whole cluster. The rules that choose a server run the others.
    pub(super) fn check(&self, origin: Origin) -> Flow<()> {
        self.check_ledger(origin)?;
        Ok(self.check_pause_and_alarm(origin).map_err(|reason| RequestError::refused(&reason, &reason))?)
    }

    /// The caller waits for the ledger by repeating the request, so this must precede every change.
    pub(super) fn check_ledger(&self, origin: Origin) -> Flow<()> {
        let origin = if self.caller.is_forced { origin.forced() } else { origin };
        if !origin.requires(Check::Ledger) {
            return Ok(());
        }
        Ok(check_ledger(self.leader.inputs.overrides_load_error.as_ref(), self.leader.state)?)
    }

    pub(super) fn check_pause_and_alarm(&self, origin: Origin) -> Result<(), Reason> {
        match (self.leader.overrides.pause_reason(self.leader.now), self.leader.conditions.alarm()) {
            (Some(pause), _) if origin.requires(Check::Pause) => Err(pause),
            (_, Some(alarm)) if origin.requires(Check::Alarm) => Err(alarm),
            _ => Ok(()),
        }
    }

    /// Must precede every change, and every response that says who is a member. An uncommitted configuration may be lost,
    /// and another leader could replace it at the same index, which would then not identify it.
    pub(super) fn check_committed(&self) -> Flow<()> {
        let view = &self.leader.inputs.view;
        if view.is_settled() {
            Ok(())
        } else {
            Err(ClusterError::ChangeInProgress { index: view.configuration_index }.into())
        }
    }

    pub(super) fn safety(&self) -> Safety<'a> {
        Safety::new(self.leader.inputs, self.config, self.leader.state)
    }

    pub(super) fn ask(&mut self, question: Question) -> Flow<Advice> {
        self.progress.advice.clone().map_or_else(|| self.wait(Operation::Ask(question)), Ok)
    }

    /// Returns `None` if the driver has skipped the probe.
    pub(super) fn probe(&mut self, purpose: &Purpose) -> Flow<Option<Probe>> {
        let index = self.leader.state.configuration_index;
        match self.progress.probes.iter().find(|(asked, on, _)| asked == purpose && *on == index) {
            Some((_, _, probe)) => Ok(probe.clone()),
            None => self.wait(Operation::Probe(purpose.clone())),
        }
    }

    /// Asks the gate for a permit, after the probe that it needs.
    pub(super) fn permit(
        &mut self,
        origin: Origin,
        change: Change,
        reason: Reason,
    ) -> Flow<Result<Permit, Reason>> {
        if !change.is_transfer() {
            self.check_committed()?;
        }
        // The caller has forced its own change, and not a vote for a standby that it has never named.
        if self.caller.is_forced && origin != Origin::MakesRoom {
            return Ok(Ok(self.gate().forced_permit(change, reason)));
        }
        let purpose = Purpose::of(origin, &change);
        let was_probed = self.progress.probes.iter().any(|(asked, ..)| *asked == purpose);
        let probe =
            if was_probed || purpose.needs_probe(self.leader.state) { self.probe(&purpose)? } else { None };
        match self.gate().permit(origin, change, reason, probe.as_ref()) {
            Err(Reason::NotLeader) => Err(ClusterError::NotLeader { leader: None }.into()),
            verdict => Ok(verdict),
        }
    }

    const fn gate(&self) -> Gate<'_> {
        let Leader { now, inputs, state, .. } = *self.leader;
        Gate { now, state, overrides: self.leader.overrides, round: Some(inputs) }
    }

    pub(super) fn perform<T>(&mut self, permit: Permit) -> Flow<T> {
        let (change, reason) = (permit.change(), permit.reason());
        // An engine that reports success without showing the change would cause an endless loop.
        if let Some((_, index)) = self.progress.changes.last().filter(|(done, _)| done == change) {
            return Err(ClusterError::ChangeInProgress { index: *index }.into());
        }
        if change.is_transfer() {
            // This server cannot write afterwards.
            self.progress.queue.push_back(Operation::AuditTransfer(change.server().clone(), reason.clone()));
            if self.leader.inputs.reconciliation_enabled || self.leader.run.has_unstored_promise() {
                self.progress.queue.push_back(Operation::StoreLedger { is_required: false });
            }
        }
        if let (Change::Remove { id, .. }, Reason::Requested | Reason::Forced) = (change, reason) {
            self.store_tombstone_first(id, reason)?;
        }
        self.wait(Operation::Perform(permit))
    }

    /// Stores the tombstone of a removal, so that no failover can separate the two. Otherwise it is stored afterwards, which
    /// a leader that removes itself cannot do.
    fn store_tombstone_first(&mut self, id: &ServerId, reason: &Reason) -> Flow<()> {
        let Leader { now, inputs, state, .. } = *self.leader;
        let is_leader = *id == inputs.view.id;
        let probe = self.progress.probes.last().and_then(|(_, _, probe)| probe.as_ref());
        let confirmed = state
            .voters
            .iter()
            .filter(|id| probe.is_some_and(|it| !it.is_impossible && it.has_persisted(id)))
            .count();
        // The removal may be what lets the cluster commit again, and the leader would step down while it waits.
        let may_restore_quorum = !is_leader && state.voters.contains(id) && confirmed < state.quorum;
        if may_restore_quorum || self.progress.is_tombstone_stored.is_some() {
            return Ok(());
        }
        let run = &mut *self.leader.run;
        let tombstone = run.details(Some(id), &self.caller.by, reason, now).tombstone(id);
        run.set_next_tombstone(tombstone);
        self.wait(Operation::StoreLedger { is_required: is_leader && !self.caller.is_forced })
    }

    /// Takes a step that a rule has chosen, or returns why the gate refuses it.
    pub(super) fn take_step(&mut self, origin: Origin, planned: &PlannedStep) -> Flow<Reason> {
        match self.permit(origin, Change::Step(planned.step.clone()), planned.reason.clone())? {
            Ok(permit) => {
                self.leader.run.count_optional_transfer(planned, self.leader.now);
                self.perform(permit)
            }
            Err(reason) => {
                self.report(EventKind::Refused, planned.step.id(), reason.clone());
                Ok(reason)
            }
        }
    }

    pub(super) fn report(&mut self, kind: EventKind, server: &ServerId, reason: Reason) {
        let by = if kind == EventKind::Refused { Actor::AUTOPILOT } else { self.caller.by.clone() };
        self.progress.queue.push_back(Operation::Report { kind, by, server: server.clone(), reason });
    }

    /// Holds the response back until the ledger is stored. If nothing `has_changed`, an earlier attempt may have.
    pub(super) const fn promise(&mut self, has_changed: bool) {
        self.leader.run.note_promise(has_changed);
        self.progress.must_store = self.leader.run.has_unstored_promise();
    }

    pub(super) const fn reason(&self) -> Reason {
        if self.caller.is_forced { Reason::Forced } else { Reason::Requested }
    }
}

/// Checks that the ledger has been read, and can be written.
pub(crate) fn check_ledger(load_error: Option<&String>, state: &State) -> Result<(), RequestError> {
    if let Some(why) = load_error {
        return Err(RequestError::LedgerUnread { why: why.clone() });
    }
    // The next leader would take a ledger without members for another cluster's.
    if state.is_empty() {
        return Err(ClusterError::Unavailable { reason: "the engine reports no members".to_owned() }.into());
    }
    Ok(())
}
