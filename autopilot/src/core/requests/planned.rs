//! The requests whose steps a round chooses: a cleanup, and an approved plan.

use super::handler::{Flow, Handler, Leader};
use super::operation::Operation;
use crate::core::control::dry_run::DryRunPlan;
use crate::core::input::inputs::Mode;
use crate::core::safety::checklist::Origin;
use crate::model::{
    Action, AppliedStep, ApplyError, ApplyReport, Change, KeptServer, PlannedStep, PruneReport, Reason,
    RemovedServer, Step, Verdict,
};

impl Handler<'_, '_> {
    /// Removes one dead server at a time, until a round chooses none.
    pub(super) fn remove_dead_servers(&mut self) -> Flow<PruneReport> {
        if !self.progress.is_observed && self.progress.probes.is_empty() {
            self.leader.run.recheck_dead_servers();
        }
        self.plan(Origin::Cleanup, Mode::Prune)?;
        let plan = self.leader.plan;
        let kept =
            plan.decisions.iter().filter(|it| it.action == Action::Remove && it.verdict != Verdict::Chosen);
        let mut kept: Vec<_> =
            kept.map(|it| KeptServer { id: it.server.clone(), reason: it.reason.clone() }).collect();
        let removed = self.progress.changes.iter().filter_map(|(change, index)| match change {
            Change::Step(Step::Remove { id, class }) => {
                Some(RemovedServer { id: id.clone(), class: *class, index: *index })
            }
            _ => None,
        });
        let removed: Vec<_> = removed.collect();
        if let Some(planned) =
            plan.step.as_ref().filter(|next| removed.iter().all(|it| it.id != *next.step.id()))
        {
            let (id, reason) = (planned.step.id().clone(), self.execute(Origin::Cleanup, planned)?);
            // The next round reports this one as kept, and considers the others.
            if matches!(reason, Reason::StillAnswers { .. }) && self.progress.passed_over.insert(id.clone()) {
                return self.wait(Operation::Round(Mode::Prune));
            }
            kept.push(KeptServer { id, reason });
        }
        if removed.is_empty() && kept.is_empty() {
            // An earlier attempt may have timed out, and its removal may yet be lost.
            self.check_committed()?;
        }
        if !removed.is_empty() {
            self.promise(true);
        } else if self.leader.run.has_unstored_promise() {
            // This may be the retry of a cleanup whose tombstones were not stored.
            self.progress.queue.push_back(Operation::StoreLedger { is_required: false });
        }
        Ok(PruneReport { removed, kept })
    }

    /// Takes the steps that are due, each only if a fresh round chooses the same.
    pub(super) fn apply(&mut self, approved: &DryRunPlan) -> Flow<Result<ApplyReport, ApplyError>> {
        if approved.term != self.leader.run.term() {
            return Ok(Err(ApplyError::OtherTerm {
                proposed: approved.term,
                current: self.leader.run.term(),
            }));
        }
        self.check_leads(self.view)?;
        let (proposed, current) = (approved.configuration_index, self.view.configuration_index);
        if proposed != current {
            return Ok(Err(ApplyError::Stale { proposed, current }));
        }
        let mut stopped = self.progress.stopped.clone();
        if let Some(next) = approved.due().nth(self.progress.changes.len()).filter(|_| stopped.is_none()) {
            self.plan(Origin::Apply, Mode::Reconcile)?;
            let (plan, expected) =
                (self.leader.plan, self.progress.changes.last().map_or(proposed, |(_, index)| *index));
            let index = plan.configuration_index;
            stopped = Some(
                match plan.step.as_ref().filter(|it| it.step == next.planned.step && index == expected) {
                    Some(planned) => self.execute(Origin::Apply, planned)?,
                    None => Reason::Overtaken { index },
                },
            );
        }
        let performed = self.progress.changes.iter().filter_map(|(change, index)| match change {
            Change::Step(step) => {
                Some(AppliedStep { step: step.clone(), index: (!change.is_transfer()).then_some(*index) })
            }
            _ => None,
        });
        let performed: Vec<_> = performed.collect();
        // The ledger was stored before a transfer, which has no index.
        let mut unstored = performed.iter().rev().take_while(|it| it.index.is_some());
        if unstored.any(|it| matches!(it.step, Step::Remove { .. } | Step::Swap { class: Some(_), .. })) {
            self.promise(true);
        }
        Ok(Ok(ApplyReport { left: approved.steps.len() - performed.len(), performed, stopped }))
    }

    fn plan(&mut self, origin: Origin, mode: Mode) -> Flow<()> {
        self.round(mode)?;
        // Without the ledger, the round defers every step, and the report says so.
        if self.caller.has_waited { Ok(()) } else { self.check_ledger(origin) }
    }

    /// Takes the step of the latest round, or returns why not. The round has checked the limits on removals.
    fn execute(&mut self, origin: Origin, planned: &PlannedStep) -> Flow<Reason> {
        let Leader { now, plan, .. } = *self.leader;
        if let Some(failure) = &self.progress.stopped {
            return Ok(failure.clone());
        }
        let reason = match self.check_pause_and_alarm(origin) {
            _ if !self.progress.is_refuted && self.leader.run.is_outdated(plan, now) => {
                Reason::Outdated { age: now.since(plan.at) }
            }
            Err(reason) => reason,
            Ok(()) => self.take_step(origin, planned)?,
        };
        if matches!(reason, Reason::StillAnswers { .. }) {
            self.leader.run.record_found_alive(&planned.step);
        }
        self.progress.queue.push_back(Operation::Defer(reason.clone()));
        Ok(reason)
    }
}
