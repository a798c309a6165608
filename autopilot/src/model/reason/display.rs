//! The text of each reason: a lower-case phrase that callers put after a colon or in parentheses.

use std::fmt;

use raft_types::ServerId;

use super::duration_text::short;
use super::{HealthReason, Reason};

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy { promoter, text } if text.is_empty() => {
                write!(f, "proposed by promoter {promoter}")
            }
            Self::Policy { text, .. } => f.write_str(text),
            Self::Failed { status } => HealthReason::NotAlive { status: *status }.fmt(f),
            Self::Requested => f.write_str("on request"),
            Self::Healthy => f.write_str("all health checks pass"),
            Self::Probation { left, required } => {
                let (left, required) = (short(*left), short(*required));
                write!(f, "probation, {left} left of {required}")
            }
            Self::Grace { left, required } => {
                let (left, required) = (short(*left), short(*required));
                write!(f, "grace period, {left} left of {required}")
            }
            Self::NextRound => f.write_str("waiting for the next reconciliation round"),
            Self::OneStepAtATime { first } => write!(f, "waiting for the change to server {first}"),
            Self::CoolDown { left, error } => {
                write!(f, "last attempt failed ({error}), retrying in {}", short(*left))
            }
            Self::NotWanted { .. } => f.write_str("not selected by the promotion policy"),
            Self::NeverVotes { node_type, .. } => write!(f, "not eligible to vote (node type {node_type})"),
            Self::KeptByPolicy { text, .. } => write!(f, "kept by policy{}", nested(text)),
            Self::PromoterFault { promoter, fault } => {
                write!(f, "error in promoter {promoter}{}", nested(fault))
            }
            Self::NotLeader => f.write_str("this server is not the leader in the expected term"),
            Self::LeaderNotMember { leader } => write!(f, "leader {leader} is not in the Raft configuration"),
            Self::LeaderNotReady => f.write_str("the leader has not committed an entry in its term yet"),
            Self::ChangeInProgress { index } => {
                write!(f, "the membership change at index {index} is not committed yet")
            }
            Self::ReconciliationDisabled => f.write_str("autopilot reconciliation is disabled"),
            Self::CleanupDisabled => f.write_str("cleanup_dead_servers is disabled"),
            Self::NoConfig => f.write_str("the application provided no autopilot configuration"),
            Self::Unsupported { what } => write!(f, "the Raft engine cannot {what}"),
            Self::IsLeader => f.write_str("it is the leader"),
            Self::IsStaging => f.write_str("staging, the Raft engine is catching it up"),
            Self::NotVoter => f.write_str("not a voter"),
            Self::AlreadyVoter => f.write_str("already a voter"),
            Self::NoQuorum { healthy, quorum } => {
                write!(f, "no quorum ({}, {quorum} needed)", count(*healthy, "healthy voter"))
            }
            Self::QuorumAfter { healthy, quorum } => {
                let left = count(*healthy, "healthy voter");
                write!(f, "would leave {left}, quorum is {quorum}")
            }
            Self::MinQuorum { voters, min_quorum } => {
                write!(f, "would leave {}, min_quorum is {min_quorum}", count(*voters, "voter"))
            }
            Self::ApplicationKnowsNobody => f.write_str("the application reports no servers"),
            Self::ApplicationMissesLeader { leader } => {
                write!(f, "the application does not know the leader {leader}")
            }
            Self::ApplicationError { error } => write!(f, "failed to list known servers{}", nested(error)),
            Self::StillAnswers { last_contact } => {
                write!(f, "still responding to the leader (last contact {} ago)", short(*last_contact))
            }
            Self::LastWithState => f.write_str(
                "it stays a member, because the replicas differ and no other running member has its state; choose the state \
                 to keep, or force its removal to give that state up",
            ),
            Self::Overtaken { index } => {
                write!(f, "the cluster changed after the step was planned (configuration index {index})")
            }
            Self::Outdated { age } => {
                write!(f, "the cluster state is too old to act on (observed {} ago)", short(*age))
            }
            Self::EngineRefused { error } => write!(f, "Raft engine error{}", nested(error)),
            Self::Health(reason) => reason.fmt(f),
            _ => override_or_limit(self, f),
        }
    }
}

