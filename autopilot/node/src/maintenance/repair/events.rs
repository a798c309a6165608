//! Reports each repair to the leader, which adds it to the audit log.
//!
//! | kind | reason | the server |
//! |---|---|---|
//! | `repaired` | `data-damaged` | rewrote a file |
//! | `rebuilt` | `data-damaged`, `state-diverged` | copied the cluster's state |
//! | `quarantined` | `state-diverged` | differs from the majority, or has a damaged database |
//! | `released` | `state-agrees` | agrees again without a rebuild |
//! | `recovered` | `quorum-lost` | took part in a recovery |
//! | `kept`, `rejoined` | `history-forked` | was chosen by `operator raft keep`, or changed sides |
//! | `stepped-down` | `leader-unhealthy` | lost leadership because of a fault |

use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::overrides::Actor;
use autopilot_operator::Operator;
use autopilot_operator::api::Reason;
use autopilot_operator::http::params::encode;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use raft::{Observation, Role};
use tokio::sync::mpsc;

use crate::cluster::replica::Replica;
use crate::system::notes;

const PATH: &str = "/v1/agent/repairs";
/// The capacity of the queue of events for the leader. While it is full, further events are only logged.
const QUEUED_MAX: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// Longer than Raft tries to transfer leadership.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
const TEXT_CHARS_MAX: usize = 600;
/// The name to which the audit log attributes automatic repairs.
const ACTOR: &str = "agent";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Repair {
    /// Data that was found damaged at startup has been replaced.
    Rejoined,
    /// A damaged file was rewritten from this server's own data.
    Rewritten,
    Quarantined,
    Rebuilt,
    Released,
    Recovered,
    Kept,
    ChangedSides,
    /// The server lost leadership because of a fault.
    SteppedDown,
}

impl Repair {
    /// The kind of the event and the code of its reason.
    const fn codes(self) -> (&'static str, &'static str) {
        match self {
            Self::Rejoined => ("rebuilt", notes::DATA_DAMAGED),
            Self::Rewritten => ("repaired", notes::DATA_DAMAGED),
            Self::Quarantined => ("quarantined", notes::STATE_DIVERGED),
            Self::Rebuilt => ("rebuilt", notes::STATE_DIVERGED),
            Self::Released => ("released", notes::STATE_AGREES),
            Self::Recovered => ("recovered", notes::QUORUM_LOST),
            Self::Kept => ("kept", notes::HISTORY_FORKED),
            Self::ChangedSides => ("rejoined", notes::HISTORY_FORKED),
            Self::SteppedDown => ("stepped-down", "leader-unhealthy"),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Event {
    repair: Repair,
    by: String,
    text: String,
}

#[derive(Clone, Debug)]
pub(crate) struct Events(mpsc::Sender<Event>);

impl Events {
    pub(crate) fn new() -> (Self, mpsc::Receiver<Event>) {
        let (sender, receiver) = mpsc::channel(QUEUED_MAX);
        (Self(sender), receiver)
    }

    pub(crate) fn report(&self, repair: Repair, text: &str) {
        self.report_as(repair, ACTOR, text);
    }

    pub(crate) fn report_as(&self, repair: Repair, by: &str, text: &str) {
        // The cause of a step-down has been logged where it was found.
        if !matches!(repair, Repair::SteppedDown) {
            tracing::warn!("{}: {text}", repair.codes().0);
        }
        let _ = self.0.try_send(Event {
            repair,
            by: by.to_owned(),
            text: text.chars().take(TEXT_CHARS_MAX).collect(),
        });
    }
}

/// Tells the next leader why this server lost leadership, if Raft gave it up or the server cannot serve. Autopilot then
/// either made no audit entry, or may have been unable to store it. Runs until the server stops.
pub(crate) async fn report_step_downs(replica: Arc<Replica>, events: Events) {
    let mut observer = replica.raft.observe(|it| {
        matches!(
            it,
            Observation::SteppedDown { .. } | Observation::ApplyStalled { .. } | Observation::Role { .. }
        )
    });
    let mut leads = replica.raft.current_metrics().role == Role::Leader;
    let mut announced = None;
    while let Some(observation) = observer.next().await {
        match observation {
            Observation::SteppedDown { reason, .. } => announced = Some((reason, Instant::now())),
            Observation::ApplyStalled { .. } => {
                announced = Some(("its state machine applies no commands", Instant::now()));
            }
            Observation::Role { role, .. } => {
                let recent = announced.take().filter(|(_, at)| at.elapsed() < TRANSFER_TIMEOUT);
                let cause = recent.map(|(cause, _)| cause).or_else(|| replica.status().cause());
                if let Some(cause) = cause.filter(|_| leads && role != Role::Leader) {
                    events.report(Repair::SteppedDown, cause);
                }
                leads = role == Role::Leader;
            }
            _ => {}
        }
    }
}

/// Runs until the server stops.
pub(crate) async fn deliver(replica: Arc<Replica>, mut events: mpsc::Receiver<Event>) {
    while let Some(Event { repair, by, text }) = events.recv().await {
        let (kind, code) = repair.codes();
        let [id, by, text] = [replica.cluster.id.as_str(), &by, &text].map(encode);
        let query = format!("kind={kind}&code={code}&id={id}&by={by}&text={text}");
        // A quarantined leader cannot store the event, so its successor must get it.
        let mut metrics = replica.raft.status_changes();
        let handed_over = metrics.wait_for(|it| !it.quarantined || it.role != Role::Leader);
        drop(tokio::time::timeout(TRANSFER_TIMEOUT, handed_over).await);
        // Retry only transient errors.
        while let Err(ApiError::NoLeader | ApiError::Unavailable(_) | ApiError::OutcomeUnknown(_)) =
            replica.cluster.leader.call_ok(Method::PUT, PATH, &query).await
        {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

pub(crate) fn endpoints(operator: &Arc<Operator>) -> Vec<Endpoint> {
    Routes::new(Arc::clone(operator))
        .route(Method::PUT, PATH, Place::Leader, Permission::Server, record)
        .finish()
}

#[allow(clippy::unused_async, reason = "handlers must be async")]
async fn record(operator: Arc<Operator>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let required_param = |name: &str| {
        let value = call.params.get(name).filter(|value| value.chars().count() <= TEXT_CHARS_MAX);
        value.ok_or_else(|| ApiError::BadRequest(format!("Missing or too long: {name}")))
    };
    let reason = Reason::new(required_param("code")?, &required_param("text")?);
    operator.audit_server(
        required_param("kind")?,
        &required_param("id")?.into(),
        &Actor::named(required_param("by")?.to_owned()),
        reason,
    )?;
    Ok(Reply::empty())
}
