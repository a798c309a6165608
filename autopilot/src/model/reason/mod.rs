//! The reasons for autopilot's decisions. Each has a stable code, structured fields and a text.
//!
//! A field named `left` is the time that remains until the reason expires.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{LogIndex, ServerId, Time};
use serde::{Deserialize, Serialize};

mod codes;
mod display;

use super::{Actor, HealthReason, NodeStatus, NodeType, duration_text};

/// Why a step was chosen, deferred or refused.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(tag = "code", rename_all = "kebab-case", rename_all_fields = "snake_case")]
#[non_exhaustive]
#[allow(missing_docs, reason = "the remaining fields are self-explanatory")]
pub enum Reason {
    /// The promoter proposed the change; the text is its own reason.
    Policy { promoter: Arc<str>, text: String },
    /// The server is in the Raft configuration but unknown to the application.
    Stale,
    /// The application reports the server as failed or left.
    Failed { status: NodeStatus },
    /// An operator or the application requested the change.
    Requested,
    /// All health checks pass.
    Healthy,
    /// The server is healthy, but has not yet been continuously healthy for `server_stabilization_time`.
    Probation {
        #[serde(with = "duration_text")]
        left: Duration,
        /// How long it must be continuously healthy.
        #[serde(with = "duration_text")]
        required: Duration,
    },
    /// The server has been dead for less than its grace period, and its removal was not requested.
    Grace {
        #[serde(with = "duration_text")]
        left: Duration,
        /// How long it must be continuously dead.
        #[serde(with = "duration_text")]
        required: Duration,
    },
    /// The change is allowed and waits for a later round.
    NextRound,
    /// Another change comes first; autopilot makes one at a time.
    OneStepAtATime {
        /// The server that is changed first.
        first: ServerId,
    },
    /// The same step failed recently and is retried after a delay.
    CoolDown {
        #[serde(with = "duration_text")]
        left: Duration,
        error: String,
    },
    /// The promoter did not select the server as a voter.
    NotWanted { promoter: Arc<str> },
    /// The promoter never allows the server to vote, as with a read replica.
    NeverVotes {
        promoter: Arc<str>,
        /// The node type that the promoter assigned.
        node_type: NodeType,
    },
    /// The promoter vetoed the removal of a dead server, or a change to a hung or slow one.
    KeptByPolicy { promoter: Arc<str>, text: String },
    /// The promoter panicked, timed out or proposed an invalid change; that part of its result is ignored.
    PromoterFault {
        promoter: Arc<str>,
        /// A description of the error.
        fault: String,
    },
    /// This server is not the leader, or not in the term in which autopilot was started.
    NotLeader,
    /// The leader is not in the Raft configuration, as while it removes itself, so no server is removed.
    LeaderNotMember { leader: ServerId },
    /// The leader has not committed an entry in its own term yet.
    LeaderNotReady,
    /// An earlier membership change is not committed yet.
    ChangeInProgress {
        /// The log index of that change.
        index: LogIndex,
    },
    /// Reconciliation is disabled, so autopilot makes no changes.
    ReconciliationDisabled,
    /// `cleanup_dead_servers` is disabled.
    CleanupDisabled,
    /// The application provided no autopilot configuration, so autopilot makes no changes.
    NoConfig,
    /// The Raft engine does not support the operation.
    Unsupported { what: String },
    /// The server is the leader, which no automatic step demotes or removes.
    IsLeader,
    /// The server is staging: the Raft engine catches it up and promotes it.
    IsStaging,
    /// The server is a non-voter, so it cannot lead or be demoted.
    NotVoter,
    /// The server is already a voter.
    AlreadyVoter,
    /// The healthy voters are not a quorum; for a demotion or removal, voters that are suspect or approved to stop do
    /// not count.
    NoQuorum { healthy: usize, quorum: usize },
    /// The healthy voters would not be a quorum after the change; for a demotion or removal, voters that are
    /// suspect or approved to stop do not count.
    QuorumAfter {
        /// How many healthy voters would be left.
        healthy: usize,
        quorum: usize,
    },
    /// The change would leave fewer voters than `min_quorum`.
    MinQuorum {
        /// How many voters would be left.
        voters: usize,
        min_quorum: usize,
    },
    /// The application reports no servers, so its list is not trusted and no server is removed.
    ApplicationKnowsNobody,
    /// The application does not know the leader, so its list is not trusted and no server is removed.
    ApplicationMissesLeader { leader: ServerId },
    /// The application failed to list its known servers, so no server is removed.
    ApplicationError { error: String },
    /// The application cannot tell whether the server is alive; only dead servers are removed.
    StatusUnknown,
    /// The server still responds to the leader, so it is kept even if it is reported dead or a new server
    /// claims its address.
    StillAnswers {
        /// The time since its last response.
        #[serde(with = "duration_text")]
        last_contact: Duration,
    },
    /// The cluster changed after the step was planned.
    Overtaken {
        /// The log index of the current configuration.
        index: LogIndex,
    },
    /// The state behind the step is older than one update interval, because the engine, the application or the
    /// promoter was slow.
    Outdated {
        #[serde(with = "duration_text")]
        age: Duration,
    },
    /// The application does not report the server as failed or left, so it is not removed.
    NotDead,
    /// The Raft engine returned an error for the change.
    EngineRefused { error: String },
    /// An operator cordoned the server.
    Cordoned { by: Actor, why: String },
    /// An operator drained the server.
    Drained { by: Actor, why: String },
    /// The server or the cluster is in a maintenance window, so autopilot leaves it unchanged.
    Maintenance {
        by: Actor,
        why: String,
        #[serde(with = "duration_text")]
        left: Duration,
    },
    /// An operator paused autopilot; it resumes when the pause expires.
    Paused {
        by: Actor,
        why: String,
        #[serde(with = "duration_text")]
        left: Duration,
    },
    /// The server was recently approved to stop, so it is not promoted or made leader.
    Leaving {
        /// How much longer it counts as stopped.
        #[serde(with = "duration_text")]
        left: Duration,
    },
    /// Autopilot already made `changes.max` changes within `changes.window`, or too many optional leadership transfers.
    RateLimit {
        #[serde(with = "duration_text")]
        left: Duration,
        max: usize,
        #[serde(with = "duration_text")]
        window: Duration,
    },
    /// `removal.budget` servers were already removed (for any reason) or demoted as unhealthy within
    /// `removal.window`.
    RemovalBudget {
        #[serde(with = "duration_text")]
        left: Duration,
        max: usize,
        #[serde(with = "duration_text")]
        window: Duration,
    },
    /// A voter was removed, or demoted as unhealthy, less than `removal.cool_down` ago.
    RemovalCoolDown {
        #[serde(with = "duration_text")]
        left: Duration,
        /// The length of the cool-down.
        #[serde(with = "duration_text")]
        required: Duration,
    },
    /// The removal would leave fewer voters than the cluster normally has; it proceeds once a replacement is promoted.
    Floor {
        /// How many voters would be left.
        voters: usize,
        /// The cluster's stable size.
        size: usize,
    },
    /// `removal.only_when_replaced` is enabled and no replacement has been promoted yet.
    NotReplaced {
        /// How many voters would be left.
        voters: usize,
        /// The cluster's stable size.
        size: usize,
    },
    /// The server takes over the vote of another.
    Replaces {
        /// The voter that is replaced.
        server: ServerId,
        /// Why that voter is replaced.
        why: String,
    },
    /// The server rejoined after autopilot removed it as unresponsive, and skips the stabilization time because its
    /// vote raises failure tolerance.
    Returned {
        /// The failure tolerance without its vote.
        before: usize,
        /// The failure tolerance once it and all other rejoined servers vote.
        after: usize,
    },
    /// Removals and demotions are suspended because the leader recently froze, saw its clock jump or lost
    /// contact with most servers.
    Suspended {
        cause: SuspensionCause,
        #[serde(with = "duration_text")]
        left: Duration,
    },
    /// The server has never been healthy but is catching up, so it is not removed.
    Joining {
        #[serde(with = "duration_text")]
        left: Duration,
    },
    /// Fewer than `health.witnesses` other servers report the server dead, or at least as many report it alive.
    NotCorroborated {
        /// How many servers report it dead.
        dead: usize,
        /// How many servers report it alive.
        alive: usize,
        /// How many must report it dead.
        required: usize,
    },
    /// The server became unhealthy `health.flap_limit` times recently; older failures count less.
    Flapping {
        #[serde(with = "duration_text")]
        left: Duration,
        /// The failure count. Each failure adds 1,000, and the count decays over time.
        count: u32,
    },
    /// The leader restored the health history from a previous leader's ledger.
    LedgerTaken {
        /// The maximum age of the history.
        #[serde(with = "duration_text")]
        age: Duration,
    },
    /// The leader discarded a previous leader's health history as foreign, corrupt or too old.
    LedgerRefused { error: String },
    /// The ledger is not loaded yet and may hold an operator override that forbids the step, so autopilot makes
    /// no changes.
    OrdersUnread { error: String },
    /// No other voter is eligible to lead, so leadership is not transferred.
    NoSuccessor,
    /// The limit on servers that are approved to stop at the same time is reached.
    TooManyLeaving { leaving: usize },
    /// No cluster state is available.
    NoState,
    /// The server is not a cluster member, so the cluster does not depend on it.
    NotMember,
    /// The drain is in progress: the server is still a voter or the leader.
    Draining,
    /// The drain is complete: the server is a non-voter and can be stopped.
    DrainDone,
    /// The result depends on these servers, and they did not persist a probe.
    Unproven { servers: Vec<ServerId> },
    /// Commits would have to wait for one of these servers, which took longer than `limit` to persist an entry.
    SlowDisk {
        servers: Vec<ServerId>,
        #[serde(with = "duration_text")]
        limit: Duration,
    },
    /// Another voter was approved to stop and has not restarted yet.
    StopHold {
        server: ServerId,
        /// When the approval expires at the latest.
        #[serde(with = "duration_text")]
        left: Duration,
    },
    /// The cluster cannot take writes; `alarm` is the code of the finding.
    Alarm { alarm: String, text: String },
    /// Leadership is transferred because the leader is `stalled` or `unreachable`.
    LeaderUnhealthy { leader: ServerId, why: String },
    /// The promoter proposed the demotion together with a promotion that cannot be made yet.
    AwaitsPromotion {
        /// The server to be promoted.
        server: ServerId,
    },
    /// The voter is running but has stalled or stopped responding, and the failure tolerance is higher without it.
    Hung {
        /// The failure tolerance with its vote.
        before: usize,
        /// The failure tolerance without the votes of all hung voters.
        after: usize,
    },
    /// The server is an outlier. As the reason for a step, it is about the leader, which transfers leadership.
    Outlier { leader: ServerId, why: String },
    /// The change was requested with the safety checks off.
    Forced,
    /// The step would lower the failure tolerance, because these two servers cannot reach each other.
    BrokenLink { from: ServerId, to: ServerId },
    /// The leader is an outlier, but no other voter would commit writes noticeably faster.
    NoGain,
    /// The promoter does not let the server lead at present.
    Ineligible {
        /// Whether it may still vote.
        may_vote: bool,
        /// The promoter's reason.
        rule: String,
    },
    /// The voter is not eligible, but keeps its vote until an eligible server can take it.
    TooFewEligible {
        /// The number of voters that must remain.
        voters: usize,
        /// The promoter's reason for the demotion.
        rule: String,
    },
    /// The demotion would leave fewer than three healthy voters, possibly because another server has failed.
    AwaitsRepair {
        /// The server that is unhealthy, not yet stable, or removed and not replaced.
        server: ServerId,
    },
    /// The voter has stopped, and is demoted so that the quorum survives another one's departure.
    MakesRoom {
        /// The server that is about to stop or leave.
        server: ServerId,
    },
    /// The server does not respond, but the application does not report it as failed yet.
    ReportedAlive,
    /// The voter does not respond. It has been replaced, or the failure tolerance is higher without it.
    Down {
        /// The failure tolerance with its vote.
        before: usize,
        /// The failure tolerance without the votes of all voters that are demoted with it.
        after: usize,
    },
    /// The promotion would raise the quorum but not the failure tolerance, because a failed voter would keep its vote.
    RaisesQuorum {
        /// The voter that has failed.
        server: ServerId,
        /// Why it keeps its vote.
        why: String,
    },
    /// The server was removed for silence, and now responds with its own id and this cluster's.
    RespondsAgain,
    /// The request was refused after it had made these changes, which stay.
    PartlyDone { changes: String, why: String },
    /// The leader is not removed, because its tombstone could not be stored first.
    NotStored { error: String },
    /// The server left or was removed on request, and may not join by itself.
    KeptOut,
    /// The request exceeds a limit, or would make the configuration invalid.
    InvalidRequest,
    /// The replicas differ, and no other running member has this server's state.
    LastWithState,
    /// The server's machine was listed for termination, so the cluster does not rely on it yet.
    Listed {
        server: ServerId,
        #[serde(with = "duration_text")]
        left: Duration,
    },
    /// A health check fails.
    #[serde(untagged)]
    Health(HealthReason),
}

