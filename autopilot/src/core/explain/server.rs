//! Explains a server's health, role and pending changes in sentences, from the latest state and plan.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use raft_types::{ServerId, Time};
use serde::{Deserialize, Serialize};

use crate::core::safety::listing;
use crate::model::duration_text::short;
use crate::model::{
    Action, Decision, HealthReason, NodeStatus, Plan, Reason, ServerState, State, Step, Verdict,
};

/// The key in [`ServerState::details`] under which the promoter explains why a server is a non-voter.
const NO_VOTE: &str = "no-vote";
/// The key under which it names the server's zone.
const ZONE: &str = "zone";

/// The explanation of one server's status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Explanation {
    /// The member that is explained.
    pub server: ServerId,
    /// Its display name; may be empty.
    pub name: Arc<str>,
    /// The facts in this order: health, role, removal, other changes that were considered.
    pub facts: Vec<Fact>,
}

/// One sentence with the reason behind it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fact {
    /// What the sentence is about.
    pub topic: Topic,
    /// The reason, with its code and numbers.
    pub reason: Reason,
    /// The fact as a sentence for operators.
    pub text: String,
    /// The earliest time at which this changes by itself; `None` if unknown.
    pub earliest: Option<Time>,
}

/// What a sentence is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Topic {
    /// Whether it is healthy.
    Health,
    /// Whether it votes.
    Vote,
    /// Whether it stays a member.
    Removal,
    /// Whether it should lead.
    Leadership,
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Health => "health",
            Self::Vote => "vote",
            Self::Removal => "removal",
            Self::Leadership => "leadership",
        })
    }
}

impl fmt::Display for Explanation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.name.is_empty() {
            true => write!(f, "Server {}:", self.server)?,
            false => write!(f, "Server {} ({}):", self.server, self.name)?,
        }
        self.facts.iter().try_for_each(|fact| write!(f, "\n  {} [{}]", fact.text, fact.reason.code()))
    }
}

/// Explains a server from a state and the plan made for it. Returns `None` if it is not a member.
#[must_use]
pub fn explain(state: &State, plan: &Plan, server: &ServerId) -> Option<Explanation> {
    let server = state.server(server)?;
    let mut facts = health(state, server);
    facts.extend(joining(state, server));
    facts.extend(server.outlier_cause().map(|why| Fact {
        topic: Topic::Health,
        text: format!("Outlier: {why}."),
        reason: Reason::Outlier { leader: server.id.clone(), why },
        earliest: None,
    }));
    facts.push(vote(state, server));
    let decisions = || plan.decisions.iter().filter(|decision| decision.server == server.id);
    facts.push(removal(plan, decisions().find(|decision| decision.action == Action::Remove)));
    facts.extend(decisions().filter_map(|decision| other_change(state, plan, decision)));
    Some(Explanation { server: server.id.clone(), name: server.name.clone(), facts })
}

fn health(state: &State, server: &ServerState) -> Vec<Fact> {
    let since = short(state.at.since(server.health.stable_since));
    let fact = |reason: Reason, text| Fact { topic: Topic::Health, reason, text, earliest: None };
    if server.health.healthy {
        return vec![fact(Reason::Healthy, format!("Healthy for {since}."))];
    }
    let reasons = server.health.reasons.iter();
    reasons
        .map(|reason| {
            let text = match (reason, time_since_contact(server)) {
                (HealthReason::NotAlive { status: NodeStatus::Failed }, Some(time_since_contact)) => {
                    format!("Failed: no response for {}.", short(time_since_contact))
                }
                (HealthReason::NotAlive { .. }, _) if !server.known => {
                    format!("Unhealthy for {since}: {}.", Reason::Stale)
                }
                _ => format!("Unhealthy for {since}: {reason}."),
            };
            fact(Reason::Health(reason.clone()), text)
        })
        .collect()
}

/// Returns the time since the leader's last contact with the server, if it exceeds the threshold.
fn time_since_contact(server: &ServerState) -> Option<Duration> {
    server.health.reasons.iter().find_map(|reason| match reason {
        HealthReason::LastContact { last_contact, .. } => Some(*last_contact),
        _ => None,
    })
}

/// Explains that a new server is unhealthy only because it is still catching up.
fn joining(state: &State, server: &ServerState) -> Option<Fact> {
    let left = server.joining_for(state.at)?;
    let reason = Reason::Joining { left };
    let text = format!("Joining: {reason}.");
    Some(Fact { topic: Topic::Health, reason, text, earliest: server.joining_until })
}

