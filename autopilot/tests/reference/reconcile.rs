//! The promoter's wishes, in the order in which they are considered, before safety and before "one step at a time".

use std::collections::BTreeSet;
use std::time::Duration;

use autopilot::core::{History, Inputs, Round, ServerHistory};
use autopilot::health::RaftState;
use autopilot::membership::{Configuration, Suffrage};
use autopilot::plan::{Action, Decision, Verdict};
use autopilot::testing::Situation;
use autopilot::{Changes, KnownServer, NodeStatus, Promoter, PromoterInput, Reason, Server, ServerId, Time};
use serde_json::Value;

use super::{config, raft_state, replay, text, texts, time};

/// Wants what it is told to want.
struct Told(Changes);

impl Promoter for Told {
    fn name(&self) -> &str {
        "told"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        self.0.clone()
    }
}

/// A cluster in which everybody is what the recorded state says: health comes from silence here.
fn inputs(case: &Value) -> Inputs {
    let state = &case["state"];
    let mut inputs = Situation::new("elsewhere").inputs;
    let servers = state["servers"].as_object().unwrap();
    let times = servers.values().map(|server| time(&server["stable_since"]));
    inputs.now = times.max().unwrap_or(Time::ZERO) + Duration::from_secs(3_600);
    inputs.config = (!case["config"].is_null()).then(|| config(&case["config"]));
    if let Some(config) = &mut inputs.config {
        // Probation is safety's affair, and dead servers are another family's.
        config.server_stabilization_time = Duration::ZERO;
        config.cleanup_dead_servers = false;
        config.last_contact_threshold = Duration::from_secs(1);
    }
    inputs.reconciliation_enabled = case["reconciliation_enabled"].as_bool().unwrap();
    let leader = text(&state["leader"]);
    let mut members = Vec::new();
    inputs.memory = History { first_state_at: inputs.memory.first_state_at, ..History::default() };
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
        // A leader hears itself; it can be unhealthy only by what the application says.
        let status = if healthy { NodeStatus::Alive } else { NodeStatus::Failed };
        let known = KnownServer { node_status: status, ..KnownServer::alive(id.clone(), address) };
        inputs.known.servers.insert(id.clone(), known);
        let since = time(&recorded["stable_since"]);
        let stats_at = Some(inputs.now);
        let seen = ServerHistory { healthy, since, stats, stats_at, ..ServerHistory::default() };
        inputs.memory.servers.insert(id, seen);
    }
    inputs.view.configuration = Configuration::new(members);
    inputs.view.leader = (!leader.is_empty()).then(|| leader.into());
    inputs.view.id = if leader.is_empty() { "elsewhere".into() } else { leader.into() };
    inputs.view.is_leader = !leader.is_empty();
    inputs
}

fn promoter(case: &Value) -> Told {
    let mut changes = Changes::default();
    texts(&case["changes"]["promotions"]).iter().for_each(|id| changes.promote(&(*id).into(), "recorded"));
    texts(&case["changes"]["demotions"]).iter().for_each(|id| changes.demote(&(*id).into(), "recorded"));
    let leader = text(&case["changes"]["leader"]);
    if !leader.is_empty() {
        changes.transfer_to(&leader.into(), "recorded");
    }
    Told(changes)
}

type Call = (&'static str, String);

/// What ours would do one after the other: what is chosen, what waits its turn, and what safety alone stands against.
fn wanted(decision: &Decision) -> Option<Call> {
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
fn wishes_are_considered_in_the_order_in_which_they_are_granted_there() {
    replay("reconcile", check);
}

fn check(case: &Value) -> BTreeSet<&'static str> {
    let name = text(&case["case"]);
    let inputs = inputs(case);
    let round = Round::run(&inputs, &promoter(case));
    let calls = case["expected"]["calls"].as_array().into_iter().flatten();
    let calls: Vec<Call> = calls
        .map(|call| {
            let (op, id) = (text(&call["op"]), text(&call["id"]));
            if op == "add_voter" {
                let ours = &round.state.servers[&ServerId::from(id)];
                assert_eq!(ours.address.as_str(), text(&call["address"]), "{name}: {id}");
            }
            (operation(op), id.to_owned())
        })
        .collect();
    let gated = inputs.config.is_none() || !inputs.reconciliation_enabled || inputs.view.leader.is_none();
    if gated {
        assert!(calls.is_empty() && round.plan.step.is_none(), "{name}: {:#?}", round.plan);
        return BTreeSet::new();
    }
    for (id, recorded) in case["state"]["servers"].as_object().unwrap() {
        let ours = &round.state.servers[&ServerId::from(id.as_str())];
        assert_eq!(ours.health.healthy, recorded["healthy"].as_bool().unwrap(), "{name}: the set-up of {id}");
    }
    let (there, here) = (Wishes::there(case), Wishes::here(case));
    assert_eq!(there.granted(case), calls, "{name}: what this test takes their rule to be");
    let mut ours: Vec<Call> = round.plan.decisions.iter().filter_map(wanted).collect();
    // Here, a proposal to demote the leader becomes a transfer.
    let Told(changes) = promoter(case);
    if changes.leader.is_none()
        && changes.demotions.iter().any(|it| Some(&it.server) == round.state.leader.as_ref())
    {
        ours.pop_if(|(op, _)| *op == "leadership_transfer");
    }
    // There, a round ends with the first phase that did something, and with the first call that failed; here they all wait
    // their turn.
    assert_eq!(ours, here.in_order(), "{name}");
    let mut rules = BTreeSet::new();
    let sensible = sensible(case, &calls, &mut rules);
    assert!(sensible.iter().all(|call| ours.contains(call)), "{name}: {ours:?}, there {calls:?}");
    if rules.is_empty() {
        assert!(ours.starts_with(&calls), "{name}: {ours:?}, there {calls:?}");
    }
    rules
}

fn operation(op: &str) -> &'static str {
    let known = ["add_voter", "demote_voter", "leadership_transfer"];
    known.into_iter().find(|known| *known == op).unwrap_or_else(|| panic!("{op} is not expected here"))
}

