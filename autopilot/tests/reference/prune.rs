//! Compares dead server cleanup with the recorded decisions of hashicorp/raft-autopilot, the reference. Each allowed
//! difference is a named rule in `README.md`.
//!
//! Each case runs rounds until no more removals are planned. In a recorded case, `filter_drop` lists the dead servers
//! that the promoter keeps, and `fail_remove` those whose removal fails.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use autopilot::core::{Inputs, Mode, Round};
use autopilot::membership::{Configuration, DeadClass, Suffrage};
use autopilot::plan::{Action, Plan};
use autopilot::promoter::DeadServers;
use autopilot::testing::Situation;
use autopilot::{
    Changes, KnownServer, NodeStatus, Promoter, PromoterInput, Reason, ServerId, ServerState, Step,
};
use serde_json::Value;

use super::{config, members, replay, text, texts};

/// A promoter that keeps the listed servers, and records which servers are dead.
struct ScriptedPromoter {
    keep: BTreeSet<ServerId>,
    /// Whether each known server is of a node type that may vote.
    voting: BTreeMap<ServerId, bool>,
    dead: Mutex<DeadServers>,
}

impl Promoter for ScriptedPromoter {
    fn name(&self) -> &str {
        "scripted"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        self.voting.get(&server.id).copied().unwrap_or(false)
    }

    fn keep_failed(&self, _: &PromoterInput<'_>, dead: &DeadServers) -> BTreeMap<ServerId, String> {
        *self.dead.lock().unwrap() = dead.clone();
        let dead = dead.values().flatten().filter(|id| self.keep.contains(*id));
        dead.map(|id| (id.clone(), String::from("recorded"))).collect()
    }
}

fn scripted_promoter(case: &Value) -> ScriptedPromoter {
    let types = texts(&case["potential_voter_types"]);
    let known = case["known_servers"].as_object().into_iter().flatten();
    ScriptedPromoter {
        keep: texts(&case["filter_drop"]).into_iter().map(ServerId::from).collect(),
        voting: known.map(|(id, s)| (id.as_str().into(), types.contains(&text(&s["node_type"])))).collect(),
        dead: Mutex::default(),
    }
}

fn status(case: &Value, id: &ServerId) -> Option<NodeStatus> {
    let known = case["known_servers"].get(id.as_str())?;
    Some(serde_json::from_value(known["node_status"].clone()).unwrap())
}

/// The recordings name no leader, so this picks the first alive voter, or else the first voter.
fn inputs(case: &Value) -> Inputs {
    let mut inputs = Situation::new("elsewhere").inputs;
    inputs.config = (!case["config"].is_null()).then(|| config(&case["config"]));
    if let Some(config) = &mut inputs.config {
        // The reference has no grace period, so disable it.
        config.server_stabilization_time = Duration::ZERO;
        config.last_contact_threshold = Duration::from_secs(1);
    }
    inputs.mode = Mode::Reconcile;
    inputs.reconciliation_enabled = case["reconciliation_enabled"].as_bool().unwrap();
    inputs.view.configuration = Configuration::new(members(&case["raft_config"]));
    inputs.known = std::iter::empty().collect();
    inputs.view.stats.clear();
    inputs.history.servers.clear();
    for member in inputs.view.configuration.servers() {
        let alive = status(case, &member.id) == Some(NodeStatus::Alive);
        let stats = autopilot::health::ServerStats {
            last_contact: Some(if alive { Duration::ZERO } else { Duration::from_secs(60) }),
            last_term: inputs.view.last.term,
            last_index: inputs.view.last.index,
        };
        inputs.view.stats.insert(member.id.clone(), stats);
    }
    for (id, server) in case["known_servers"].as_object().into_iter().flatten() {
        let node_status = serde_json::from_value(server["node_status"].clone()).unwrap();
        let known = KnownServer { node_status, ..KnownServer::alive(id.as_str(), format!("{id}:1")) };
        inputs.known.servers.insert(known.id.clone(), known);
    }
    let voters = || inputs.view.configuration.voters().map(|server| &server.id);
    let leader = voters().find(|id| status(case, id) == Some(NodeStatus::Alive)).or_else(|| voters().next());
    let leader = leader.cloned();
    inputs.view.is_leader = leader.is_some();
    inputs.view.id = leader.clone().unwrap_or_else(|| "elsewhere".into());
    inputs.view.leader = leader;
    inputs
}

/// The attempted removals, and the final plan, which explains why the other servers stay.
struct Outcome {
    tried: Vec<(ServerId, DeadClass)>,
    last: Plan,
    configuration: Configuration,
}

