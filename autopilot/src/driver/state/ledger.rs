//! Loads and stores the ledger. A new leader loads it from the application, and then passes each new version back to be
//! stored.

use std::sync::Arc;
use std::time::Duration;

use raft_types::ServerId;

use super::context::Context;
use crate::core::Inputs;
use crate::model::duration_text::short;
use crate::model::{Actor, ClusterError, EventKind, Ledger, LedgerError, OverrideRequest, Overrides, Reason};
use crate::notes;

/// How far this leader is in taking over from the previous one.
pub(crate) struct LedgerStore {
    /// Whether everything that earlier leaders committed is applied on this server.
    caught_up: bool,
    load_error: Option<String>,
    /// The ledger that this leader is sure to have stored last.
    stored: Option<Arc<Ledger>>,
}

impl LedgerStore {
    pub(crate) fn new() -> Self {
        Self {
            caught_up: false,
            load_error: Some(String::from("it has not been requested yet")),
            stored: None,
        }
    }

    pub(crate) const fn is_caught_up(&self) -> bool {
        self.caught_up
    }

    /// Returns why the previous leader's ledger is not loaded yet, or `None` once it is.
    pub(crate) const fn load_error(&self) -> Option<&String> {
        self.load_error.as_ref()
    }

    /// Loads the ledger into the inputs of a round if that is due, and tells the round if it is still missing.
    pub(crate) async fn load_once(&mut self, cx: &mut Context, inputs: &mut Inputs) {
        if self.load_error.is_some() && self.caught_up && inputs.view.leads_in(cx.shared.term()) {
            self.load(cx, inputs).await;
        }
        inputs.overrides_load_error.clone_from(&self.load_error);
    }

    /// Waits up to `timeout` until this server has applied everything that earlier leaders committed. Before
    /// that, an application that keeps its configuration and ledger in replicated state returns stale values.
    pub(crate) async fn catch_up(&mut self, cx: &mut Context, timeout: Duration) -> Result<(), ClusterError> {
        if self.caught_up || timeout.is_zero() {
            return Ok(());
        }
        match cx.leader_view().await {
            Ok(_) => {}
            // A follower makes no decisions and loads no ledger.
            Err(ClusterError::NotLeader { .. }) => return Ok(()),
            Err(error) => {
                cx.on_view_error(&error);
                return Err(error);
            }
        }
        let started_at = cx.now();
        let result = cx.external.caught_up(timeout).await;
        cx.record_busy_time(started_at, timeout);
        match result {
            Ok(()) => self.caught_up = true,
            Err(error) => {
                tracing::info!(%error, "entries from earlier terms are not applied yet");
                self.load_error = Some(format!("entries from earlier terms are not applied yet: {error}"));
            }
        }
        Ok(())
    }

    /// Loads the previous leader's ledger, if there is one. Call it only on the leader, since another leader
    /// could still be updating the ledger. Until loading succeeds, autopilot must neither overwrite the ledger
    /// nor take a step that an override in it could forbid.
    async fn load(&mut self, cx: &mut Context, inputs: &mut Inputs) {
        let stored = match cx.external.load_ledger().await {
            Ok(stored) => stored,
            Err(error) => {
                tracing::warn!(error, "failed to load the ledger; retrying in the next round");
                self.load_error = Some(error);
                return;
            }
        };
        self.load_error = None;
        let Some(stored) = stored else { return };
        let imported = Ledger::decode(&stored.ledger).and_then(|ledger| {
            let gap = cx.external.cluster.time_since_previous_leader().unwrap_or(Duration::MAX);
            let config = inputs.config.clone().unwrap_or_default();
            let (current, age) = ledger.at_end_of_term(stored.age_min..=stored.age, gap, &config);
            Ok((cx.run.import(&current, age, inputs)?, ledger))
        });
        let refused = match imported {
            Ok((refused, ledger)) => {
                cx.publisher.inherit_audit(ledger.audit(inputs.now, stored.age));
                audit_expired(cx, &ledger.overrides, &inputs.overrides, stored.age_min);
                cx.overrides.clone_from(&inputs.overrides);
                cx.publish_overrides();
                refused
            }
            Err(error) => Some(error),
        };
        let leader = inputs.view.leader.clone().unwrap_or_else(|| inputs.view.id.clone());
        match refused {
            None => {
                tracing::debug!("loaded the previous leader's ledger");
                let reason = Reason::LedgerTaken { age: stored.age };
                cx.publisher.emit(EventKind::LedgerTaken, leader, reason);
            }
            Some(error) => {
                tracing::warn!(%error, code = error.code(), "rejected the previous leader's ledger");
                let reason = Reason::LedgerRefused { error: error.to_string() };
                cx.publisher.emit(EventKind::LedgerRefused, leader.clone(), reason);
                if error.is_unreadable() {
                    pause_for_operator(cx, inputs, leader, &error);
                }
            }
        }
    }

