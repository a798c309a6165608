//! Compares the state that a round computes with the recordings of hashicorp/raft-autopilot, the reference. Each state
//! follows from the previous one, and each allowed difference is a named rule in `README.md`.
//!
//! A recorded case is a `chain` of steps, each with the inputs and the `expected` state of one round. `rules` collects
//! the names of the rules that a case needed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::core::KnownServers;
use autopilot::core::{History, Inputs, Mode, Round, ServerHistory};
use autopilot::health::NodeType;
use autopilot::membership::{Configuration, EntryId};
use autopilot::testing::Situation;
use autopilot::{
    Changes, KnownServer, NodeStatus, Promoter, PromoterInput, ServerId, ServerState, State, Term, Time,
};
use serde_json::Value;

use super::{config, members, raft_state, replay, stats, text, texts, time};

/// A promoter that assigns node types and proposes no changes.
struct FixedNodeTypes(BTreeMap<ServerId, NodeType>);

impl Promoter for FixedNodeTypes {
    fn name(&self) -> &str {
        "types"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn node_type(&self, server: &ServerState, _: &State) -> NodeType {
        self.0.get(&server.id).cloned().unwrap_or_else(|| NodeType::new(""))
    }
}

fn known(step: &Value) -> KnownServers {
    let known = step["known_servers"].as_object().unwrap().values().map(|server| KnownServer {
        name: text(&server["name"]).into(),
        version: server["version"].as_str().unwrap_or_default().into(),
        node_status: serde_json::from_value(server["node_status"].clone()).unwrap(),
        ..KnownServer::alive(text(&server["id"]), text(&server["address"]))
    });
    known.collect()
}

fn inputs(step: &Value, history: History) -> Inputs {
    let mut inputs = Situation::new("elsewhere").inputs;
    inputs.now = time(&step["now"]);
    inputs.config = Some(config(&step["config"]));
    inputs.known = known(step);
    inputs.mode = Mode::Watch;
    // The reference never expires stats.
    inputs.stats_age_max = Duration::from_secs(u64::from(u32::MAX));
    inputs.history = history;
    inputs.history.first_state_at = Some(time(&step["first_state_time"]));
    let view = &mut inputs.view;
    let leader = text(&step["leader_id"]);
    view.leader = (!leader.is_empty()).then(|| leader.into());
    view.is_leader = step["is_leader"].as_bool().unwrap();
    view.last = EntryId::new(step["last_term"].as_u64().unwrap(), step["latest_index"].as_u64().unwrap());
    view.configuration = Configuration::new(members(&step["raft_config"]));
    let fetched = step["fetched_stats"].as_object().unwrap();
    view.stats = fetched.iter().map(|(id, value)| (id.as_str().into(), stats(value))).collect();
    inputs
}

fn initial_history(initial: &Value) -> History {
    let servers = initial["servers"].as_object().into_iter().flatten().map(|(id, server)| {
        let history = ServerHistory {
            name: text(&server["name"]).into(),
            version: server["version"].as_str().unwrap_or_default().into(),
            healthy: server["healthy"].as_bool().unwrap(),
            since: time(&server["stable_since"]),
            stats: stats(&server["stats"]),
            stats_at: Some(Time::ZERO + Duration::from_secs(946_684_800)),
            ..ServerHistory::default()
        };
        (id.as_str().into(), history)
    });
    History { servers: servers.collect(), ..History::default() }
}

#[test]
fn state_matches_documented_reference_behaviour() {
    replay("state", |case| {
        let mut rules = BTreeSet::new();
        let mut history = initial_history(&case["initial_state"]);
        let mut corrected = CorrectedHealth::new(&case["initial_state"]);
        let mut types = BTreeMap::new();
        for (id, server) in case["initial_state"]["servers"].as_object().into_iter().flatten() {
            types.insert(ServerId::from(id.as_str()), NodeType::new(text(&server["node_type"]).to_owned()));
        }
        for (number, step) in case["chain"].as_array().unwrap().iter().enumerate() {
            let name = format!("{} step {number}", text(&case["case"]));
            update_node_types(step, &mut types);
            let round = Round::decide(&inputs(step, history), &FixedNodeTypes(types.clone()));
            corrected.advance(&name, step, &mut rules);
            check_servers(&name, step, &round.state, &corrected, &mut rules);
            check_summary(&name, step, &round.state, &corrected, &mut rules);
            history = round.history;
        }
        rules
    });
}

/// In the reference, the application sets node types, and the promoter overrides some of them, or all with "voter".
fn update_node_types(step: &Value, types: &mut BTreeMap<ServerId, NodeType>) {
    let node_type = |text: &str| NodeType::new(text.to_owned());
    for (id, server) in step["known_servers"].as_object().into_iter().flatten() {
        types.insert(id.as_str().into(), node_type(text(&server["node_type"])));
    }
    match step["promoter_node_types"].as_object() {
        None => types.extend(members(&step["raft_config"]).into_iter().map(|m| (m.id, NodeType::VOTER))),
        Some(overridden) => {
            types.extend(overridden.iter().map(|(id, t)| (id.as_str().into(), node_type(text(t)))));
        }
    }
}

/// The reference's health and `stable_since`, corrected for integer overflow, which also affects later steps.
struct CorrectedHealth {
    servers: BTreeMap<String, (bool, Time)>,
    /// Whether any step overflowed.
    overflowed: bool,
}

impl CorrectedHealth {
    fn new(initial: &Value) -> Self {
        let servers = initial["servers"].as_object().into_iter().flatten();
        let health = |server: &Value| (server["healthy"].as_bool().unwrap(), time(&server["stable_since"]));
        let servers = servers.map(|(id, server)| (id.clone(), health(server))).collect();
        Self { servers, overflowed: false }
    }

