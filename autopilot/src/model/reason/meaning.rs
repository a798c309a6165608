//! The name and the meaning of each reason: the one list from which the codes and the documentation are made.

use super::{HealthReason, Reason};

/// Makes, of one list, the table of codes and meanings and the function that finds a value's row in it. The
/// function is a match over all variants: one without a row does not compile.
macro_rules! meanings {
    ($name:ident { $($variant:pat => $code:literal, $meaning:literal;)* } $($inner:pat => $row:expr)?) => {
        impl $name {
            const ROWS: &[Row] = &[$(($code, $meaning)),*];

            const fn row(&self) -> Row {
                match self {
                    $($variant => ($code, $meaning),)*
                    $($inner => $row,)?
                }
            }
        }
    };
}

/// A code and what it means.
type Row = (&'static str, &'static str);

meanings! { Reason {
    Self::Policy { .. } => "policy", "the promoter wants it; its own words follow";
    Self::Stale => "stale", "the server is in the configuration and unknown to the application";
    Self::Failed { .. } => "failed", "the application knows the server and reports it as down or gone";
    Self::Requested => "requested", "a person or the application asked for it";
    Self::Healthy => "healthy", "every health rule holds";
    Self::Probation { .. } => "probation", "healthy, but not for `server_stabilization_time` without a break yet";
    Self::Grace { .. } => "grace", "dead, but not for `server_stabilization_time` yet, and nobody asked for its removal";
    Self::NextRound => "next-round", "nothing speaks against it; members are changed in a later round";
    Self::OneStepAtATime { .. } => "one-step-at-a-time", "another step comes first";
    Self::CoolDown { .. } => "cool-down", "the same step failed a moment ago and is not repeated at once";
    Self::NotWanted { .. } => "not-wanted", "the promoter did not ask for it";
    Self::NeverVotes { .. } => "never-votes", "the promoter says that this server must never vote";
    Self::KeptByPolicy { .. } => "kept-by-policy", "the promoter wants the dead server to stay";
    Self::PromoterFault { .. } => "promoter-fault", "the promoter panicked, did not answer or asked for nonsense; that part of its answer is ignored";
    Self::NotLeader => "not-leader", "this server does not lead, or not in the term in which autopilot was started";
    Self::LeaderNotMember { .. } => "leader-not-member", "the leader is no member of the configuration, as one that is taking itself out, so nothing is removed";
    Self::LeaderNotReady => "leader-not-ready", "the leader has not committed an entry of its own term yet";
    Self::ChangeInProgress { .. } => "change-in-progress", "an earlier change of members is not committed yet";
    Self::ReconciliationDisabled => "reconciliation-disabled", "changes by autopilot are switched off";
    Self::CleanupDisabled => "cleanup-disabled", "`cleanup_dead_servers` is off";
    Self::NoConfig => "no-config", "the application gave no configuration, so nothing is changed";
    Self::Unsupported { .. } => "unsupported", "the engine cannot do this";
    Self::IsLeader => "is-leader", "it is the leader, which autopilot never demotes or removes";
    Self::IsStaging => "is-staging", "the engine is catching it up on its own";
    Self::NotVoter => "not-voter", "it does not vote, so it can neither lead nor lose its vote";
    Self::AlreadyVoter => "already-voter", "it votes already";
    Self::NoQuorum { .. } => "no-quorum", "fewer voters are healthy than make a quorum, so nothing can be committed; where a vote is taken away, those in doubt and those told that they may stop do not count";
    Self::QuorumAfter { .. } => "quorum-after", "fewer healthy voters than make a quorum would be left; where a vote is taken away, those in doubt and those told that they may stop do not count";
    Self::MinQuorum { .. } => "min-quorum", "fewer voters than `min_quorum` would be left";
    Self::ApplicationKnowsNobody => "application-knows-nobody", "the application reports no servers at all, so nothing is removed";
    Self::ApplicationMissesLeader { .. } => "application-misses-leader", "the application does not know the leader, so nothing is removed";
    Self::ApplicationError { .. } => "application-error", "the application did not say which servers it knows, so nothing is removed";
    Self::StatusUnknown => "status-unknown", "the application cannot tell whether the server is alive; only the dead are removed";
    Self::StillAnswers { .. } => "still-answers", "the server answers the leader, so it stays, whatever the application or a newcomer at its address says";
    Self::Overtaken { .. } => "overtaken", "the cluster is not any more what the step was proposed for";
    Self::Outdated { .. } => "outdated", "what the step rests on was seen longer than an update interval ago, since the engine, the application or the promoter took their time";
    Self::NotDead => "not-dead", "the application does not report the server as down or gone, so it stays";
    Self::EngineRefused { .. } => "engine-refused", "the engine did not make the change";
    Self::Cordoned { .. } => "cordoned", "somebody ordered that the server gets neither a vote nor leadership";
    Self::Drained { .. } => "drained", "somebody ordered that the server gives its vote and leadership away";
    Self::Maintenance { .. } => "maintenance", "somebody works on the server or the cluster in a maintenance window, so it is left alone";
    Self::Paused { .. } => "paused", "somebody paused autopilot; it goes on by itself";
    Self::Leaving { .. } => "leaving", "it was told a moment ago that it may stop, so it gets neither a vote nor leadership";
    Self::RateLimit { .. } => "rate-limit", "`changes.max` steps were taken within `changes.window`";
    Self::RemovalBudget { .. } => "removal-budget", "`removal.budget` servers were removed, or lost their vote for being unhealthy, within `removal.window`, for whatever cause";
    Self::RemovalCoolDown { .. } => "removal-cool-down", "a voter was removed, or lost its vote for being unhealthy, less than `removal.cool_down` ago";
    Self::Floor { .. } => "floor", "fewer voters would be left than the largest number that was seen stable; it goes once another server votes in its place";
    Self::NotReplaced { .. } => "not-replaced", "`removal.only_when_replaced` is on and nobody votes in its place yet";
    Self::Replaces { .. } => "replaces", "it takes the vote of another server, in one step";
    Self::Returned { .. } => "returned", "it is back after autopilot removed it for its silence, and gets its vote without a probation, since more servers may fail then";
    Self::Suspended { .. } => "suspended", "the leader was paused, its clock jumped, or it was cut off from most servers a moment ago, so nothing is taken away";
    Self::Joining { .. } => "joining", "it has never been healthy yet and makes progress, so it is not removed";
    Self::NotCorroborated { .. } => "not-corroborated", "fewer than `health.witnesses` other servers call it dead, or more of them hear from it";
    Self::Flapping { .. } => "flapping", "it turned unhealthy `health.flap_limit` times lately, the older ones counting less";
    Self::LedgerTaken { .. } => "ledger-taken", "an earlier leader left its health history, and this one goes on from there";
    Self::LedgerRefused { .. } => "ledger-refused", "the health history of an earlier leader is foreign, corrupt or too old, so this one starts without it";
    Self::OrdersUnread { .. } => "orders-unread", "the application did not yet say what an earlier leader left, and an order in it may forbid the step, so nothing is changed";
    Self::NoSuccessor => "no-successor", "no other voter is fit to lead, so leadership stays";
    Self::TooManyLeaving { .. } => "too-many-leaving", "so many servers were told a moment ago that they may stop that no more can be remembered";
    Self::NoState => "no-state", "nothing is known about the cluster now";
    Self::NotMember => "not-member", "it is no member, so nothing depends on it";
    Self::Draining => "draining", "it still votes or leads; its vote and leadership are being given away";
    Self::DrainDone => "drain-done", "a drained server has neither vote nor leadership any more and may be stopped";
    Self::Unproven { .. } => "unproven", "a server on which the result depends did not persist the entry of a write probe";
    Self::SlowDisk { .. } => "slow-disk", "after the stop, every commit would wait for a server that takes more than 1 s to persist an entry";
    Self::StopHold { .. } => "stop-hold", "another voter was approved to stop and has not restarted yet";
    Self::Alarm { .. } => "alarm", "the engine reports that the cluster cannot take writes, or a joint configuration is unfinished";
    Self::LeaderUnhealthy { .. } => "leader-unhealthy", "leadership moves because the leader is `stalled` or `unreachable`";
} Self::Health(reason) => reason.row() }

