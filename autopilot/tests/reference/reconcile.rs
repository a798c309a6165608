//! Compares the order in which a round considers the changes of a promoter with the recorded decisions of
//! hashicorp/raft-autopilot, the reference.
//!
//! Safety checks and the limit of one change per round are ignored. Each allowed difference is a named rule in
//! `README.md`.

use std::collections::BTreeSet;
use std::time::Duration;

use autopilot::core::{History, Inputs, Round, ServerHistory};
use autopilot::health::RaftState;
use autopilot::membership::{Configuration, Suffrage};
use autopilot::plan::{Action, Decision, Verdict};
use autopilot::testing::Situation;
use autopilot::{Changes, KnownServer, NodeStatus, Promoter, Reason, Server, ServerId, Time};
use serde_json::Value;

use super::{config, raft_state, replay, text, texts, time};
use crate::support::promoters::proposing;

/// Builds inputs in which each server has its recorded health. Unhealthy servers do not respond to the leader.
fn inputs(case: &Value) -> Inputs {
    let state = &case["state"];
    let mut inputs = Situation::new("elsewhere").inputs;
    let servers = state["servers"].as_object().unwrap();
    let times = servers.values().map(|server| time(&server["stable_since"]));
    inputs.now = times.max().unwrap_or(Time::ZERO) + Duration::from_secs(3_600);
    inputs.config = (!case["config"].is_null()).then(|| config(&case["config"]));
    if let Some(config) = &mut inputs.config {
        // The stabilization time is a safety check, and `prune.rs` covers dead servers.
        config.server_stabilization_time = Duration::ZERO;
        config.cleanup_dead_servers = false;
        config.last_contact_threshold = Duration::from_secs(1);
    }
    inputs.reconciliation_enabled = case["reconciliation_enabled"].as_bool().unwrap();
    let leader = text(&state["leader"]);
    let mut members = Vec::new();
    inputs.history = History { first_state_at: inputs.history.first_state_at, ..History::default() };
    inputs.known = std::iter::empty().collect();
    inputs.view.stats.clear();
    for (id, recorded) in servers {
        let id = ServerId::from(id.as_str());
        let address = text(&recorded["address"]);
        let votes = matches!(raft_state(&recorded["state"]), RaftState::Leader | RaftState::Voter);
        let suffrage = if votes { Suffrage::Voter } else { Suffrage::Nonvoter };
        members.push(Server { suffrage, ..Server::voter(id.clone(), address) });
        let healthy = recorded["healthy"].as_bool().unwrap();
        let stats = autopilot::health::ServerStats {
            last_contact: Some(if healthy { Duration::ZERO } else { Duration::from_secs(60) }),
            last_term: inputs.view.last.term,
            last_index: inputs.view.last.index,
        };
        inputs.view.stats.insert(id.clone(), stats);
        // A leader is always in contact with itself, so only the application's status can make it unhealthy.
        let status = if healthy { NodeStatus::Alive } else { NodeStatus::Failed };
        let known = KnownServer { node_status: status, ..KnownServer::alive(id.clone(), address) };
        inputs.known.servers.insert(id.clone(), known);
        let since = time(&recorded["stable_since"]);
        let stats_at = Some(inputs.now);
        let history = ServerHistory { healthy, since, stats, stats_at, ..ServerHistory::default() };
        inputs.history.servers.insert(id, history);
    }
    inputs.view.configuration = Configuration::new(members);
    inputs.view.leader = (!leader.is_empty()).then(|| leader.into());
    inputs.view.id = if leader.is_empty() { "elsewhere".into() } else { leader.into() };
    inputs.view.is_leader = !leader.is_empty();
    inputs
}

fn recorded_changes(case: &Value) -> Changes {
    let mut changes = Changes::default();
    texts(&case["changes"]["promotions"]).iter().for_each(|id| changes.promote(&(*id).into(), "recorded"));
    texts(&case["changes"]["demotions"]).iter().for_each(|id| changes.demote(&(*id).into(), "recorded"));
    let leader = text(&case["changes"]["leader"]);
    if !leader.is_empty() {
        changes.transfer_to(&leader.into(), "recorded");
    }
    changes
}

fn promoter(case: &Value) -> impl Promoter + use<> {
    let changes = recorded_changes(case);
    proposing(move |_| changes.clone())
}

