//! Tests of `explain`, `plan` and `apply` against a fake server.

use autopilot::plan::DryRunPlan;
use autopilot::testing::Situation;
use autopilot::{Config, StablePromoter};
use serde_json::json;

use super::*;
use crate::cli::fake_server::FakeServer;
use crate::tests::text;

/// Builds inputs with a failed voter that is due for removal.
fn failed_voter() -> Situation {
    let mut builder = Situation::new("n1").voter("n2").voter("n3").failed("n3");
    builder.inputs.config = Some(Config::reference());
    builder
}

#[test]
fn explain_prints_text_and_code_per_fact() {
    let fake = FakeServer::start(|_| {
        let body = r#"[{"ID":"id-2","Name":"n2","Facts":[{"Topic":"vote","Code":"probation",
            "Text":"Non-voter: probation.","EarliestIn":"6s"}]}]"#;
        (200, body.into())
    });
    let outcome = explain(&fake.client(), Some("n2"), Format::Pretty).expect("a response");
    assert_eq!(text(&outcome), "id-2 (n2)\n   Non-voter: probation. [probation]\n");
    assert_eq!(fake.requests(), ["GET /v1/operator/autopilot/explain?server=n2"]);
}

#[test]
fn plan_prints_steps_and_apply_submits_them() {
    let dry_run = DryRunPlan::compute(&failed_voter().inputs, &StablePromoter);
    let body = serde_json::to_string(&dry_run).expect("valid JSON");
    let response = body.clone();
    let fake = FakeServer::start(move |request| {
        match request.method.as_str() {
        "GET" => (200, response.clone()),
        _ => (200, r#"{"performed":[{"step":{"action":"demote","id":"n3"},"index":9}],"left":1,"stopped":{"code":"overtaken","index":12}}"#.into()),
    }
    });
    let printed = plan(&fake.client(), Format::Pretty).expect("a response");
    assert!(text(&printed).contains("1. remove failed voter n3, now"), "{}", text(&printed));
    let file = tempfile::NamedTempFile::new().expect("a temporary file");
    std::fs::write(file.path(), &body).expect("write succeeds");
    let outcome = apply(&fake.client(), file.path(), "bob", Format::Pretty).expect("a response");
    assert_eq!(fake.requests()[2], "PUT /v1/operator/autopilot/plan?by=bob");
    assert_eq!(serde_json::from_slice::<DryRunPlan>(&fake.last_body()).expect("the plan"), dry_run);
    assert!(text(&outcome).ends_with("[overtaken]\n1 done, 1 left\n"), "{}", text(&outcome));
    assert_eq!(outcome.code, 2, "a step that was due was not performed");
}

#[test]
fn plan_names_missing_servers_and_abbreviates_terminable_ones() {
    let idle = DryRunPlan::compute(&Situation::new("n1").inputs, &StablePromoter);
    let mut body = serde_json::to_value(&idle).expect("valid JSON");
    let terminable: Vec<_> = (0..40).map(|number| json!({"Name": format!("old-{number}")})).collect();
    let missing = json!([{"Tags": {"zone": "east"}, "Replaces": {"Name": "n3"}}]);
    body["capacity"] = json!({"Wanted": 3, "Missing": missing, "Terminable": terminable});
    assert_eq!(serde_json::from_value::<DryRunPlan>(body.clone()).expect("apply accepts it"), idle);

    let fake = FakeServer::start(move |_| (200, body.to_string()));
    let outcome = plan(&fake.client(), Format::Pretty).expect("a response");
    let printed = text(&outcome);
    assert!(["zone=east", "n3", "old-4", "35"].iter().all(|part| printed.contains(part)), "{printed}");
    assert!(!printed.contains("old-5") && !printed.contains(&idle.to_string()), "{printed}");
}