    fn advance(&mut self, name: &str, step: &Value, rules: &mut BTreeSet<&'static str>) {
        let limit = config(&step["config"]).max_trailing_logs;
        let mut servers = BTreeMap::new();
        for (id, server) in step["expected"]["servers"].as_object().unwrap() {
            let recorded = server["healthy"].as_bool().unwrap();
            let wraps = stats(&server["stats"]).last_index.0.checked_add(limit).is_none();
            // With a limit that large, no log trails too far.
            let healthy = if wraps { would_be_healthy(step, server) } else { recorded };
            assert!(healthy || !recorded, "{name}: {id}");
            if healthy != recorded {
                self.overflowed = true;
                rules.insert("overflow");
            }
            let before = self.servers.get(id).filter(|(before, _)| *before == healthy);
            let since = before.map_or(time(&step["now"]), |(_, since)| *since);
            servers.insert(id.clone(), (healthy, since));
        }
        self.servers = servers;
    }

    /// The voters in order: the leader, the healthy ones (longest healthy first), then the rest (longest unhealthy
    /// last).
    fn voters(&self, step: &Value) -> Vec<&str> {
        let leads = |id: &str| step["leader_id"] == id;
        let members = step["raft_config"].as_array().into_iter().flatten();
        let voters = members.filter(|member| member["suffrage"] == "voter").map(|member| text(&member["id"]));
        let mut voters: Vec<&str> =
            voters.filter_map(|id| self.servers.get_key_value(id)).map(|(id, _)| id.as_str()).collect();
        voters.sort_by_key(|id| {
            let (healthy, since) = self.servers[*id];
            let since = since.as_nanos();
            (!leads(id), !healthy, if healthy { since } else { u64::MAX - since }, *id)
        });
        voters
    }