/// A call to the Raft implementation: the operation and the server id.
type Call = (&'static str, String);

/// The call for a decision that is chosen, deferred, or refused only by a safety check.
fn considered_call(decision: &Decision) -> Option<Call> {
    let op = match decision.action {
        Action::Promote => "add_voter",
        Action::Demote => "demote_voter",
        Action::Transfer => "leadership_transfer",
        _ => return None,
    };
    let by_safety = matches!(
        decision.reason,
        Reason::NoQuorum { .. }
            | Reason::QuorumAfter { .. }
            | Reason::MinQuorum { .. }
            | Reason::AwaitsPromotion { .. }
    );
    (decision.verdict != Verdict::Refused || by_safety).then(|| (op, decision.server.to_string()))
}

#[test]
fn change_order_matches_reference() {
    replay("reconcile", check);
}

fn check(case: &Value) -> BTreeSet<&'static str> {
    let name = text(&case["case"]);
    let inputs = inputs(case);
    let round = Round::decide(&inputs, &promoter(case));
    let calls = case["expected"]["calls"].as_array().into_iter().flatten();
    let calls: Vec<Call> = calls
        .map(|call| {
            let (op, id) = (text(&call["op"]), text(&call["id"]));
            if op == "add_voter" {
                let actual = &round.state.servers[&ServerId::from(id)];
                assert_eq!(actual.address.as_str(), text(&call["address"]), "{name}: {id}");
            }
            (operation(op), id.to_owned())
        })
        .collect();
    let is_disabled =
        inputs.config.is_none() || !inputs.reconciliation_enabled || inputs.view.leader.is_none();
    if is_disabled {
        assert!(calls.is_empty() && round.plan.step.is_none(), "{name}: {:#?}", round.plan);
        return BTreeSet::new();
    }
    for (id, recorded) in case["state"]["servers"].as_object().unwrap() {
        let actual = &round.state.servers[&ServerId::from(id.as_str())];
        assert_eq!(
            actual.health.healthy,
            recorded["healthy"].as_bool().unwrap(),
            "{name}: wrong initial health of {id}"
        );
    }
    let (reference, this_crate) = (Phases::in_reference(case), Phases::in_this_crate(case));
    assert_eq!(reference.executed(case), calls, "{name}: the model should match the recording");
    let mut actual: Vec<Call> = round.plan.decisions.iter().filter_map(considered_call).collect();
    // This crate turns a proposal to demote the leader into a transfer.
    let changes = recorded_changes(case);
    if changes.leader.is_none()
        && changes.demotions.iter().any(|it| Some(&it.server) == round.state.leader.as_ref())
    {
        actual.retain(|(op, _)| *op != "leadership_transfer");
    }
    // The reference ends a round after the first non-empty phase or the first failed call. This crate defers the rest.
    assert_eq!(actual, this_crate.in_order(), "{name}");
    let mut rules = BTreeSet::new();
    let valid = valid_calls(case, &calls, &mut rules);
    assert!(valid.iter().all(|call| actual.contains(call)), "{name}: {actual:?}, reference {calls:?}");
    if rules.is_empty() {
        assert!(actual.starts_with(&calls), "{name}: {actual:?}, reference {calls:?}");
    }
    rules
}

fn operation(op: &str) -> &'static str {
    let known = ["add_voter", "demote_voter", "leadership_transfer"];
    known.into_iter().find(|known| *known == op).unwrap_or_else(|| panic!("unexpected operation {op}"))
}

/// The proposed changes that are considered, by phase, computed from the recording alone.
struct Phases {
    /// With an odd number of voters, one unhealthy voter is demoted before any promotion.
    first: Option<Call>,
    promotions: Vec<Call>,
    demotions: Vec<Call>,
    transfer: Option<Call>,
}

impl Phases {
    /// The reference demotes any server that is not a non-voter, and does not deduplicate ids.
    fn in_reference(case: &Value) -> Self {
        let known = |id: &str| !state_of(case, id).is_null();
        let demotable = |id: &str| known(id) && state_of(case, id) != "non-voter";
        let promotable = |id: &str| known(id) && !votes(case, id) && is_healthy(case, id);
        let leader = text(&case["changes"]["leader"]);
        let transfers = !leader.is_empty() && leader != text(&case["state"]["leader"]) && known(leader);
        Self {
            first: early_demotion(case, demotable),
            promotions: proposed_calls(case, "promotions", "add_voter", promotable),
            demotions: proposed_calls(case, "demotions", "demote_voter", demotable),
            transfer: transfers.then(|| ("leadership_transfer", leader.to_owned())),
        }
    }

