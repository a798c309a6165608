//! Each reason as a sentence: the one place where the words are made.

use std::fmt;

use raft_types::ServerId;

use super::Reason;
use super::duration_text::short;

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Policy { promoter, text } => write!(f, "{text} (promoter {promoter})"),
            Self::Stale => f.write_str("a member that the application does not know"),
            Self::Failed { status } => write!(f, "the application reports it as {status}"),
            Self::Requested => f.write_str("on request"),
            Self::Healthy => f.write_str("every health rule holds"),
            Self::Probation { left, required } => {
                let (left, required) = (short(*left), short(*required));
                write!(f, "probation, {left} left of {required}")
            }
            Self::Grace { left, required } => {
                let (left, required) = (short(*left), short(*required));
                write!(f, "dead for a short time only, {left} left of {required}")
            }
            Self::NextRound => f.write_str("waiting for the next round of changes"),
            Self::OneStepAtATime { first } => write!(f, "waiting for the step about server {first}"),
            Self::CoolDown { left, error } => {
                write!(f, "failed a moment ago ({error}), tried again in {}", short(*left))
            }
            Self::NotWanted { promoter } => write!(f, "promoter {promoter} does not ask for it"),
            Self::NeverVotes { promoter, node_type } => {
                write!(f, "promoter {promoter} takes it for a {node_type}, which never votes")
            }
            Self::KeptByPolicy { promoter, text } => write!(f, "promoter {promoter} keeps it: {text}"),
            Self::PromoterFault { promoter, fault } => write!(f, "promoter {promoter} is wrong: {fault}"),
            Self::NotLeader => f.write_str("this server does not lead in the expected term"),
            Self::LeaderNotMember { leader } => write!(f, "the leader {leader} is no member"),
            Self::LeaderNotReady => f.write_str("the leader has committed nothing in its term yet"),
            Self::ChangeInProgress { index } => {
                write!(f, "the change of members at index {index} is not committed yet")
            }
            Self::ReconciliationDisabled => f.write_str("changes by autopilot are switched off"),
            Self::CleanupDisabled => f.write_str("the removal of dead servers is switched off"),
            Self::NoConfig => f.write_str("the application gave no configuration"),
            Self::Unsupported { what } => write!(f, "the engine cannot {what}"),
            Self::IsLeader => f.write_str("it is the leader"),
            Self::IsStaging => f.write_str("the engine is catching it up"),
            Self::NotVoter => f.write_str("it does not vote"),
            Self::AlreadyVoter => f.write_str("it votes already"),
            Self::NoQuorum { healthy, quorum } => {
                write!(f, "{}, a quorum needs {quorum}", count(*healthy, "healthy voter"))
            }
            Self::QuorumAfter { healthy, quorum } => {
                let left = count(*healthy, "healthy voter");
                write!(f, "would leave {left} where a quorum needs {quorum}")
            }
            Self::MinQuorum { voters, min_quorum } => {
                write!(f, "would leave {}, min_quorum is {min_quorum}", count(*voters, "voter"))
            }
            Self::ApplicationKnowsNobody => f.write_str("the application reports no servers at all"),
            Self::ApplicationMissesLeader { leader } => {
                write!(f, "the application does not know the leader {leader}")
            }
            Self::ApplicationError { error } => write!(f, "the application did not answer: {error}"),
            Self::StatusUnknown => f.write_str("the application cannot tell whether it is alive"),
            Self::StillAnswers { last_contact } => {
                write!(f, "it answered the leader {} ago", short(*last_contact))
            }
            Self::Overtaken { index } => {
                write!(f, "the cluster is not what it was; the configuration stands at index {index}")
            }
            Self::Outdated { age } => {
                write!(f, "it rests on a look of {} ago, which is too old", short(*age))
            }
            Self::NotDead => f.write_str("it is not dead"),
            Self::EngineRefused { error } => write!(f, "the engine refused: {error}"),
            Self::Health(reason) => reason.fmt(f),
            _ => order_or_limit(self, f),
        }
    }
}

