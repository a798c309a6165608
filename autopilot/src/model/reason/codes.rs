//! The stable code, meaning and remedy of each reason. `docs/reference/reasons.md` is generated from this list.

use super::{HealthReason, Reason};

/// Generates the table of codes and meanings, and the function that returns a value's row. The function is an
/// exhaustive match, so a variant without a row does not compile. Remedies appear only in the manual.
macro_rules! meanings {
    (
        $name:ident { $($variant:pat => $code:literal, $meaning:literal $(, remedy: $remedy:literal)?;)* }
        $($inner:pat => $row:expr)?
    ) => {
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
    Self::Policy { .. } => "policy", "the promoter proposed the change; the text is the promoter's own reason";
    Self::Stale => "stale", "the server is in the Raft configuration but unknown to the application";
    Self::Failed { .. } => "failed", "the application reports the server as failed or left",
        remedy: "restart or replace the server";
    Self::Requested => "requested", "an operator or the application requested the change";
    Self::Healthy => "healthy", "the server counts as healthy";
    Self::Probation { .. } => "probation", "the server is healthy, but has not yet been continuously healthy for `server_stabilization_time`";
    Self::Grace { .. } => "grace", "the server has been dead for less than its grace period, and its removal was not requested",
        remedy: "wait, or run `autopilot force-leave`";
    Self::NextRound => "next-round", "the change is allowed and waits for a later reconciliation round";
    Self::OneStepAtATime { .. } => "one-step-at-a-time", "another change comes first; autopilot makes one at a time";
    Self::CoolDown { .. } => "cool-down", "the same step failed recently and is retried after a delay";
    Self::NotWanted { .. } => "not-wanted", "the promoter did not select the server as a voter",
        remedy: "if unintended, change the policy or the server's tags";
    Self::NeverVotes { .. } => "never-votes", "the promoter never allows the server to vote, as with a read replica",
        remedy: "if unintended, change the policy or the server's tags";
    Self::KeptByPolicy { .. } => "kept-by-policy", "the promoter vetoed the removal of a dead server, or a change to a hung or slow one",
        remedy: "if unintended, change the policy or the server's tags";
    Self::PromoterFault { .. } => "promoter-fault", "the promoter panicked, timed out or proposed an invalid change; that part of its result is ignored",
        remedy: "fix the promoter";
    Self::NotLeader => "not-leader", "this server is not the leader, or not in the term in which autopilot was started",
        remedy: "ask the leader";
    Self::LeaderNotMember { .. } => "leader-not-member", "the leader is not in the Raft configuration, as while it removes itself, so no server is removed";
    Self::LeaderNotReady => "leader-not-ready", "the leader has not committed an entry in its own term yet";
    Self::ChangeInProgress { .. } => "change-in-progress", "an earlier membership change is not committed yet";
    Self::ReconciliationDisabled => "reconciliation-disabled", "reconciliation is disabled, so it takes no step",
        remedy: "call `Autopilot::enable_reconciliation`, or pass `--act` to the watcher";
    Self::CleanupDisabled => "cleanup-disabled", "`cleanup_dead_servers` is disabled",
        remedy: "run `set-config --cleanup-dead-servers`, or `operator raft remove-peer`";
    Self::NoConfig => "no-config", "the application provided no autopilot configuration, so reconciliation takes no step",
        remedy: "return one from `ApplicationIntegration::config`";
    Self::Unsupported { .. } => "unsupported", "the Raft engine does not support the operation";
    Self::IsLeader => "is-leader", "the server is the leader, which no automatic step demotes or removes",
        remedy: "to stop it, first run `operator raft transfer-leader`";
    Self::IsStaging => "is-staging", "the server is staging: the Raft engine catches it up and promotes it";
    Self::NotVoter => "not-voter", "the server is a non-voter, so it cannot lead or be demoted";
    Self::AlreadyVoter => "already-voter", "the server is already a voter";
    Self::NoQuorum { .. } => "no-quorum", "the healthy voters are not a quorum; for a demotion or removal, voters that are suspect or approved to stop do not count",
        remedy: "bring voters back; if they are lost, run `operator raft recover`";
    Self::QuorumAfter { .. } => "quorum-after", "the healthy voters would not be a quorum after the change; for a demotion or removal, voters that are suspect or approved to stop do not count",
        remedy: "bring the unhealthy voters back, or add a server";
    Self::MinQuorum { .. } => "min-quorum", "the change would leave fewer voters than `min_quorum`",
        remedy: "add a server, or lower `min_quorum`";
    Self::ApplicationKnowsNobody => "application-knows-nobody", "the application reports no servers, so its list is not trusted and no server is removed",
        remedy: "fix the application's `known_servers`";
    Self::ApplicationMissesLeader { .. } => "application-misses-leader", "the application does not know the leader, so its list is not trusted and no server is removed",
        remedy: "fix the application's `known_servers`";
    Self::ApplicationError { .. } => "application-error", "the application failed to list its known servers, so no server is removed",
        remedy: "fix the application's `known_servers`";
    Self::StatusUnknown => "status-unknown", "the application cannot tell whether the server is alive; only dead servers are removed",
        remedy: "if it is gone, run `operator raft remove-peer`";
    Self::StillAnswers { .. } => "still-answers", "the server still responds to the leader, so it is kept even if it is reported dead or a new server claims its address",
        remedy: "stop the server, or check the failure detector";
    Self::LastWithState => "last-with-state", "the replicas differ, and no other running member has this server's state, so it stays a member",
        remedy: "choose the state to keep: `operator raft verify --keep NAME`, or give this one up with `leave --force` or `operator raft remove-peer --force`";
    Self::Overtaken { .. } => "overtaken", "the cluster changed after the step was planned",
        remedy: "if you ran `apply`, run `plan` again";
    Self::Outdated { .. } => "outdated", "the state behind the step is older than one update interval, because the engine, the application or the promoter was slow",
        remedy: "if it recurs, raise the update interval";
    Self::NotDead => "not-dead", "no removal is planned, usually because the application does not report the server as failed or left";
    Self::EngineRefused { .. } => "engine-refused", "the Raft engine returned an error for the change",
        remedy: "fix the reported error if it persists";
    Self::Cordoned { .. } => "cordoned", "an operator cordoned the server, so autopilot does not promote it or make it leader",
        remedy: "run `uncordon` to undo it";
    Self::Drained { .. } => "drained", "an operator drained the server, so it gives up its vote and leadership",
        remedy: "run `uncordon` to undo it";
    Self::Maintenance { .. } => "maintenance", "the server or the cluster is in a maintenance window, so the step waits",
        remedy: "wait, or run `maintenance --end [SERVER]`";
    Self::Paused { .. } => "paused", "an operator paused autopilot; it resumes when the pause expires",
        remedy: "wait, or run `resume`";
    Self::Leaving { .. } => "leaving", "the server was recently approved to stop, so autopilot does not promote it or make it leader",
        remedy: "restart it, or run `uncordon`";
    Self::RateLimit { .. } => "rate-limit",
        "autopilot already made `changes.max` changes within `changes.window`, or two optional leadership transfers within 20 minutes",
        remedy: "wait, or raise `changes.max` with `set-config --json`; 0 turns both limits off";
    Self::RemovalBudget { .. } => "removal-budget", "`removal.budget` servers were already removed within `removal.window`, for any reason, or have lost their votes and are still down",
        remedy: "wait, or run `operator raft remove-peer`";
    Self::RemovalCoolDown { .. } => "removal-cool-down", "a voter was removed, or demoted as unhealthy, less than `removal.cool_down` ago",
        remedy: "wait, or run `operator raft remove-peer`";
    Self::Floor { .. } => "floor", "the removal would leave fewer voters than should vote; it proceeds once a replacement is promoted",
        remedy: "add a server, run `operator raft remove-peer`, or set `min_quorum`";
    Self::NotReplaced { .. } => "not-replaced", "`removal.only_when_replaced` is enabled and no replacement has been promoted yet",
        remedy: "add a server";
    Self::Replaces { .. } => "replaces", "the server takes over the vote of another";
    Self::Returned { .. } => "returned", "the server is back after autopilot demoted or removed it as unresponsive, and skips probation because its vote raises failure tolerance";
    Self::Suspended { .. } => "suspended", "removals and demotions are suspended because the leader recently froze, saw its clock jump or lost contact with most servers",
        remedy: "if it recurs, check the leader's machine and network";
    Self::Joining { .. } => "joining", "the server has never been healthy but is catching up, so it is not removed";
    Self::NotCorroborated { .. } => "not-corroborated", "fewer than `health.witnesses` other servers report the server dead, or at least as many report it alive",
        remedy: "check the link from the leader, or lower `health.witnesses`";
    Self::Flapping { .. } => "flapping", "the server became unhealthy `health.flap_limit` times recently; older failures count less",
        remedy: "check its disk and network";
    Self::LedgerTaken { .. } => "ledger-taken", "the leader restored the health history of a previous leader";
    Self::LedgerRefused { .. } => "ledger-refused", "the leader discarded a previous leader's health history as foreign, corrupt or too old";
    Self::OrdersUnread { .. } => "orders-unread", "the ledger is not loaded yet and may hold an operator override that forbids the step",
        remedy: "if it persists, check the application's `load_ledger`";
    Self::NoSuccessor => "no-successor", "no other voter is eligible to lead, so leadership is not transferred",
        remedy: "repair, uncordon or add a voter";
    Self::TooManyLeaving { .. } => "too-many-leaving", "the limit on servers that are approved to stop at the same time is reached",
        remedy: "retry after the restart";
    Self::NoState => "no-state", "no cluster state is available",
        remedy: "retry on the leader";
    Self::NotMember => "not-member", "the server is not a cluster member, so the cluster does not depend on it";
    Self::Draining => "draining", "the drain is in progress: the server is still a voter or the leader";
    Self::DrainDone => "drain-done", "the drain is complete: the server is a non-voter and can be stopped";
    Self::Unproven { .. } => "unproven", "a server on which the result depends did not persist the entry of a write probe",
        remedy: "check its disk and network";
    Self::SlowDisk { .. } => "slow-disk", "after the stop, every commit would wait for a server that takes more than 1 s to persist an entry",
        remedy: "check that server's disk";
    Self::StopHold { .. } => "stop-hold", "another voter was approved to stop and has not restarted yet",
        remedy: "retry after the restart, or add a server";
    Self::Listed { .. } => "listed", "the server's machine was listed for termination in the last 15 minutes, so it votes only as a last resort and does not lead",
        remedy: "add a server, or wait";
    Self::Alarm { .. } => "alarm", "the engine reports that the cluster cannot take writes, or a joint configuration is unfinished",
        remedy: "see the finding that the message names";
    Self::LeaderUnhealthy { .. } => "leader-unhealthy", "leadership is transferred because the leader is `stalled`, `unreachable`, `not-ready` or has `low-disk-space`",
        remedy: "check its disk and network";
    Self::AwaitsPromotion { .. } => "awaits-promotion", "the promoter proposed the demotion together with a promotion that cannot be made yet",
        remedy: "run `explain` for the server to be promoted";
    Self::Hung { .. } => "hung", "the voter is running but stays unhealthy, and the failure tolerance is higher without its vote",
        remedy: "check its disk, or restart it";
    Self::Outlier { .. } => "outlier", "the server is much slower than is typical, or cannot reach a member that others reach",
        remedy: "check its disk and network";
    Self::Forced => "forced", "an operator or the application requested the change, and skipped the safety checks";
    Self::BrokenLink { .. } => "broken-link", "the step would weaken the cluster, because one server cannot reach another",
        remedy: "check firewalls, routes and the MTU";
    Self::NoGain => "no-gain", "the leader is an outlier, but no other voter would commit writes noticeably faster";
    Self::Ineligible { .. } => "ineligible", "the promoter does not let the server vote, or lead, at present",
        remedy: "if unintended, change the policy or the server's tags";
    Self::TooFewEligible { .. } => "too-few-eligible", "the voter is not eligible, but its demotion would leave the cluster weaker than the promoter asks for",
        remedy: "add eligible servers, or `drain` the voter";
    Self::AwaitsRepair { .. } => "awaits-repair", "the demotion would leave fewer than three healthy voters while another server has failed or is not yet stable",
        remedy: "bring that server back, replace it, or remove it on request";
    Self::MakesRoom { .. } => "makes-room", "the voter has stopped, and is demoted so that another can stop or leave without ending the quorum";
    Self::ReportedAlive => "reported-alive", "the server does not respond, but the application does not report it as failed yet",
        remedy: "wait for the report, or remove the server by its id";
    Self::Down { .. } => "down", "the voter does not respond, and has been replaced or lowers the failure tolerance; it stays a non-voter until it returns or is removed",
        remedy: "start the server again, or replace it";
    Self::RaisesQuorum { .. } => "raises-quorum", "the promotion would raise the quorum but not the failure tolerance, because a failed voter would keep its vote",
        remedy: "bring that voter back, or resolve the named cause";
    Self::RespondsAgain => "responds-again", "the server was removed for silence, and now responds with its own id and this cluster's";
    Self::PartlyDone { .. } => "partly-done", "the request was refused after it had made the listed changes, which stay",
        remedy: "resolve the named cause, and repeat the request";
    Self::NotStored { .. } => "not-stored", "the leader is not removed, because its tombstone could not be stored first",
        remedy: "repeat the request, or transfer leadership first";
    Self::KeptOut => "kept-out", "the server left or was removed on request, and may not join by itself before it restarts",
        remedy: "add it explicitly";
    Self::InvalidRequest => "invalid-request", "the request exceeds a limit, or would make the configuration invalid",
        remedy: "correct the request";
} Self::Health(reason) => reason.row() }