/// The wishes that are considered at all, from the recording alone, by phase.
struct Wishes {
    /// With an odd number of voters, one that is unhealthy loses its vote before the others get theirs.
    first: Option<Call>,
    promotions: Vec<Call>,
    demotions: Vec<Call>,
    transfer: Option<Call>,
}

impl Wishes {
    /// There: whoever is no plain member without a vote can be demoted, and names count as often as they are said.
    fn there(case: &Value) -> Self {
        let known = |id: &str| !state_of(case, id).is_null();
        let demotable = |id: &str| known(id) && state_of(case, id) != "non-voter";
        let promotable = |id: &str| known(id) && !votes(case, id) && is_healthy(case, id);
        let leader = text(&case["changes"]["leader"]);
        let moves = !leader.is_empty() && leader != text(&case["state"]["leader"]) && known(leader);
        Self {
            first: first(case, demotable),
            promotions: wished(case, "promotions", "add_voter", promotable),
            demotions: wished(case, "demotions", "demote_voter", demotable),
            transfer: moves.then(|| ("leadership_transfer", leader.to_owned())),
        }
    }

    /// Here: only who has a vote can lose it, the leader never does, and only a fit voter is asked to lead.
    fn here(case: &Value) -> Self {
        let demotable = |id: &str| state_of(case, id) == "voter";
        let promotable = |id: &str| !state_of(case, id).is_null() && !votes(case, id) && is_healthy(case, id);
        let once = |calls: Vec<Call>| {
            let mut seen = BTreeSet::new();
            calls.into_iter().filter(|call| seen.insert(call.clone())).collect::<Vec<_>>()
        };
        let first = first(case, demotable);
        let mut demotions = once(wished(case, "demotions", "demote_voter", demotable));
        demotions.retain(|call| Some(call) != first.as_ref());
        let leader = text(&case["changes"]["leader"]);
        let moves = state_of(case, leader) == "voter" && is_healthy(case, leader);
        Self {
            first,
            promotions: once(wished(case, "promotions", "add_voter", promotable)),
            demotions,
            transfer: moves.then(|| ("leadership_transfer", leader.to_owned())),
        }
    }

    fn in_order(self) -> Vec<Call> {
        let Self { first, promotions, demotions, transfer } = self;
        first.into_iter().chain(promotions).chain(demotions).chain(transfer).collect()
    }

    /// What the reference does about them in one round: the first phase that has anything to do, up to the first failure.
    fn granted(self, case: &Value) -> Vec<Call> {
        let Self { first, promotions, demotions, transfer } = self;
        let phases = [promotions, demotions, transfer.into_iter().collect()];
        let phase = phases.into_iter().find(|phase| !phase.is_empty()).unwrap_or_default();
        let fails = |call: &Call| {
            let mut recorded = case["fail"].as_array().into_iter().flatten();
            recorded.any(|fail| fail["op"] == call.0 && fail["id"] == call.1.as_str())
        };
        let mut granted: Vec<Call> = first.into_iter().chain(phase).collect();
        if let Some(at) = granted.iter().position(fails) {
            granted.truncate(at + 1);
        }
        granted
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

fn wished(case: &Value, list: &str, op: &'static str, counts: impl Fn(&str) -> bool) -> Vec<Call> {
    let wishes = texts(&case["changes"][list]);
    wishes.into_iter().filter(|id| counts(id)).map(|id| (op, id.to_owned())).collect()
}

fn first(case: &Value, demotable: impl Fn(&str) -> bool) -> Option<Call> {
    let servers = case["state"]["servers"].as_object()?;
    let odd = servers.keys().filter(|id| votes(case, id)).count() % 2 == 1;
    let unhealthy = |id: &str| demotable(id) && !is_healthy(case, id);
    wished(case, "demotions", "demote_voter", unhealthy).into_iter().next().filter(|_| odd)
}

/// Their calls without those that nobody should make.
fn sensible(case: &Value, calls: &[Call], rules: &mut BTreeSet<&'static str>) -> Vec<Call> {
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
