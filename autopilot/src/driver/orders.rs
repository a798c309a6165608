//! The operator's hand: orders that stand, and the questions that go with them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use raft_types::ServerId;

use super::command::Command;
use super::error::{OrderError, RequestError};
use super::handle::Autopilot;
use super::task::Task;
use crate::core::{Mode, Probe, safe_to_stop};
use crate::model::{
    Actor, Event, EventKind, Hand, Instruction, Ledger, Reason, State, StopAnswer, Tombstone,
};

impl Autopilot {
    /// This handle under a name: what is asked through it is attributed to that name in events and orders.
    /// Without a name it is [`Actor::REQUESTER`]. The name is not checked; that is for whoever lets people
    /// in.
    #[must_use]
    pub fn acting_as(&self, by: Actor) -> Self {
        Self { shared: self.shared.clone(), by }
    }

    /// Gives an order; it stands until it is lifted or runs out, also across leaders if the application
    /// stores the ledger. Returns the orders that stand then, once the application has stored them. To give
    /// one again adds none: a cordon or a drain stays as it was given, a pause and a window begin anew.
    ///
    /// # Errors
    /// See [`OrderError`]. Dropping the future does not undo anything.
    pub async fn order(&self, instruction: Instruction) -> Result<Arc<Hand>, OrderError> {
        self.ask(|reply| Command::Order { instruction, reply }).await
    }

    /// The server gets neither a vote nor leadership; it keeps what it has.
    ///
    /// # Errors
    /// As for [`Autopilot::order`].
    pub async fn cordon(
        &self,
        server: impl Into<ServerId>,
        why: impl Into<String>,
    ) -> Result<Arc<Hand>, OrderError> {
        self.order(Instruction::Cordon { server: server.into(), why: why.into() }).await
    }

    /// Lifts [`Autopilot::cordon`].
    ///
    /// # Errors
    /// As for [`Autopilot::order`].
    pub async fn uncordon(&self, server: impl Into<ServerId>) -> Result<Arc<Hand>, OrderError> {
        self.order(Instruction::Uncordon { server: server.into() }).await
    }

    /// The server gives away leadership and then its vote, as soon as each is safe, and gets neither back.
    /// The event
    /// [`EventKind::DrainDone`] tells when that is done; [`Autopilot::safe_to_stop`] answers in between.
    ///
    /// # Errors
    /// As for [`Autopilot::order`].
    pub async fn drain(
        &self,
        server: impl Into<ServerId>,
        why: impl Into<String>,
    ) -> Result<Arc<Hand>, OrderError> {
        self.order(Instruction::Drain { server: server.into(), why: why.into() }).await
    }

    /// Lifts [`Autopilot::drain`]: the server may vote again when its turn comes.
    ///
    /// # Errors
    /// As for [`Autopilot::order`].
    pub async fn undrain(&self, server: impl Into<ServerId>) -> Result<Arc<Hand>, OrderError> {
        self.order(Instruction::Undrain { server: server.into() }).await
    }

    /// Changes nothing on its own account for so long, and goes on by itself. Requests are served.
    ///
    /// # Errors
    /// As for [`Autopilot::order`].
    pub async fn pause(&self, lasts: Duration, why: impl Into<String>) -> Result<Arc<Hand>, OrderError> {
        self.order(Instruction::Pause { lasts, why: why.into() }).await
    }

    /// Ends [`Autopilot::pause`].
    ///
    /// # Errors
    /// As for [`Autopilot::order`].
    pub async fn resume(&self) -> Result<Arc<Hand>, OrderError> {
        self.order(Instruction::Resume).await
    }

    /// Returns the active orders, including those that earlier leaders stored.
    ///
    /// # Errors
    /// See [`RequestError`]; [`RequestError::LedgerUnread`] while those are not known yet. Cancel safe.
    pub async fn orders(&self) -> Result<Arc<Hand>, RequestError> {
        self.ask(|reply| Command::Orders { reply }).await
    }

    /// Returns the active orders as of the last round, without waiting. It is empty after a stop, and after
    /// a failover until the ledger has been read: see [`Autopilot::orders`].
    #[must_use]
    pub fn hand(&self) -> Arc<Hand> {
        self.shared.hand.borrow().clone()
    }

    /// Returns whether this server may be stopped now. The remaining voters must persist a test write, so the
    /// call can take as long as [`Config::stall_timeout`](crate::Config::stall_timeout).
    ///
    /// A yes places a hold, which the application has stored by then: the server counts as gone until it has
    /// restarted and is healthy, or for [`Hand::LEAVING`]. Two concurrent callers cannot break the quorum.
    ///
    /// # Errors
    /// See [`RequestError`]; also on a server that does not lead. Dropping the future does not undo anything.
    pub async fn safe_to_stop(&self, server: impl Into<ServerId>) -> Result<StopAnswer, RequestError> {
        let id = server.into();
        self.ask(|reply| Command::SafeToStop { id, reply }).await
    }

    /// Who was removed, by whom and why: at most [`Memory::TOMBSTONES_MAX`](crate::Memory::TOMBSTONES_MAX).
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn tombstones(&self) -> Result<Vec<Tombstone>, RequestError> {
        self.ask(|reply| Command::Tombstones { reply }).await
    }

    /// The last changes and orders of this run, oldest first: at most [`Autopilot::AUDIT_MAX`].
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn audit(&self) -> Result<Vec<Arc<Event>>, RequestError> {
        self.ask(|reply| Command::Audit { reply }).await
    }

    /// How many changes and orders are held for [`Autopilot::audit`].
    pub const AUDIT_MAX: usize = 1_024;