meanings! { HealthReason {
    Self::NoLeader => "no-leader", "there is no leader's log to compare with, so no server counts as healthy",
        remedy: "if it persists, bring a quorum of voters back";
    Self::OnFollower => "on-follower", "health is unknown, because only the leader measures it",
        remedy: "ask the leader";
    Self::ApplicationFailing => "application-failing", "health is unknown, because the application has not listed its servers for three rounds",
        remedy: "fix the application's `known_servers`";
    Self::NotAlive { .. } => "not-alive", "the application does not report the server as alive",
        remedy: "restart or replace the server";
    Self::NoStats { .. } => "no-stats", "the server has no statistics, or none from the last three rounds",
        remedy: "check that it runs and is reachable";
    Self::NoContact => "no-contact", "the leader has never had contact with the server",
        remedy: "check that it runs and is reachable";
    Self::LastContact { .. } => "last-contact", "the leader has had no contact with the server for longer than its limit, which derives from `last_contact_threshold`",
        remedy: "check the server and its network, or raise the threshold";
    Self::LastTerm { .. } => "last-term", "the server's last log term differs from the leader's";
    Self::TrailingLogs { .. } => "trailing-logs", "the server's log is further behind the leader's than its limit, which derives from `max_trailing_logs`",
        remedy: "if it does not catch up, check its disk or raise the limit";
    Self::RecentMisses { .. } => "recent-misses", "the latest health check passed, but `health.bad_samples` of the last `health.samples` failed";
    Self::Stalled { .. } => "stalled", "the server is behind and has persisted nothing for the stall timeout, as with a hung disk",
        remedy: "check that server's disk";
    Self::Unreachable { .. } => "unreachable", "most of the other voters that tried cannot connect to the server",
        remedy: "check firewalls, routes and the MTU";
    Self::NotReady { .. } => "not-ready", "the server reports that it cannot serve requests, as with a hung or diverged state machine",
        remedy: "fix the reported cause, or restart it";
    Self::LowDiskSpace { .. } => "low-disk-space", "the server reports too little disk space to take writes",
        remedy: "free disk space";
    Self::Stopping => "stopping", "the server has begun to stop, so it does not count towards the quorum that another stop needs";
} }

impl Reason {
    /// Every code with its meaning, as a sentence without a full stop; health codes come last. Stable:
    /// codes are added, never renamed.
    pub const MEANINGS: &[(&str, &str)] = &Self::rows();

    /// Every code, those of [`HealthReason`] last.
    pub const CODES: &[&str] = &codes::<{ Self::MEANINGS.len() }>(Self::MEANINGS);

    /// The stable name of the rule that decided.
    #[must_use]
    pub const fn code(&self) -> &'static str {
        self.row().0
    }

    /// A description of the code.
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
