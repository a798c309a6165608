//! The texts and codes that operators read.

use std::fmt::Display;

use autopilot::core::InputsHash;
use autopilot::error::{AddServerError, ApplyError, OverrideError, PruneError};
use autopilot::health::{Enforcement, NodeType, RaftState, SuspensionCause};
use autopilot::overrides::InvalidOverride;
use autopilot::plan::{Action, Decision, Verdict};
use autopilot::{ClusterError, EventKind, HealthReason, NodeStatus, Reason, RequestError, Severity, Term};
use serde::Serialize;
use serde_json::{Value, json};

use super::secs;
use crate::support::id;

/// Builds the reason with this code. It takes the fields that it needs.
fn reason(code: &str) -> Reason {
    let mut fields = json!({"code": code});
    for (value, names) in [
        (
            json!("x"),
            "promoter text first error node_type fault leader what by why server alarm from to rule changes",
        ),
        (json!(2), "index healthy quorum voters min_quorum max size before after dead alive count leaving"),
        (json!(2), "term behind bad of failed"),
        (json!("5s"), "left required last_contact age window limit stalled_for"),
        (json!("failed"), "status"),
        (json!("cut-off"), "cause"),
        (json!(["x"]), "servers"),
        (json!(true), "may_vote"),
    ] {
        names.split(' ').for_each(|name| fields[name] = value.clone());
    }
    serde_json::from_value(fields.clone()).unwrap_or_else(|_| {
        // Some reasons have a number under these names.
        ["required", "limit", "leader"].into_iter().for_each(|name| fields[name] = json!(2));
        serde_json::from_value(fields).expect(code)
    })
}

#[test]
fn every_reason_has_its_code_its_meaning_and_a_text() {
    for (code, meaning) in Reason::MEANINGS {
        let reason = reason(code);
        assert_eq!((reason.code(), reason.meaning()), (*code, *meaning));
        assert!(!["", *code].contains(&reason.to_string().as_str()), "{code} has no text");
    }
    assert!(Reason::MEANINGS.iter().map(|(code, _)| code).eq(Reason::CODES));
}

#[test]
fn texts_depend_on_the_fields() {
    let policy = |text: &str| Reason::Policy { promoter: "zones".into(), text: text.into() };
    let last_term = |term| Reason::Health(HealthReason::LastTerm { term: Term(term), leader: Term(3) });
    for (reason, text) in [
        (policy(""), "proposed by promoter zones"),
        (policy("zone a has no voter"), "zone a has no voter"),
        (last_term(0), "no log entry acknowledged yet"),
        (last_term(2), "last log term is 2, the leader's is 3"),
        (Reason::Grace { left: secs(1), required: secs(120) }, "grace period, 1.0s left of 2m"),
    ] {
        assert_eq!(reason.to_string(), text);
    }
    assert_eq!(SuspensionCause::TimeGap.to_string(), "the leader froze or its clock jumped");
    let (action, verdict) = (Action::Demote, Verdict::Refused);
    let decision = Decision { server: id("n1"), action, verdict, reason: Reason::IsLeader };
    assert_eq!(decision.to_string(), "demote n1: refused (is-leader: it is the leader)");
    assert_eq!(format!("{0} {0:?}", InputsHash(0xab)), "00000000000000ab 00000000000000ab");
}

#[test]
fn names_are_the_same_in_text_and_json() {
    fn check(values: &[impl Display + Serialize]) {
        values.iter().for_each(|value| assert_eq!(json!(value), Value::from(value.to_string())));
    }
    check(&[Severity::Healthy, Severity::Informational, Severity::Degraded, Severity::QuorumAtRisk]);
    check(&[NodeStatus::Unknown, NodeStatus::Alive, NodeStatus::Failed, NodeStatus::Left]);
    check(&[RaftState::None, RaftState::Leader, RaftState::Voter, RaftState::Nonvoter, RaftState::Staging]);
    check(&[EventKind::Added, EventKind::DrainDone, EventKind::BecameUnhealthy]);
    check(&[NodeType::READ_REPLICA]);
    let levels = [Enforcement::Off, Enforcement::Optional, Enforcement::Required];
    assert_eq!(json!(levels), json!(levels.map(Enforcement::as_str)));
}

#[test]
fn refusals_have_a_code_and_failures_have_none() {
    assert_eq!(OverrideError::from(InvalidOverride::Span).code(), Some("invalid-request"));
    assert_eq!(ApplyError::OtherTerm { proposed: Term(1), current: Term(2) }.code(), Some("overtaken"));
    assert_eq!(PruneError::from(RequestError::NotRunning).code(), Some("not-leader"));
    assert_eq!([RequestError::Overloaded, RequestError::Stopped].map(|it| it.code()), [None, None]);
    let error =
        AddServerError::PartlyDone { removed: vec![id("n2"), id("n3")], source: ClusterError::NotReady };
    assert!(error.to_string().starts_with("removed n2, n3 with the same address"), "{error}");
}
