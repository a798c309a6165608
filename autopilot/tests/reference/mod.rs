//! Replays recorded decisions of hashicorp/raft-autopilot, the reference. Each deliberate difference has a rule here
//! and a rationale in `README.md`. Any other difference fails.
//!
//! The recordings are in `autopilot/testdata/reference`, or in the directory that `AUTOPILOT_VECTORS` names.
//! `cargo test -p autopilot --test main reference -- --nocapture` prints how many cases match.

mod add_server;
mod prune;
mod reconcile;
mod state;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use autopilot::core::{Inputs, Round, ServerHistory};
use autopilot::health::{RaftState, ServerStats, server_order};
use autopilot::membership::Suffrage;
use autopilot::testing::Situation;
use autopilot::{
    Config, KnownServer, LogIndex, NodeStatus, Overrides, Promoter as _, PromoterInput, Server, ServerId,
    ServerState, StablePromoter, Term, Time,
};
use serde_json::Value;

/// The names of the allowed differences from the reference. `README.md` explains each in a table row.
const RULES: &[&str] = &[
    "budget",
    "doubtful-application",
    "empty-state",
    "later-phases",
    "leader-demoted",
    "leader-flag",
    "leader-removed",
    "leader-suffrage",
    "no-leader",
    "no-voters",
    "nonvoters-are-free",
    "not-a-voter",
    "one-budget",
    "overflow",
    "probation",
    "staging",
    "status-unknown",
    "transfer-unfit",
    "twice",
];

/// How many cases of an operation match, and how many differ under each rule.
struct Tally {
    operation: &'static str,
    same: usize,
    differ: BTreeMap<&'static str, usize>,
}

impl Tally {
    fn new(operation: &'static str) -> Self {
        Self { operation, same: 0, differ: BTreeMap::new() }
    }

    fn count(&mut self, rules: &BTreeSet<&'static str>) {
        self.same += usize::from(rules.is_empty());
        for rule in rules {
            assert!(RULES.contains(rule), "unknown rule {rule}");
            *self.differ.entry(rule).or_default() += 1;
        }
    }
}

/// Replays the recordings of an operation. `check` returns the rules that a case needed, and panics on any other
/// difference.
fn replay(operation: &'static str, mut check: impl FnMut(&Value) -> BTreeSet<&'static str>) -> Tally {
    let dir = std::env::var_os("AUTOPILOT_VECTORS")
        .map_or_else(|| PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("testdata/reference"), PathBuf::from);
    let path = dir.join(format!("{operation}.jsonl"));
    let text = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut tally = Tally::new(operation);
    let mut cases = 0;
    for line in text.lines() {
        let case: Value = serde_json::from_str(line).unwrap();
        tally.count(&check(&case));
        cases += 1;
    }
    println!("{}: {cases} cases, {} the same, by rule: {:?}", tally.operation, tally.same, tally.differ);
    assert!(cases >= 60, "{operation}: only {cases} cases");
    // Guards against a rule that excuses every case.
    assert!(tally.same * 3 > cases, "{operation}: only {} of {cases} cases match", tally.same);
    tally
}

#[test]
fn every_rule_has_a_readme_row() {
    let page = include_str!("README.md");
    for rule in RULES {
        assert!(page.contains(&format!("\n| `{rule}` |")), "README.md has no row for {rule}");
    }
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap()
}

fn texts(value: &Value) -> Vec<&str> {
    value.as_array().into_iter().flatten().map(text).collect()
}

/// Parses a recorded configuration. This crate lacks hashicorp/raft's `Staging` suffrage, so such members become
/// non-voters.
fn members(recorded: &Value) -> Vec<Server> {
    let members = recorded.as_array().into_iter().flatten();
    members
        .map(|member| Server {
            id: text(&member["id"]).into(),
            address: text(&member["address"]).into(),
            suffrage: if member["suffrage"] == "voter" { Suffrage::Voter } else { Suffrage::Nonvoter },
            incarnation: raft_types::Incarnation::BOOTSTRAP,
        })
        .collect()
}

fn time(value: &Value) -> Time {
    // On Windows, a `SystemTime` would lose the last two digits.
    let (seconds, fraction) = text(value).split_at("2000-01-01T00:00:00".len());
    let since = humantime::parse_rfc3339_weak(seconds).unwrap().duration_since(UNIX_EPOCH).unwrap();
    let nanos = format!("{:0<9}", fraction.trim_matches(['.', 'Z'])).parse().unwrap();
    Time::ZERO + since + Duration::from_nanos(nanos)
}

fn duration(value: &Value) -> Duration {
    Duration::from_nanos(value.as_u64().unwrap())
}

fn config(value: &Value) -> Config {
    Config {
        cleanup_dead_servers: value["cleanup_dead_servers"].as_bool().unwrap(),
        last_contact_threshold: duration(&value["last_contact_threshold"]),
        max_trailing_logs: value["max_trailing_logs"].as_u64().unwrap(),
        min_quorum: usize::try_from(value["min_quorum"].as_u64().unwrap()).unwrap(),
        server_stabilization_time: duration(&value["server_stabilization_time"]),
        ..Config::reference()
    }
}

