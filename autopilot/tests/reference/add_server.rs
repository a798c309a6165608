//! Compares adding a server with the recorded decisions of hashicorp/raft-autopilot, the reference.

use std::collections::BTreeSet;

use autopilot::internals::{AddPlan, AddRefusal, plan_add};
use autopilot::membership::Configuration;
use serde_json::Value;

use super::{members, replay, text};

#[test]
fn add_server_matches_reference() {
    replay("add_server", check);
}

/// Checks one recorded case, and returns the allowed differences from the reference that it needs.
fn check(case: &Value) -> BTreeSet<&'static str> {
    let name = text(&case["case"]);
    let calls: Vec<_> = case["expected"]["calls"]
        .as_array()
        .into_iter()
        .flatten()
        .map(|call| (text(&call["op"]), text(&call["id"])))
        .collect();
    let error_kind = text(&case["expected"]["error_kind"]);
    if case["raft_config_error"] == true {
        // Neither implementation plans anything without the Raft configuration.
        assert!(calls.is_empty() && error_kind == "raft_config", "{name}");
        return BTreeSet::new();
    }
    let mut rules = BTreeSet::new();
    let configuration = Configuration::new(members(&case["raft_config"]));
    let server = &case["server"];
    let (id, address) = (text(&server["id"]), text(&server["address"]));
    for call in case["expected"]["calls"].as_array().into_iter().flatten() {
        // This crate passes on the given address, and never that of another server.
        let expected = if call["op"] == "remove_server" { &Value::Null } else { &server["address"] };
        assert_eq!(&call["address"], expected, "{name}");
    }
    let plan = plan_add(&configuration, None, &id.into(), &address.into());
    // After an addition, the reference triggers a removal of dead servers (a prune), and this crate reconciles at the
    // next update.
    let added = error_kind == "none" && matches!(plan, Ok(AddPlan::Change { .. }));
    assert_eq!(case["expected"]["triggers_prune"], added, "{name}");
    let mut actual: Vec<(&str, &str)> = match &plan {
        Err(AddRefusal::TooManyRemovals { would_remove, allowed }) => {
            assert!(would_remove > allowed && error_kind == "too_many_removals", "{name}");
            assert!(calls.is_empty(), "{name}");
            return rules;
        }
        Err(other) => panic!("{other:?}: {name}"),
        Ok(AddPlan::Unchanged) => Vec::new(),
        Ok(AddPlan::Change { removals, as_voter, .. }) => {
            let add = if *as_voter { "add_voter" } else { "add_nonvoter" };
            let removals = removals.iter().map(|id| ("remove_server", id.as_str()));
            removals.chain([(add, id)]).collect()
        }
    };
    if error_kind == "too_many_removals" {
        // The reference treats 0 removals as too many, because its limit is -1.
        assert_eq!(configuration.voters_count(), 0, "{name}");
        rules.insert("no-voters");
        return rules;
    }
    // The reference promotes a staging member (a non-voter that awaits promotion) when its address changes.
    let recorded = case["raft_config"].as_array().unwrap().iter();
    let staging = recorded.filter(|member| member["id"] == id).any(|member| member["suffrage"] == "staging");
    if staging && calls.last() == Some(&("add_voter", id)) {
        assert_eq!(actual.pop(), Some(("add_nonvoter", id)), "{name}");
        actual.push(("add_voter", id));
        rules.insert("staging");
    }
    // The reference stops at the first failed call.
    assert_eq!(actual[..calls.len().min(actual.len())], calls, "{name}");
    assert!(error_kind != "none" || actual.len() == calls.len(), "{name}");
    rules
}