meanings! { HealthReason {
    Self::NoLeader => "no-leader", "there is no leader's log to compare with, so nobody is called healthy";
    Self::NotAlive { .. } => "not-alive", "the application does not report the server as alive";
    Self::NoStats { .. } => "no-stats", "nothing was measured for three rounds, or ever";
    Self::NoContact => "no-contact", "the leader has never heard from the server";
    Self::LastContact { .. } => "last-contact", "the leader has not heard from the server for `last_contact_threshold`";
    Self::LastTerm { .. } => "last-term", "the last entry of its log is from another term than the leader's last entry";
    Self::TrailingLogs { .. } => "trailing-logs", "its log is more than `max_trailing_logs` entries behind the leader's";
    Self::RecentMisses { .. } => "recent-misses", "this measurement is good, but `health.bad_samples` of the last `health.samples` were not";
    Self::Stalled { .. } => "stalled", "it is behind and has persisted nothing for the stall timeout, as with a hung disk";
    Self::Unreachable { .. } => "unreachable", "it is the leader, and most followers cannot connect to it";
} }

impl Reason {
    /// Every code with its meaning, as a sentence without a full stop; the codes of health last. Stable:
    /// codes are added, never renamed.
    pub const MEANINGS: &[(&str, &str)] = &Self::rows();

    /// Every code, those of [`HealthReason`] last.
    pub const CODES: &[&str] = &codes::<{ Self::MEANINGS.len() }>(Self::MEANINGS);

    /// The stable name of the rule that decided.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        self.row().0
    }

    /// What a code means.
    #[must_use]
    pub const fn meaning(&self) -> &'static str {
        self.row().1
    }

    const fn rows() -> [Row; Self::ROWS.len() + HealthReason::ROWS.len()] {
        let mut rows = [("", ""); Self::ROWS.len() + HealthReason::ROWS.len()];
        let mut at = 0;
        while at < rows.len() {
            rows[at] = match at.checked_sub(Self::ROWS.len()) {
                None => Self::ROWS[at],
                Some(at) => HealthReason::ROWS[at],
            };
            at += 1;
        }
        rows
    }
}

impl HealthReason {
    /// Every code, in the order in which the rules are applied. Stable: codes are added, never renamed.
    pub const CODES: &[&str] = &codes::<{ Self::ROWS.len() }>(Self::ROWS);

    /// The stable name of the rule.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        self.row().0
    }
}

const fn codes<const COUNT: usize>(rows: &[Row]) -> [&'static str; COUNT] {
    let mut codes = [""; COUNT];
    let mut at = 0;
    while at < COUNT {
        codes[at] = rows[at].0;
        at += 1;
    }
    codes
}