/// Formats the reasons about liveness, operator overrides and limits.
fn override_or_limit(reason: &Reason, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match reason {
        Reason::Stale => f.write_str("unknown to the application"),
        Reason::StatusUnknown => f.write_str("liveness unknown"),
        Reason::NotDead => f.write_str("not reported as failed"),
        Reason::Cordoned { by, why } => write!(f, "cordoned by {by}{}", parenthesized(why)),
        Reason::Drained { by, why } => write!(f, "drained by {by}{}", parenthesized(why)),
        Reason::Maintenance { by, why, left } => {
            write!(f, "maintenance by {by}{}, {} left", parenthesized(why), short(*left))
        }
        Reason::Paused { by, why, left } => {
            write!(f, "paused by {by}{}, {} left", parenthesized(why), short(*left))
        }
        Reason::Leaving { left } => write!(f, "approved to stop, {} left", short(*left)),
        Reason::RateLimit { left, max, window } => write!(
            f,
            "rate limit of {} per {} reached, next change in {}",
            count(*max, "change"),
            short(*window),
            short(*left)
        ),
        Reason::RemovalBudget { left, max, window } => write!(
            f,
            "removal budget of {} per {} used up, next removal in {}",
            count(*max, "server"),
            short(*window),
            short(*left)
        ),
        Reason::RemovalCoolDown { left, required } => {
            write!(f, "cool-down after the last voter removal, {} left of {}", short(*left), short(*required))
        }
        Reason::Suspended { cause, left } => {
            write!(f, "removals and demotions suspended because {cause}, {} left", short(*left))
        }
        Reason::Joining { left } => {
            write!(f, "still catching up, protected from removal for another {}", short(*left))
        }
        Reason::NotCorroborated { dead, alive, required } => write!(
            f,
            "failure unconfirmed ({dead} servers report it dead, {alive} alive; needs {required} and a majority)"
        ),
        Reason::Flapping { left, count } => {
            write!(f, "flapping (about {} recent failures), {} left", count / 1_000, short(*left))
        }
        Reason::LedgerTaken { age } => {
            write!(f, "restored a previous leader's health history (at most {} old)", short(*age))
        }
        Reason::LedgerRefused { error } => {
            write!(f, "discarded a previous leader's health history{}", nested(error))
        }
        Reason::OrdersUnread { error } => {
            write!(f, "operator overrides are not loaded yet{}", nested(error))
        }
        Reason::NoSuccessor => f.write_str("no other voter is eligible to lead"),
        Reason::TooManyLeaving { leaving } => {
            write!(f, "too many servers are already approved to stop ({leaving})")
        }
        Reason::NoState => f.write_str("no cluster state is available"),
        Reason::NotMember => f.write_str("not a cluster member"),
        Reason::Draining => f.write_str("drain in progress, still a voter"),
        Reason::DrainDone => f.write_str("drain complete, safe to stop"),
        other => voter_count(other, f),
    }
}

/// Formats the reasons about the number of voters.
fn voter_count(reason: &Reason, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match reason {
        Reason::Floor { voters, size } => {
            write!(f, "would leave {} instead of {size}, waiting for a replacement", count(*voters, "voter"))
        }
        Reason::NotReplaced { voters, size } => {
            write!(f, "not replaced yet, would leave {} instead of {size}", count(*voters, "voter"))
        }
        Reason::Replaces { server, why } => write!(f, "takes over from {server}{}", nested(why)),
        Reason::Returned { before, after } => {
            write!(f, "back after a failure, and its vote raises failure tolerance from {before} to {after}")
        }
        other => commit_ability(other, f),
    }
}

