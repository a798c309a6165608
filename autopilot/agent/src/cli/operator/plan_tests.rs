//! Tests of `explain`, `plan` and `apply` against a fake server.

use autopilot::testing::Situation;
use autopilot::{Config, StablePromoter};

use super::*;
use crate::cli::fake::Fake;

fn text(outcome: &Outcome) -> &str {
    std::str::from_utf8(&outcome.out).expect("text")
}

/// A failed voter under the reference configuration, which removes it immediately.
fn night() -> Situation {
    let mut situation = Situation::new("n1").voter("n2").voter("n3").failed("n3");
    situation.inputs.config = Some(Config::reference());
    situation
}

#[test]
fn explain_prints_a_sentence_and_its_code_for_each_fact() {
    let fake = Fake::start(|_| {
        let body = r#"[{"ID":"id-2","Name":"n2","Facts":[{"Topic":"vote","Code":"probation",
            "Text":"Non-voter: probation.","EarliestIn":"6s"}]}]"#;
        (200, body.into())
    });
    let outcome = explain(&fake.client(), Some("n2"), Format::Pretty).expect("an answer");
    assert_eq!(text(&outcome), "id-2 (n2)\n   Non-voter: probation. [probation]\n");
    assert_eq!(fake.requests(), ["GET /v1/operator/autopilot/explain?server=n2"]);
}

#[test]
fn plan_prints_every_step_and_apply_sends_the_plan_back() {
    let proposal = DryRunPlan::compute(&night().inputs, &StablePromoter);
    let body = serde_json::to_string(&proposal).expect("JSON");
    let answer = body.clone();
    let fake = Fake::start(move |request| {
        match request.method.as_str() {
        "GET" => (200, answer.clone()),
        _ => (200, r#"{"performed":[{"step":{"action":"demote","id":"n3"},"index":9}],"left":1,"stopped":{"code":"overtaken","index":12}}"#.into()),
    }
    });
    let printed = plan(&fake.client(), Format::Pretty).expect("an answer");
    assert!(text(&printed).contains("1. remove failed voter n3, now"), "{}", text(&printed));
    let file = std::env::temp_dir().join(format!("autopilot-plan-{}.json", std::process::id()));
    std::fs::write(&file, &body).expect("written");
    let outcome = apply(&fake.client(), &file, "bob", Format::Pretty).expect("an answer");
    std::fs::remove_file(&file).expect("removed");
    assert_eq!(fake.requests()[1], "PUT /v1/operator/autopilot/plan?by=bob");
    assert_eq!(serde_json::from_slice::<DryRunPlan>(&fake.last_body()).expect("the plan"), proposal);
    assert!(text(&outcome).ends_with("[overtaken]\n1 done, 1 left\n"), "{}", text(&outcome));
    assert_eq!(outcome.code, 2, "it did not do all that was due");
}