fn vote(state: &State, server: &ServerState) -> Fact {
    let fact = |reason, text, earliest| Fact { topic: Topic::Vote, reason, text, earliest };
    match &server.blocked_by {
        None if server.is_leader() => fact(Reason::IsLeader, String::from("Leader and voter."), None),
        None => fact(Reason::AlreadyVoter, String::from("Voter."), None),
        Some(blocked) => {
            let text = match (&blocked.reason, server.details.get(NO_VOTE)) {
                (Reason::NotWanted { .. } | Reason::NeverVotes { .. }, Some(why)) => sentence(why),
                (reason, _) => {
                    format!("Non-voter: {reason}{}.", earliest_suffix(reason, blocked.earliest, state.at))
                }
            };
            fact(blocked.reason.clone(), text, blocked.earliest)
        }
    }
}

fn removal(plan: &Plan, decision: Option<&Decision>) -> Fact {
    let fact = |reason, text, earliest| Fact { topic: Topic::Removal, reason, text, earliest };
    let Some(decision) = decision else {
        return fact(Reason::NotDead, String::from("No removal planned."), None);
    };
    let reason = decision.reason.clone();
    let earliest = earliest(plan, &reason);
    let text = match decision.verdict {
        Verdict::Chosen => format!("Being removed: {reason}."),
        Verdict::Deferred => format!("Removal pending: {reason}."),
        Verdict::Refused => format!("Not removed: {reason}."),
    };
    fact(reason, text, earliest)
}

/// Explains a proposed demotion, swap or leadership transfer. [`vote`] covers promotions.
fn other_change(state: &State, plan: &Plan, decision: &Decision) -> Option<Fact> {
    let (topic, what) = match decision.action {
        Action::Demote => (Topic::Vote, "Demotion"),
        Action::Swap => (Topic::Vote, "Promotion"),
        Action::Transfer if state.leader.as_ref() == Some(&decision.server) => {
            (Topic::Leadership, "Leadership transfer")
        }
        Action::Transfer => (Topic::Leadership, "Leadership transfer to this server"),
        Action::Promote | Action::Remove => return None,
    };
    let reason = decision.reason.clone();
    let earliest = earliest(plan, &reason);
    let swap = replacement(state, plan, decision);
    let text = swap.unwrap_or_else(|| match decision.verdict {
        Verdict::Chosen => format!("{what} is next: {reason}."),
        Verdict::Deferred => format!("{what} pending: {reason}."),
        Verdict::Refused => format!("{what} refused: {reason}."),
    });
    Some(Fact { topic, reason, text, earliest })
}

/// Describes the plan's step if it is a swap that carries out this decision.
fn replacement(state: &State, plan: &Plan, decision: &Decision) -> Option<String> {
    let Step::Swap { id, out, .. } = &plan.step.as_ref()?.step else { return None };
    if ![(Action::Swap, id), (Action::Demote, out)].contains(&(decision.action, &decision.server)) {
        return None;
    }
    let old = state.server(out)?;
    let condition = match old.node_status {
        _ if old.health.healthy && old.is_outlier() => "slow",
        _ if old.health.healthy && listing::is_listed(old) => "listed",
        _ if old.health.healthy => "drained",
        _ if !old.known => "stale",
        NodeStatus::Failed => "failed",
        _ => "unhealthy",
    };
    let new = state.server(id)?;
    let zone = new.details.get(ZONE).map(|zone| format!(" (zone {zone})")).unwrap_or_default();
    Some(format!("Next step: replace {condition} voter {} with standby {}{zone}.", old.label(), new.label()))
}

/// Capitalizes a phrase and adds a full stop.
fn sentence(phrase: &str) -> String {
    let mut chars = phrase.chars();
    let first = chars.next().into_iter().flat_map(char::to_uppercase);
    first.chain(chars).chain(['.']).collect()
}

fn earliest(plan: &Plan, reason: &Reason) -> Option<Time> {
    reason.left().map(|left| plan.at + left)
}

/// Formats the earliest time of a promotion, unless the reason already states it.
fn earliest_suffix(reason: &Reason, earliest: Option<Time>, now: Time) -> String {
    let wait = earliest.map(|at| at.since(now)).filter(|wait| Some(*wait) != reason.left());
    wait.map_or_else(String::new, |wait| format!("; promotion in {} at the earliest", short(wait)))
}
