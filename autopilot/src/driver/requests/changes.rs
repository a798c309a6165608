//! Carries out the operations of a request, whose order [`RequestSequence`] decides.

use crate::core::Mode;
use crate::core::requests::{
    Advice, Caller, Leader, Operation, Outcome, Question, Request, RequestSequence, Response,
};
use crate::driver::handle::command::Reply;
use crate::driver::task::Task;
use crate::model::{Actor, ClusterError, ClusterView};
use crate::promoter::Promoter;

impl Task {
    pub(crate) async fn decide(&mut self, request: Request, caller: Caller, reply: Option<Reply<Response>>) {
        let view = match self.view_after_a_round().await {
            Ok(view) => view,
            Err(error) => return drop(reply.map(|reply| reply.send(Err(error.into())))),
        };
        let by = caller.by.clone();
        self.cx.expire_overrides();
        self.request = Some((RequestSequence::new(request, caller, view), reply));
        let mut outcome = Outcome::Done;
        while let Some(operation) = self.next_operation(outcome) {
            outcome = self.carry_out(operation, &by).await;
        }
        self.cx.notify_application().await;
        self.reply();
    }

    /// A sequence needs some round to begin with, and the first may have failed.
    async fn view_after_a_round(&mut self) -> Result<ClusterView, ClusterError> {
        if self.cx.recent_rounds.newest().is_none() {
            self.run_round(Mode::Watch, |_| ()).await?;
        }
        self.cx.external.view().await
    }

    pub(crate) fn next_operation(&mut self, outcome: Outcome) -> Option<Operation> {
        let (sequence, _) = self.request.as_mut()?;
        let cx = &mut self.cx;
        let round = cx.recent_rounds.newest_round()?;
        let mut leader = Leader {
            now: cx.now(),
            state: &cx.state(),
            plan: &cx.plan(),
            inputs: &round.record.inputs,
            conditions: &cx.conditions,
            run: &mut cx.run,
            overrides: &mut cx.overrides,
        };
        let operation = sequence.next(&mut leader, outcome);
        cx.publish_overrides();
        operation
    }

    pub(crate) fn reply(&mut self) {
        if let Some((sequence, Some(reply))) = self.request.take() {
            // The caller may have gone.
            let _ = reply.send(sequence.response());
        }
    }

    async fn carry_out(&mut self, operation: Operation, by: &Actor) -> Outcome {
        let cx = &mut self.cx;
        match operation {
            Operation::Round(mode) => {
                return self
                    .run_round(mode, RequestSequence::prepare)
                    .await
                    .err()
                    .map_or(Outcome::Done, Outcome::Failed);
            }
            Operation::Ask(question) => return Outcome::Advised(self.ask(question).await),
            Operation::Probe(purpose) => {
                return match self.prober.run(cx, purpose).await {
                    Ok(probe) => Outcome::Probed(probe),
                    Err(error) => Outcome::Failed(error),
                };
            }
            Operation::Perform(permit) => {
                return self
                    .submitter
                    .submit(cx, permit, by)
                    .await
                    .map_or_else(Outcome::Failed, Outcome::Performed);
            }
            Operation::StoreLedger { is_required } => {
                let timeout =
                    if is_required { cx.external.intervals.change } else { cx.external.intervals.query };
                return self.ledger.store(cx, timeout).await.err().map_or(Outcome::Done, Outcome::NotStored);
            }
            Operation::Report { kind, by, server, reason } => cx.publisher.emit_as(&by, kind, server, reason),
            Operation::AuditTransfer(to, reason) => cx.publisher.audit_transfer(&to, &reason, by),
            Operation::Defer(reason) => cx.publisher.defer_step(&reason),
        }
        Outcome::Done
    }

    async fn ask(&self, question: Question) -> Advice {
        let round = self.cx.recent_rounds.newest_round().expect("every operation rests on a round").clone();
        let state = self.cx.state();
        let ask = move |promoter: Option<&dyn Promoter>| question.ask(&round.record.inputs, &state, promoter);
        let fallback = ask.clone();
        self.promoter
            .call(&self.cx.external, move |promoter| ask(Some(promoter)))
            .await
            .unwrap_or_else(|_| fallback(None))
    }
}