    fn tolerance(&self, step: &Value) -> usize {
        let voters = self.voters(step);
        let healthy = voters.iter().filter(|id| self.servers[**id].0).count();
        healthy.saturating_sub(voters.len() / 2 + 1)
    }
}

/// Applies every health check except `max_trailing_logs`.
fn would_be_healthy(step: &Value, server: &Value) -> bool {
    let (leader, stats) = (leader_term(step), stats(&server["stats"]));
    let threshold = config(&step["config"]).last_contact_threshold;
    let contact = stats.last_contact.is_some_and(|contact| contact <= threshold);
    server["node_status"] == "alive" && contact && leader.is_some_and(|term| term == stats.last_term)
}

/// The last term of the leader's log, if it is known and not empty.
fn leader_term(step: &Value) -> Option<Term> {
    let entry_id = |term: &Value, index: &Value| (term.as_u64().unwrap(), index.as_u64().unwrap());
    let leader = &step["fetched_stats"][text(&step["leader_id"])];
    let (term, index) = match (step["is_leader"] == true, leader.is_null()) {
        (true, _) => entry_id(&step["last_term"], &step["latest_index"]),
        (false, false) => entry_id(&leader["last_term"], &leader["last_index"]),
        (false, true) => return None,
    };
    (term > 0 && index > 0).then_some(Term(term))
}

fn check_servers(
    name: &str,
    step: &Value,
    state: &State,
    corrected: &CorrectedHealth,
    rules: &mut BTreeSet<&'static str>,
) {
    // `documented` holds what the reference's documentation promises, where its behaviour differs.
    let documented = step["documented"]["stable_since"].as_object();
    let expected = step["expected"]["servers"].as_object().unwrap();
    assert_eq!(state.servers.len(), expected.len(), "{name}");
    for (id, server) in expected {
        let actual = &state.servers[&ServerId::from(id.as_str())];
        assert_eq!(
            (actual.health.healthy, actual.health.stable_since),
            corrected.servers[id],
            "{name}: {id}"
        );
        if !corrected.overflowed {
            let since = documented.and_then(|since| since.get(id)).unwrap_or(&server["stable_since"]);
            assert_eq!(actual.health.stable_since, time(since), "{name}: {id}");
        }
        check_raft_state(name, id, server, actual, rules);
        let status: NodeStatus = serde_json::from_value(server["node_status"].clone()).unwrap();
        assert_eq!(actual.node_status, status, "{name}: {id}");
        assert_eq!(actual.address.as_str(), text(&server["address"]), "{name}: {id}");
        assert_eq!(&*actual.name, text(&server["name"]), "{name}: {id}");
        assert_eq!(&*actual.version, server["version"].as_str().unwrap_or_default(), "{name}: {id}");
        assert_eq!(actual.node_type.as_str(), text(&server["node_type"]), "{name}: {id}");
        assert_eq!(actual.stats.last_index, stats(&server["stats"]).last_index, "{name}: {id}");
        assert_eq!(actual.stats.last_term, stats(&server["stats"]).last_term, "{name}: {id}");
        let contact = actual.stats.last_contact.unwrap_or_default();
        assert_eq!(contact, stats(&server["stats"]).last_contact.unwrap_or_default(), "{name}: {id}");
        if actual.is_leader() != server["is_leader"].as_bool().unwrap() {
            // In the reference, the application sets this flag and it is never cleared. This crate asks Raft.
            assert_eq!(actual.is_leader(), step["leader_id"] == id.as_str(), "{name}: {id}");
            rules.insert("leader-flag");
        }
    }
}

fn check_raft_state(
    name: &str,
    id: &str,
    server: &Value,
    actual: &ServerState,
    rules: &mut BTreeSet<&'static str>,
) {
    let recorded = raft_state(&server["state"]);
    if recorded == autopilot::health::RaftState::Staging {
        assert_eq!(actual.raft_state, autopilot::health::RaftState::Nonvoter, "{name}: {id}");
        rules.insert("staging");
    } else {
        assert_eq!(actual.raft_state, recorded, "{name}: {id}");
    }
}

fn check_summary(
    name: &str,
    step: &Value,
    state: &State,
    corrected: &CorrectedHealth,
    rules: &mut BTreeSet<&'static str>,
) {
    let expected = &step["expected"];
    let leader = state.leader.as_ref().map_or("", ServerId::as_str);
    assert_eq!(leader, text(&expected["leader"]), "{name}");
    if state.servers.is_empty() {
        // The reference reports an empty cluster as healthy.
        assert!(!state.healthy, "{name}");
        rules.insert("empty-state");
        return;
    }
    let actual: Vec<_> = state.voters.iter().map(ServerId::as_str).collect();
    assert_eq!(actual, corrected.voters(step), "{name}");
    assert_eq!(state.failure_tolerance, corrected.tolerance(step), "{name}");
    assert_eq!(state.healthy, corrected.servers.values().all(|(healthy, _)| *healthy), "{name}");
    if state.leader.as_ref().is_some_and(|id| !state.servers[id].is_voter()) {
        // The reference counts a non-voting leader as a voter.
        rules.insert("leader-suffrage");
    } else if !corrected.overflowed {
        let voters = texts(step["documented"].get("voters").unwrap_or(&expected["voters"]));
        assert_eq!(actual, voters, "{name}");
        assert_eq!(Some(state.failure_tolerance as u64), expected["failure_tolerance"].as_u64(), "{name}");
        assert_eq!(state.healthy, expected["healthy"].as_bool().unwrap(), "{name}");
    }
}
