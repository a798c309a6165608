//! The forms in which earlier releases recorded rounds.

use autopilot::StablePromoter;
use autopilot::core::{Record, Round};
use serde_json::{Value, json};

use crate::support::id;
use crate::support::rounds::three_voters;

#[test]
fn latency_in_recorded_metadata_reaches_the_state() {
    let (in_flight, outlier_for) = ("autopilot.latency.in-flight", "autopilot.latency.outlier-for");
    let inputs = three_voters().meta("n2", in_flight, "7").meta("n3", outlier_for, "1s").inputs;
    let record: Record = serde_json::from_value(json!({ "inputs": inputs, "step": null })).unwrap();
    let state = Round::decide(&record.inputs, &StablePromoter).state;
    let shown = |server| {
        let server = &state.servers[&id(server)];
        (server.measured.in_flight, server.is_outlier(), server.meta.len())
    };
    assert_eq!(["n2", "n3"].map(shown), [(7, false, 0), (0, true, 0)]);
}

/// Release 0.1.6 wrote the file: one round in both of its forms, and the hash by which its events name that round.
#[test]
fn round_keeps_its_hash_and_its_stored_form() {
    let file: Value = serde_json::from_str(include_str!("../testdata/round-0.1.6.json")).unwrap();
    let [separate, embedded] =
        ["separate", "embedded"].map(|form| serde_json::from_value::<Record>(file[form].clone()).unwrap());
    assert_eq!(separate, embedded);
    assert_eq!(json!(separate), file["separate"]);
    assert_eq!(json!(separate.inputs.hash_of_all()), file["hash"]);
}