    /// This crate demotes only voters, never the leader, and transfers leadership only to a healthy voter.
    fn in_this_crate(case: &Value) -> Self {
        let demotable = |id: &str| state_of(case, id) == "voter";
        let promotable = |id: &str| !state_of(case, id).is_null() && !votes(case, id) && is_healthy(case, id);
        let dedup = |calls: Vec<Call>| {
            let mut seen = BTreeSet::new();
            calls.into_iter().filter(|call| seen.insert(call.clone())).collect::<Vec<_>>()
        };
        let first = early_demotion(case, demotable);
        let mut demotions = dedup(proposed_calls(case, "demotions", "demote_voter", demotable));
        demotions.retain(|call| Some(call) != first.as_ref());
        let leader = text(&case["changes"]["leader"]);
        let transfers = state_of(case, leader) == "voter" && is_healthy(case, leader);
        Self {
            first,
            promotions: dedup(proposed_calls(case, "promotions", "add_voter", promotable)),
            demotions,
            transfer: transfers.then(|| ("leadership_transfer", leader.to_owned())),
        }
    }

    fn in_order(self) -> Vec<Call> {
        let Self { first, promotions, demotions, transfer } = self;
        first.into_iter().chain(promotions).chain(demotions).chain(transfer).collect()
    }

    /// The reference's calls in one round: the first non-empty phase, up to the first failure.
    fn executed(self, case: &Value) -> Vec<Call> {
        let Self { first, promotions, demotions, transfer } = self;
        let phases = [promotions, demotions, transfer.into_iter().collect()];
        let phase = phases.into_iter().find(|phase| !phase.is_empty()).unwrap_or_default();
        let fails = |call: &Call| {
            let mut recorded = case["fail"].as_array().into_iter().flatten();
            recorded.any(|fail| fail["op"] == call.0 && fail["id"] == call.1.as_str())
        };
        let mut executed: Vec<Call> = first.into_iter().chain(phase).collect();
        if let Some(at) = executed.iter().position(fails) {
            executed.truncate(at + 1);
        }
        executed
    }
}

fn state_of<'a>(case: &'a Value, id: &str) -> &'a Value {
    &case["state"]["servers"][id]["state"]
}

fn is_healthy(case: &Value, id: &str) -> bool {
    case["state"]["servers"][id]["healthy"] == true
}

fn votes(case: &Value, id: &str) -> bool {
    matches!(state_of(case, id).as_str(), Some("voter" | "leader"))
}

fn proposed_calls(
    case: &Value,
    list: &str,
    op: &'static str,
    is_eligible: impl Fn(&str) -> bool,
) -> Vec<Call> {
    let ids = texts(&case["changes"][list]);
    ids.into_iter().filter(|id| is_eligible(id)).map(|id| (op, id.to_owned())).collect()
}

fn early_demotion(case: &Value, demotable: impl Fn(&str) -> bool) -> Option<Call> {
    let servers = case["state"]["servers"].as_object()?;
    let odd = servers.keys().filter(|id| votes(case, id)).count() % 2 == 1;
    let unhealthy = |id: &str| demotable(id) && !is_healthy(case, id);
    proposed_calls(case, "demotions", "demote_voter", unhealthy).into_iter().next().filter(|_| odd)
}

/// The reference's calls, without the invalid ones.
fn valid_calls(case: &Value, calls: &[Call], rules: &mut BTreeSet<&'static str>) -> Vec<Call> {
    let mut kept: Vec<Call> = Vec::new();
    for call in calls {
        let (op, id) = (call.0, call.1.as_str());
        let rule = match op {
            "demote_voter" if state_of(case, id) == "leader" => Some("leader-demoted"),
            "demote_voter" if !votes(case, id) => Some("not-a-voter"),
            "leadership_transfer" if !votes(case, id) || !is_healthy(case, id) => Some("transfer-unfit"),
            _ if kept.contains(call) => Some("twice"),
            _ => None,
        };
        match rule {
            Some(rule) => _ = rules.insert(rule),
            None => kept.push(call.clone()),
        }
    }
    kept
}
