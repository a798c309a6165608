//! The ledger: taken over once a run leads, and given to the application to keep.

use std::sync::Arc;
use std::time::Duration;

use super::error::RequestError;
use super::task::Task;
use crate::core::{Inputs, Mode, Takeover};
use crate::model::{Actor, ClusterError, EventKind, Hand, Instruction, Ledger, LedgerError, Reason};

impl Task {
    /// Waits until everything that earlier leaders committed is applied here, for as long as `patience` at
    /// most: until then an application that keeps its configuration and the ledger in its replicated state
    /// answers with those of an earlier moment.
    pub(super) async fn catch_up(&mut self, patience: Duration) -> Result<(), ClusterError> {
        if self.caught_up || patience.is_zero() {
            return Ok(());
        }
        match self.leading_view().await {
            Ok(_) => {}
            // Nothing is decided here, and nothing taken over.
            Err(ClusterError::NotLeader { .. }) => return Ok(()),
            Err(error) => {
                self.blind(&error);
                return Err(error);
            }
        }
        let begun = self.now();
        let answer = self.ports.caught_up(patience).await;
        self.was_busy(begun, patience);
        match answer {
            Ok(()) => self.caught_up = true,
            Err(error) => {
                tracing::info!(%error, "what earlier leaders committed is not applied here yet");
                self.unread =
                    Some(format!("what was committed before is not applied on this server yet: {error}"));
            }
        }
        Ok(())
    }

    /// Takes over what an earlier leader knew, if the application kept it. This server leads by now: until
    /// then another one adds to it. While the application does not say whether it did, nothing may be stored
    /// over it, and nothing done that an order in it could forbid.
    pub(super) async fn take_over(&mut self, inputs: &mut Inputs) {
        let stored = match self.ports.load_ledger().await {
            Ok(stored) => stored,
            Err(error) => {
                tracing::warn!(
                    error,
                    "the application did not give the ledger; it is asked again in the next round"
                );
                self.unread = Some(error);
                return;
            }
        };
        self.unread = None;
        let Some(stored) = stored else { return };
        let read = Ledger::decode(&stored.ledger);
        let refused = match read.and_then(|read| read.import_between(inputs, stored.age_min, stored.age)) {
            Ok(Takeover { memory, hand, refused }) => {
                (inputs.memory, inputs.hand) = (memory, hand.clone());
                self.hand = hand;
                self.show_hand();
                refused
            }
            Err(error) => Some(error),
        };
        let leader = inputs.view.leader.clone().unwrap_or_else(|| inputs.view.id.clone());
        match refused {
            None => {
                tracing::info!("the history of an earlier leader is taken over");
                let reason = Reason::LedgerTaken { age: stored.age };
                self.tell(self.event(EventKind::LedgerTaken, leader, reason));
            }
            Some(error) => {
                tracing::warn!(%error, code = error.code(), "the history of an earlier leader is refused");
                let reason = Reason::LedgerRefused { error: error.to_string() };
                self.tell(self.event(EventKind::LedgerRefused, leader, reason));
                if error.is_unreadable() {
                    self.pause_itself(inputs, &error);
                }
            }
        }
    }

    /// What cannot be read may hold any order. So nothing is changed without being asked until somebody has
    /// given the orders again, or knows that there were none, and says so by resuming. The pause is itself an
    /// order, and goes to the next leaders in the ledger that takes the place of this one.
    fn pause_itself(&mut self, inputs: &mut Inputs, error: &LedgerError) {
        let why = format!("{error}; give the orders again that should stand, then resume");
        let why = why.chars().take(Hand::TEXT_BYTES_MAX / 4).collect();
        let pause = Instruction::Pause { lasts: Hand::SPAN_MAX, why };
        let reason = pause.reason(&Actor::AUTOPILOT);
        if self.hand.follow(pause, &Actor::AUTOPILOT, self.now()).is_ok() {
            let leader = inputs.view.leader.clone().unwrap_or_else(|| inputs.view.id.clone());
            self.tell(self.event(EventKind::Paused, leader, reason));
            self.show_hand();
        }
        inputs.hand.clone_from(&self.hand);
    }

    /// Makes sure that this server leads, for only the leader knows what was ordered. Looks once more, if
    /// need be, so that what an earlier leader left is read and there is a cluster to write a ledger about:
    /// one about nobody would be foreign to the next leader, and the orders in it lost.
    pub(super) async fn ready(&mut self) -> Result<(), RequestError> {
        self.leading_view().await?;
        let blind = |task: &Self| task.shared.state.borrow().is_empty();
        if self.unread.is_some() || blind(self) {
            self.look(Mode::Watch).await?;
        }
        match &self.unread {
            Some(why) => Err(RequestError::LedgerUnread { why: why.clone() }),
            None if blind(self) => {
                Err(ClusterError::Unavailable { reason: String::from("it shows no members") }.into())
            }
            None => Ok(()),
        }
    }

    /// Makes sure that the ledger has been read. Before that, an empty list of orders or tombstones would be wrong.
    pub(super) async fn ledger_read(&mut self) -> Result<(), RequestError> {
        if self.unread.is_some() { self.ready().await } else { Ok(()) }
    }

    /// What this leader knows now.
    pub(super) fn export(&self) -> Ledger {
        let state = self.shared.state.borrow().clone();
        let ledger = Ledger::export(&state, &self.run.memory, &self.hand, &self.config, self.now());
        Ledger { term: self.shared.term, ..ledger }
    }

    /// Gives the ledger to the application to keep. A server stores none before it has seen the cluster and
    /// read the earlier ledger, and none while it does not lead: that would overwrite what the leader stored.
    async fn keep_ledger(&mut self, patience: Duration) -> Result<(), String> {
        if self.unread.is_some() || self.shared.state.borrow().is_empty() {
            return Err(String::from("nothing was seen of the cluster yet"));
        }
        self.leading_view().await.map_err(|error| error.to_string())?;
        let begun = self.now();
        let stored = self.ports.store_ledger(Arc::new(self.export()), patience).await;
        self.was_busy(begun, patience);
        match &stored {
            Ok(()) => self.unstored = false,
            Err(error) => tracing::warn!(error, "the application did not store the ledger"),
        }
        stored
    }

    /// The ledger of every reconcile. One that is not stored makes the stored one older, and the next takes
    /// its place.
    pub(super) async fn keep_history(&mut self) {
        let _ = self.keep_ledger(self.ports.intervals.query).await;
    }

    /// Who was removed must not be forgotten with this leader. Their removal does not depend on it, so the
    /// next reconcile tries again.
    pub(super) async fn keep_removals(&mut self) {
        let _ = self.keep_ledger(self.ports.intervals.change).await;
    }

    /// Stores what was ordered, also after an earlier try failed: an order that was acknowledged must not end
    /// with this leader.
    pub(super) async fn keep_orders(&mut self) -> Result<(), RequestError> {
        if !self.unstored {
            return Ok(());
        }
        let stored = self.keep_ledger(self.ports.intervals.change).await;
        stored.map_err(|why| RequestError::NotStored { why })
    }
}