fn raft_state(value: &Value) -> RaftState {
    serde_json::from_value(value.clone()).unwrap()
}

fn stats(value: &Value) -> ServerStats {
    ServerStats {
        // A negative value means no contact.
        last_contact: value["last_contact"].as_u64().map(Duration::from_nanos),
        last_term: Term(value["last_term"].as_u64().unwrap()),
        last_index: LogIndex(value["last_index"].as_u64().unwrap()),
    }
}

/// Builds a server state in which only the recorded fields matter.
fn member(id: &str, recorded: &Value) -> ServerState {
    let mut server = Situation::new(id).state(&StablePromoter).servers.remove(&ServerId::from(id)).unwrap();
    server.raft_state = raft_state(&recorded["state"]);
    server.suffrage = match server.raft_state {
        RaftState::Leader | RaftState::Voter => Suffrage::Voter,
        RaftState::None | RaftState::Nonvoter | RaftState::Staging => Suffrage::Nonvoter,
    };
    server.health.healthy = recorded["healthy"].as_bool().unwrap();
    server.health.stable_since = time(&recorded["stable_since"]);
    server
}

#[test]
fn server_order_matches_reference() {
    replay("sort", |case| {
        let recorded = case["servers"].as_array().unwrap();
        let mut servers: Vec<_> = recorded.iter().map(|server| member(text(&server["id"]), server)).collect();
        servers.sort_by(server_order);
        let ids: Vec<_> = servers.iter().map(|server| server.id.as_str()).collect();
        assert_eq!(ids, texts(&case["expected"]), "{}", case["case"]);
        BTreeSet::new()
    });
}

/// Builds the inputs of a round from the recorded servers. The recording names no leader, which affects no other
/// server.
fn promoter_inputs(case: &Value) -> Inputs {
    let mut inputs = Situation::new("the leader").inputs;
    inputs.now = time(&case["now"]);
    inputs.config = Some(config(&case["config"]));
    inputs.history.first_state_at = Some(time(&case["first_state_time"]));
    let mut members = inputs.view.configuration.servers().to_vec();
    for (id, recorded) in case["servers"].as_object().unwrap() {
        let suffrage = match raft_state(&recorded["state"]) {
            RaftState::Leader | RaftState::Voter => Suffrage::Voter,
            RaftState::Nonvoter => Suffrage::Nonvoter,
            // Not a member, or a state that this crate lacks.
            RaftState::None | RaftState::Staging => continue,
        };
        let id = ServerId::from(id.as_str());
        members.push(Server { suffrage, ..Server::voter(id.clone(), "a:1") });
        let healthy = recorded["healthy"].as_bool().unwrap();
        let node_status = if healthy { NodeStatus::Alive } else { NodeStatus::Failed };
        let known = KnownServer { node_status, ..KnownServer::alive(id.clone(), "a:1") };
        inputs.known.servers.insert(id.clone(), known);
        let last = inputs.view.last;
        let stats =
            ServerStats { last_contact: Some(Duration::ZERO), last_term: last.term, last_index: last.index };
        inputs.view.stats.insert(id.clone(), stats);
        let history =
            ServerHistory { healthy, since: time(&recorded["stable_since"]), ..ServerHistory::default() };
        inputs.history.servers.insert(id, history);
    }
    inputs.view.configuration = autopilot::membership::Configuration::new(members);
    inputs
}

#[test]
fn stable_promoter_matches_reference_after_probation() {
    replay("stable_promoter", |case| {
        let name = text(&case["case"]);
        let inputs = promoter_inputs(case);
        let (config, now) = (config(&case["config"]), inputs.now);
        let state = Round::decide(&inputs, &StablePromoter).state;
        for (id, recorded) in case["servers"].as_object().unwrap() {
            let Some(actual) = state.server(&id.as_str().into()) else { continue };
            assert_eq!(actual.health.healthy, recorded["healthy"].as_bool().unwrap(), "{name}: {id}");
            assert_eq!(actual.health.stable_since, time(&recorded["stable_since"]), "{name}: {id}");
        }
        let input = PromoterInput { now, config: &config, state: &state, overrides: &Overrides::default() };
        let changes = StablePromoter.changes(&input);
        assert!(changes.demotions.is_empty() && changes.leader.is_none());
        let promoted: Vec<_> = changes.promotions.iter().map(|change| change.server.as_str()).collect();
        let expected = texts(&case["expected"]["promotions"]);
        assert!(promoted.iter().all(|id| expected.contains(id)), "{name}");
        // The reference skips probation for a while after an election. This crate always applies it to non-voters.
        let early: Vec<_> = expected.iter().filter(|id| !promoted.contains(*id)).collect();
        for id in &early {
            let stable_at = time(&case["servers"][**id]["stable_since"]) + config.server_stabilization_time;
            assert_eq!(case["expected"]["effective_stabilization_time"], 0, "{name}: {id}");
            assert!(stable_at > now, "{name}: {id}");
        }
        early.iter().map(|_| "probation").collect()
    });
}