fn prune_until_done(case: &Value, inputs: &mut Inputs, promoter: &mut ScriptedPromoter) -> Outcome {
    let fails = texts(&case["fail_remove"]);
    let mut tried = Vec::new();
    loop {
        let round = Round::decide(inputs, promoter);
        let Some(planned) = round.plan.step.clone() else {
            let configuration = inputs.view.configuration.clone();
            return Outcome { tried, last: round.plan, configuration };
        };
        let Step::Remove { id, class } = &planned.step else { panic!("{planned:?}") };
        tried.push((id.clone(), *class));
        assert!(tried.len() <= 100, "{}: cleanup does not terminate", case["case"]);
        if fails.contains(&id.as_str()) {
            promoter.keep.insert(id.clone());
            continue;
        }
        check_step(case, inputs, id);
        let servers = inputs.view.configuration.servers().iter().filter(|server| server.id != *id);
        inputs.view.configuration = Configuration::new(servers.cloned().collect());
    }
}

fn alive_voters(case: &Value, configuration: &Configuration) -> usize {
    let alive = |id| status(case, id) == Some(NodeStatus::Alive);
    configuration.voters().filter(|server| alive(&server.id)).count()
}

/// Whether this removal keeps a quorum and `min_quorum`, computed from the recording alone.
fn is_safe_removal(case: &Value, configuration: &Configuration, id: &ServerId) -> bool {
    let servers = configuration.servers().iter().filter(|server| server.id != *id).cloned();
    let after = Configuration::new(servers.collect());
    let has_quorum = |configuration: &Configuration| {
        alive_voters(case, configuration) >= configuration.quorum() && configuration.voters_count() > 0
    };
    let min_quorum = config(&case["config"]).min_quorum;
    let is_voter = configuration.is_voter(id);
    has_quorum(configuration) && has_quorum(&after) && (!is_voter || after.voters_count() >= min_quorum)
}

fn check_step(case: &Value, inputs: &Inputs, id: &ServerId) {
    assert!(!texts(&case["filter_drop"]).contains(&id.as_str()), "{}: {id} should be kept", case["case"]);
    assert!(is_safe_removal(case, &inputs.view.configuration, id), "{}: {id} was removed", case["case"]);
    assert_ne!(Some(id), inputs.view.leader.as_ref(), "{}", case["case"]);
    assert_ne!(status(case, id), Some(NodeStatus::Alive), "{}: {id}", case["case"]);
    assert_ne!(status(case, id), Some(NodeStatus::Unknown), "{}: {id}", case["case"]);
}

#[test]
fn safe_removals_match_reference() {
    replay("prune", check);
}

/// Checks one recorded case, and returns the names of the rules in `README.md` that explain the differences from the
/// reference, such as `one-budget`.
fn check(case: &Value) -> BTreeSet<&'static str> {
    let name = text(&case["case"]);
    let calls: Vec<(&str, ServerId)> = case["expected"]["calls"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|call| (text(&call["op"]), text(&call["id"]).into()))
        .collect();
    if case["raft_config_error"] == true {
        // Neither implementation runs a round without the Raft configuration.
        assert!(calls.is_empty(), "{name}");
        return BTreeSet::new();
    }
    let mut inputs = inputs(case);
    let mut promoter = scripted_promoter(case);
    let cleanup_disabled = case["config"]["cleanup_dead_servers"] == false;
    let first = Round::decide(&inputs, &promoter);
    let mut rules = BTreeSet::new();
    check_classes(name, case, &promoter.dead.lock().unwrap(), &mut rules);
    if inputs.config.is_none() || !inputs.reconciliation_enabled || cleanup_disabled {
        assert!(calls.is_empty() && first.plan.step.is_none(), "{name}: {:#?}", first.plan);
        return rules;
    }
    let start = inputs.view.configuration.clone();
    let model = model_reference(case);
    assert_eq!(model.calls, calls, "{name}: the model should match the recording");
    let outcome = prune_until_done(case, &mut inputs, &mut promoter);
    let expected: BTreeSet<&ServerId> = calls.iter().map(|(_, id)| id).collect();
    let actual: BTreeSet<&ServerId> = outcome.tried.iter().map(|(id, _)| id).collect();
    for id in expected.difference(&actual) {
        rules.insert(kept_by(case, name, &inputs, &outcome, id));
    }
    for id in actual.difference(&expected) {
        // `check_step` showed that the removal is safe. Check that one of the reference's rules prevented it.
        rules.insert(match model.kept.get(*id) {
            Some(KeepReason::MinQuorum) if !start.is_voter(id) => "nonvoters-are-free",
            Some(KeepReason::MinQuorum | KeepReason::Cap) if start.is_voter(id) => "one-budget",
            Some(KeepReason::LaterPhase) => "later-phases",
            other => panic!("{name}: {id} was removed, but the reference keeps it: {other:?}"),
        });
    }
    for (id, class) in &outcome.tried {
        // Both notify the application of the same servers.
        if let Some((op, _)) = calls.iter().find(|(_, called)| called == id) {
            assert_eq!(*op == "remove_failed_server", class.is_failed(), "{name}: {id}");
        }
    }
    rules
}