    /// What this leader knows, for the next one; the application is given the same to store after every
    /// reconcile.
    ///
    /// # Errors
    /// See [`RequestError`]. Cancel safe.
    pub async fn ledger(&self) -> Result<Ledger, RequestError> {
        self.ask(|reply| Command::Ledger { reply }).await
    }
}

impl Task {
    pub(super) async fn order(
        &mut self,
        instruction: Instruction,
        by: &Actor,
    ) -> Result<Arc<Hand>, OrderError> {
        self.ready().await?;
        let (what, reason) = (instruction.event(), instruction.reason(by));
        let about = instruction.server().cloned();
        self.expire_orders();
        if self.hand.follow(instruction, by, self.now())? {
            let server = about.unwrap_or_else(|| self.leader());
            self.tell(Event { actor: by.clone(), ..self.event(what, server, reason) });
            // Lifting an order, or a drain, may give something to do.
            self.reconcile_soon();
            self.show_hand();
            self.unstored = true;
        }
        self.keep_orders().await?;
        Ok(Arc::new(self.hand.clone()))
    }

    pub(super) async fn safe_to_stop(
        &mut self,
        server: ServerId,
        by: &Actor,
    ) -> Result<StopAnswer, RequestError> {
        self.ready().await?;
        self.look(Mode::Watch).await?;
        self.expire_orders();
        let answer = self.judge_stop(&server).await?;
        if answer.safe {
            self.release(server, by).await?;
        }
        Ok(answer)
    }

    /// Decides on the latest round, and confirms a yes with a probe.
    async fn judge_stop(&mut self, server: &ServerId) -> Result<StopAnswer, RequestError> {
        let (shared, hand) = (self.shared.clone(), self.hand.clone());
        let state = shared.state.borrow().clone();
        let mut answer = safe_to_stop(&state, &hand, server, self.now());
        let Some(member) = state.server(server) else { return Ok(answer) };
        // The answer reports the remaining tolerance, so voters beyond the quorum get time to respond too.
        let enough = |probe: &Probe| {
            let waited = shared.now().since(probe.began()) > Probe::SLOW;
            let all = state.voters.iter().all(|id| probe.has_persisted(id));
            all || (waited && probe.safe_to_stop(&state, &hand, server, shared.now()).safe)
        };
        // In a joint configuration, a non-voter may still be one of the outgoing voters.
        let joint = self.records.newest().is_some_and(|record| record.inputs.view.configuration.is_joint());
        if answer.safe
            && (member.is_voter() || joint)
            && let Some(probe) = self.probe(enough).await
        {
            if self.now().since(state.at) > Probe::SLOW {
                self.look(Mode::Watch).await?;
            }
            answer = probe.safe_to_stop(&shared.state.borrow(), &self.hand, server, self.now());
        }
        if let Some(alarm) = self.conditions.alarm() {
            answer.reasons.push(alarm);
            (answer.safe, answer.failure_tolerance) = (false, 0);
        }
        Ok(answer)
    }

    /// Ends the holds of servers that have restarted and are healthy again.
    pub(super) fn end_holds(&mut self, state: &State) {
        for server in self.run.end_holds(&mut self.hand, state) {
            tracing::info!(%server, "the server is back and healthy; its safe-to-stop hold has ended");
            self.show_hand();
            // The next leader would not know of the restart. A reconcile stores the ledger.
            self.unstored = true;
            self.reconcile_soon();
        }
    }

    /// From now on the server counts as one that goes.
    pub(super) async fn release(&mut self, server: ServerId, by: &Actor) -> Result<(), RequestError> {
        let until = self.now() + Hand::LEAVING;
        self.hand.leaving.insert(server.clone(), until);
        let state = self.shared.state.borrow().clone();
        self.end_holds(&state);
        let released = self.event(EventKind::Released, server, Reason::Requested);
        self.tell(Event { actor: by.clone(), ..released });
        self.show_hand();
        // The next leader must know, or it lets another one go as well.
        self.unstored = true;
        self.keep_orders().await
    }

    /// Drops the orders that have run out, and says so about a pause.
    pub(super) fn expire_orders(&mut self) {
        let now = self.now();
        let pause = self.hand.paused.clone();
        self.hand.expire(now);
        if let (Some(pause), None) = (pause, &self.hand.paused) {
            let left = pause.until.since(now);
            let reason = Reason::Paused { by: pause.order.by, why: pause.order.why, left };
            let server = self.leader();
            self.tell(self.event(EventKind::Resumed, server, reason));
        }
        self.show_hand();
    }

    /// Orders about a removed server go when its tombstone does, that is, when so many others were removed
    /// since: where machines come and go under new names, orders about the old ones would leave no room for
    /// others. `before` are the tombstones before the last removal.
    pub(super) fn forget_orders(&mut self, before: &BTreeMap<ServerId, Tombstone>) {
        let (state, stones) = (self.shared.state.borrow().clone(), &self.run.memory.tombstones);
        let forgotten = before.keys().filter(|id| !stones.contains_key(*id) && state.server(id).is_none());
        for id in forgotten.cloned().collect::<Vec<_>>() {
            let cordon = self.hand.cordoned.remove(&id).map(|_| EventKind::Uncordoned);
            let drain = self.hand.drained.remove(&id).map(|_| EventKind::Undrained);
            for what in cordon.into_iter().chain(drain) {
                self.tell(self.event(what, id.clone(), Reason::NotMember));
            }
        }
        self.show_hand();
    }

    /// Whom an event is about that is about nobody in particular.
    pub(super) fn leader(&self) -> ServerId {
        let leader = self.shared.state.borrow().leader.clone();
        leader.unwrap_or_else(|| ServerId::from(""))
    }
}