    /// Has the application store the ledger. Fails unless this server is the leader, has observed the cluster
    /// and has loaded the previous ledger, since it would otherwise overwrite valid data.
    pub(crate) async fn store(&mut self, cx: &mut Context, timeout: Duration) -> Result<(), String> {
        if self.load_error.is_some() || cx.state().is_empty() {
            return Err(String::from("the cluster state is not known yet"));
        }
        cx.leader_view().await.map_err(|error| error.to_string())?;
        let started_at = cx.now();
        let ledger = Arc::new(export(cx));
        self.stored = None;
        let stored = cx.external.store_ledger(ledger.clone(), timeout).await;
        cx.record_busy_time(started_at, timeout);
        let is_stored = stored?;
        cx.run.stored(started_at);
        if let Some(fault) = ledger.local.wrapper_fault.get() {
            cx.external.faults.set("ledger", notes::LEDGER_WRAPPER, fault.clone());
        } else if !is_stored && cx.run.needs_ledger(&cx.overrides) {
            let text = "overrides, removed servers and the promoter's memory are forgotten when the leader changes; implement \
                        `store_ledger` and `load_ledger`, or call `RaftApplication::ledger`";
            cx.external.faults.set("ledger", notes::LEDGER_NOT_STORED, text.to_owned());
            cx.publish_findings();
        } else if is_stored {
            cx.external.faults.clear("ledger");
            self.stored = Some(ledger);
        }
        Ok(())
    }

    /// Like [`LedgerStore::try_store`], unless the next leader can derive the ledger from the stored one.
    pub(crate) async fn store_if_changed(&mut self, cx: &mut Context) {
        // The next leader may age the ledger too little, and must still know a standby that has become stable.
        let may_skip = cx.external.cluster.time_since_previous_leader().is_some()
            && !cx.run.is_ledger_outdated(&cx.state());
        let stored = self.stored.as_ref().filter(|_| may_skip);
        if stored.is_some_and(|stored| export(cx).repeats(stored, &cx.run.settings())) {
            return cx.run.stored(cx.now());
        }
        self.try_store(cx).await;
    }

    /// Stores the ledger, best effort. After a failure, the stored ledger is merely out of date until the next
    /// reconciliation.
    pub(crate) async fn try_store(&mut self, cx: &mut Context) {
        let _ = self.store(cx, cx.external.intervals.query).await;
    }
}

pub(crate) fn export(cx: &Context) -> Ledger {
    let state = cx.state();
    let ledger = cx.run.export(&state, &cx.overrides, &cx.run.settings(), cx.now());
    Ledger { term: cx.shared.term(), ..ledger }.with_audit(cx.publisher.event_log.audit_log())
}

/// Records the pause and the maintenance windows that ended between two leaders. That rests on the application's
/// estimate of the ledger's age, which a wrong clock can distort.
fn audit_expired(cx: &mut Context, stored: &Overrides, active: &Overrides, age: Duration) {
    let count = |it: &Overrides| usize::from(it.paused.is_some()) + it.windows.len();
    let expired = count(stored).saturating_sub(count(active));
    if expired > 0 {
        let text = format!(
            "{expired} pause or maintenance window ended before this leader took over, because the ledger is at \
             least {} old; if it is not, check the clocks",
            short(age)
        );
        tracing::warn!("{text}");
        cx.publisher.append_audit_entry(
            "expired".to_owned(),
            &Actor::AUTOPILOT,
            &cx.publisher.leader(),
            "ledger-taken",
            text,
        );
    }
}

/// Pauses automatic changes, because an undecodable ledger may have contained any override. An operator
/// must reapply the overrides, if any, and resume. The pause is itself an override, so later leaders
/// inherit it through the new ledger.
fn pause_for_operator(cx: &mut Context, inputs: &mut Inputs, leader: ServerId, error: &LedgerError) {
    let why = format!("{error}; reapply any operator overrides, then resume");
    let why = why.chars().take(Overrides::TEXT_BYTES_MAX / 4).collect();
    let pause = OverrideRequest::Pause { lasts: Overrides::SPAN_MAX, why };
    let reason = pause.reason(&Actor::AUTOPILOT);
    if cx.overrides.apply(pause, &Actor::AUTOPILOT, cx.now()).is_ok() {
        cx.publisher.emit(EventKind::Paused, leader, reason);
        cx.publish_overrides();
    }
    inputs.overrides.clone_from(&cx.overrides);
}