/// Checks that dead servers are classified as in the reference, except for those of unknown status.
fn check_classes(name: &str, case: &Value, dead: &DeadServers, rules: &mut BTreeSet<&'static str>) {
    let classified = &case["expected"]["classified"];
    for (key, class) in [
        ("stale_non_voters", DeadClass::StaleNonvoter),
        ("stale_voters", DeadClass::StaleVoter),
        ("failed_non_voters", DeadClass::FailedNonvoter),
        ("failed_voters", DeadClass::FailedVoter),
    ] {
        let (unknown, expected): (BTreeSet<ServerId>, BTreeSet<ServerId>) = texts(&classified[key])
            .into_iter()
            .map(ServerId::from)
            .partition(|id| status(case, id) == Some(NodeStatus::Unknown));
        if !unknown.is_empty() {
            rules.insert("status-unknown");
        }
        assert_eq!(dead.get(&class).cloned().unwrap_or_default(), expected, "{name}: {key}");
    }
}

/// The reference's calls, and the rule by which it keeps each other dead server.
#[derive(Default)]
struct ReferenceModel<'a> {
    calls: Vec<(&'a str, ServerId)>,
    kept: BTreeMap<ServerId, KeepReason>,
}

#[derive(Clone, Copy, Debug)]
enum KeepReason {
    /// It is a potential voter, and too few would remain.
    MinQuorum,
    /// Its phase has reached the limit on removals.
    Cap,
    /// A removal in an earlier phase failed.
    LaterPhase,
}

/// Models the reference's algorithm: four phases, each with its own cap, counting the known servers whose node type
/// can vote. Every case checks the model against the recording.
fn model_reference(case: &Value) -> ReferenceModel<'static> {
    let types = texts(&case["potential_voter_types"]);
    let known = |id: &str| case["known_servers"].get(id);
    let could_vote = |id: &str| known(id).is_some_and(|server| types.contains(&text(&server["node_type"])));
    let min_quorum = config(&case["config"]).min_quorum;
    let members = members(&case["raft_config"]);
    let votes = |id: &str| members.iter().any(|m| m.id.as_str() == id && m.suffrage == Suffrage::Voter);
    let mut present: BTreeSet<&str> = members.iter().map(|member| member.id.as_str()).collect();
    let (dropped, fails) = (texts(&case["filter_drop"]), texts(&case["fail_remove"]));
    let mut model = ReferenceModel::default();
    let mut failed = false;
    for (phase, op) in [
        ("stale_non_voters", "remove_server"),
        ("stale_voters", "remove_server"),
        ("failed_non_voters", "remove_failed_server"),
        ("failed_voters", "remove_failed_server"),
    ] {
        let ids = texts(&case["expected"]["classified"][phase]);
        let ids = ids.into_iter().filter(|id| !dropped.contains(id));
        let mut remaining = present.iter().filter(|id| could_vote(id)).count();
        let mut cap = remaining.saturating_sub(1) / 2;
        let earlier_failed = failed;
        for id in ids {
            let kept = if earlier_failed {
                Some(KeepReason::LaterPhase)
            } else if could_vote(id) && remaining < min_quorum + 1 {
                Some(KeepReason::MinQuorum)
            } else if votes(id) && cap < 1 {
                Some(KeepReason::Cap)
            } else {
                None
            };
            if let Some(kept) = kept {
                model.kept.insert(id.into(), kept);
                continue;
            }
            if could_vote(id) {
                remaining -= 1;
                cap = cap.saturating_sub(1);
            }
            model.calls.push((op, id.into()));
            match op == "remove_server" && fails.contains(&id) {
                true => failed = true,
                false => _ = present.remove(id),
            }
        }
    }
    model
}

/// Returns the rule that keeps a server which the reference removes, and checks it against the recording.
fn kept_by(case: &Value, name: &str, inputs: &Inputs, outcome: &Outcome, id: &ServerId) -> &'static str {
    let decision = outcome.last.decisions.iter().find(|d| d.action == Action::Remove && d.server == *id);
    let decision = decision.unwrap_or_else(|| panic!("{name}: no decision about {id}"));
    match &decision.reason {
        Reason::IsLeader => {
            assert_eq!(Some(id), inputs.view.leader.as_ref(), "{name}");
            "leader-removed"
        }
        Reason::NotLeader => {
            assert_eq!(outcome.configuration.voters_count(), 0, "{name}");
            "no-leader"
        }
        Reason::StatusUnknown => {
            assert_eq!(status(case, id), Some(NodeStatus::Unknown), "{name}");
            "status-unknown"
        }
        Reason::ApplicationKnowsNobody => {
            assert!(case["known_servers"].as_object().is_none_or(serde_json::Map::is_empty), "{name}");
            "doubtful-application"
        }
        Reason::ApplicationMissesLeader { leader } => {
            assert_eq!(status(case, leader), None, "{name}");
            "doubtful-application"
        }
        Reason::NoQuorum { .. } | Reason::QuorumAfter { .. } | Reason::MinQuorum { .. } => {
            assert!(
                !is_safe_removal(case, &outcome.configuration, id),
                "{name}: {id} could have been removed"
            );
            "budget"
        }
        other => panic!("{name}: {id} stays because {other}"),
    }
}