/// The sentences about orders and limits.
fn order_or_limit(reason: &Reason, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match reason {
        Reason::Cordoned { by, why } => write!(f, "cordoned by {by}{}", because(why)),
        Reason::Drained { by, why } => write!(f, "drained by {by}{}", because(why)),
        Reason::Maintenance { by, why, left } => {
            write!(f, "maintenance by {by}{}, {} left", because(why), short(*left))
        }
        Reason::Paused { by, why, left } => {
            write!(f, "paused by {by}{}, {} left", because(why), short(*left))
        }
        Reason::Leaving { left } => write!(f, "it was told that it may stop, {} left", short(*left)),
        Reason::RateLimit { left, max, window } => write!(
            f,
            "{} taken within {}, the next may follow in {}",
            were(*max, "step"),
            short(*window),
            short(*left)
        ),
        Reason::RemovalBudget { left, max, window } => write!(
            f,
            "{} taken out within {}, the next may follow in {}",
            were(*max, "dead server"),
            short(*window),
            short(*left)
        ),
        Reason::RemovalCoolDown { left, required } => {
            write!(f, "a voter was taken out a moment ago, {} left of {}", short(*left), short(*required))
        }
        Reason::Suspended { cause, left } => {
            write!(f, "{cause}, so nothing is taken away, {} left", short(*left))
        }
        Reason::Joining { left } => write!(
            f,
            "it has never been healthy yet and makes progress; that counts for another {}",
            short(*left)
        ),
        Reason::NotCorroborated { dead, alive, required } => write!(
            f,
            "{dead} other servers call it dead and {alive} hear from it; {required} must call it dead, and more than hear from it"
        ),
        Reason::Flapping { left, count } => write!(
            f,
            "it turned unhealthy about {} times lately, {} left until it is trusted again",
            count / 1_000,
            short(*left)
        ),
        Reason::LedgerTaken { age } => {
            write!(f, "an earlier leader left its history, at most {} old", short(*age))
        }
        Reason::LedgerRefused { error } => write!(f, "the history of an earlier leader is not used: {error}"),
        Reason::OrdersUnread { error } => {
            write!(f, "what an earlier leader left, orders included, is not read yet: {error}")
        }
        Reason::NoSuccessor => f.write_str("no other voter is fit to lead"),
        Reason::TooManyLeaving { leaving } => {
            write!(f, "{leaving} servers were told that they may stop, and no more can be remembered")
        }
        Reason::NoState => f.write_str("nothing is known about the cluster now"),
        Reason::NotMember => f.write_str("it is no member"),
        Reason::Draining => f.write_str("it still votes; its vote is being given away"),
        Reason::DrainDone => f.write_str("it has neither vote nor leadership any more and may be stopped"),
        other => vote(other, f),
    }
}

/// The sentences about votes that are missed.
fn vote(reason: &Reason, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match reason {
        Reason::Floor { voters, size } => write!(
            f,
            "would leave {} where {size} were stable; it goes once another votes in its place",
            count(*voters, "voter")
        ),
        Reason::NotReplaced { voters, size } => {
            write!(f, "not replaced yet: would leave {} where {size} were stable", count(*voters, "voter"))
        }
        Reason::Replaces { server, why } => write!(f, "it takes the place of server {server}: {why}"),
        Reason::Returned { before, after } => {
            write!(
                f,
                "it is back after it was removed for its silence; {after} may fail with its vote, {before} without"
            )
        }
        other => evidence(other, f),
    }
}

/// The sentences about the ability to commit.
fn evidence(reason: &Reason, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    let list = |servers: &[ServerId]| servers.iter().map(ServerId::as_str).collect::<Vec<_>>().join(", ");
    match reason {
        Reason::Unproven { servers } => write!(f, "{} did not persist a test write in time", list(servers)),
        Reason::SlowDisk { servers, limit } => {
            let (servers, limit) = (list(servers), short(*limit));
            write!(f, "commits would wait for the slow disk of {servers} (more than {limit} per write)")
        }
        Reason::StopHold { server, left } => write!(
            f,
            "{server} was approved to stop; that hold ends when it has restarted or is uncordoned, or in {}",
            short(*left)
        ),
        Reason::Alarm { text, .. } => f.write_str(text),
        Reason::LeaderUnhealthy { leader, why } => write!(f, "leader {leader} is unhealthy: {why}"),
        other => f.write_str(other.code()),
    }
}

fn because(why: &str) -> String {
    if why.is_empty() { String::new() } else { format!(" ({why})") }
}

/// A number of things: one voter, two voters.
fn count(number: usize, what: &str) -> String {
    format!("{number} {what}{}", if number == 1 { "" } else { "s" })
}

/// The same with its verb in the past.
fn were(number: usize, what: &str) -> String {
    format!("{} {}", count(number, what), if number == 1 { "was" } else { "were" })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn one_thing_is_told_as_one() {
        let window = Duration::from_secs(60);
        for (reason, sentence) in [
            (
                Reason::QuorumAfter { healthy: 1, quorum: 2 },
                "would leave 1 healthy voter where a quorum needs 2",
            ),
            (Reason::NoQuorum { healthy: 0, quorum: 2 }, "0 healthy voters, a quorum needs 2"),
            (Reason::MinQuorum { voters: 1, min_quorum: 3 }, "would leave 1 voter, min_quorum is 3"),
            (
                Reason::RateLimit { left: window, max: 1, window },
                "1 step was taken within 60.0s, the next may follow in 60.0s",
            ),
        ] {
            assert_eq!(reason.to_string(), sentence);
        }
    }
}