impl Reason {
    /// The longest time for which this reason still applies, if it expires by itself.
    #[must_use]
    pub const fn left(&self) -> Option<Duration> {
        match self {
            Self::Probation { left, .. }
            | Self::Grace { left, .. }
            | Self::CoolDown { left, .. }
            | Self::Maintenance { left, .. }
            | Self::Paused { left, .. }
            | Self::RateLimit { left, .. }
            | Self::RemovalBudget { left, .. }
            | Self::RemovalCoolDown { left, .. }
            | Self::Suspended { left, .. }
            | Self::Joining { left }
            | Self::Leaving { left }
            | Self::StopHold { left, .. }
            | Self::Listed { left, .. }
            | Self::Flapping { left, .. } => Some(*left),
            _ => None,
        }
    }
}

/// Why the leader temporarily distrusts its own observations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum SuspensionCause {
    /// Two rounds were unusually far apart: the process or the machine froze, or the clock jumped.
    TimeGap,
    /// The leader was in contact with too few voters for a quorum, or most members stopped responding at once.
    CutOff,
}

impl fmt::Display for SuspensionCause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::TimeGap => "the leader froze or its clock jumped",
            Self::CutOff => "the leader lost contact with most servers",
        })
    }
}

/// Why a server is not a voter yet, and when that may change.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct BlockedBy {
    /// The first rule that blocks the promotion.
    pub reason: Reason,
    /// When the rule stops blocking if nothing else changes; `None` if unknown.
    #[serde(default)]
    pub earliest: Option<Time>,
}

impl BlockedBy {
    /// The stable name of the rule.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        self.reason.code()
    }
}

impl fmt::Display for BlockedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.reason.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_are_unique_kebab_case_with_health_last() {
        let mut codes = Reason::CODES.to_vec();
        assert!(codes.ends_with(HealthReason::CODES));
        let is_kebab_case = |code: &&str| code.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-');
        assert!(codes.iter().all(is_kebab_case), "{codes:?}");
        let total = codes.len();
        codes.sort_unstable();
        codes.dedup();
        assert_eq!(codes.len(), total);
    }
}