/// Formats the reasons about the ability to commit.
fn commit_ability(reason: &Reason, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let list = |servers: &[ServerId]| servers.iter().map(ServerId::as_str).collect::<Vec<_>>().join(", ");
    match reason {
        Reason::Unproven { servers } => write!(f, "{} did not persist a test write in time", list(servers)),
        Reason::SlowDisk { servers, limit } => {
            let servers = list(servers);
            let limit = short(*limit);
            write!(f, "commits would wait for the slow disk of {servers} (more than {limit} per write)")
        }
        Reason::Listed { server, left } => write!(
            f,
            "{server} was listed for termination, so the cluster does not rely on it for another {}",
            short(*left)
        ),
        Reason::StopHold { server, left } => write!(
            f,
            "{server} was approved to stop; that hold ends when it has restarted or is uncordoned, or in {}",
            short(*left)
        ),
        Reason::Alarm { text, .. } => f.write_str(text),
        Reason::LeaderUnhealthy { leader, why } => write!(f, "leader {leader} is unhealthy{}", nested(why)),
        Reason::AwaitsPromotion { server } => write!(f, "waiting for the promotion of {server}"),
        Reason::Hung { before, after } => {
            write!(f, "hung, and failure tolerance rises from {before} to {after} without it")
        }
        Reason::Outlier { leader, why } => write!(f, "server {leader} is an outlier{}", nested(why)),
        Reason::BrokenLink { from, to } => write!(f, "{from} cannot reach {to}"),
        Reason::AwaitsRepair { server } => {
            write!(f, "would leave fewer than three healthy voters before {server} is stable or replaced")
        }
        Reason::MakesRoom { server } => write!(f, "it has stopped, and {server} is about to"),
        Reason::ReportedAlive => {
            f.write_str("it does not respond, but the application still reports it as alive")
        }
        Reason::Down { before, after } if after > before => {
            write!(f, "down, and failure tolerance rises from {before} to {after} without the failed voters")
        }
        Reason::Down { .. } => f.write_str("down, and another server has taken its place"),
        Reason::RaisesQuorum { server, why } => {
            write!(f, "would only raise the quorum while {server} keeps its vote{}", nested(why))
        }
        Reason::RespondsAgain => f.write_str("it was removed for silence, and responds again"),
        Reason::PartlyDone { changes, why } => write!(f, "{why}; already done: {changes}"),
        Reason::NotStored { error } => write!(f, "its tombstone could not be stored: {error}"),
        Reason::KeptOut | Reason::InvalidRequest => f.write_str(reason.meaning()),
        Reason::Forced => f.write_str("forced on request, without the safety checks"),
        Reason::TooFewEligible { voters, rule } => {
            write!(f, "fewer than {voters} healthy servers are eligible to vote{}", nested(rule))
        }
        Reason::Ineligible { may_vote, rule } => {
            write!(f, "not eligible to {}{}", if *may_vote { "lead" } else { "vote" }, nested(rule))
        }
        Reason::NoGain => f.write_str("no other voter would commit writes noticeably faster"),
        other => f.write_str(other.code()),
    }
}

fn parenthesized(why: &str) -> String {
    if why.is_empty() { String::new() } else { format!(" ({why})") }
}

/// Formats a nested text: in parentheses, or after a comma if it has parentheses of its own.
fn nested(text: &str) -> String {
    if text.contains('(') { format!(", {text}") } else { parenthesized(text) }
}

/// Formats a count with its noun: `1 voter`, `2 voters`.
fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn counts_of_one_are_singular() {
        let window = Duration::from_secs(60);
        for (reason, sentence) in [
            (Reason::QuorumAfter { healthy: 1, quorum: 2 }, "would leave 1 healthy voter, quorum is 2"),
            (Reason::NoQuorum { healthy: 0, quorum: 2 }, "no quorum (0 healthy voters, 2 needed)"),
            (Reason::MinQuorum { voters: 1, min_quorum: 3 }, "would leave 1 voter, min_quorum is 3"),
            (
                Reason::RateLimit { left: window, max: 1, window },
                "rate limit of 1 change per 60.0s reached, next change in 60.0s",
            ),
        ] {
            assert_eq!(reason.to_string(), sentence);
        }
    }
}
