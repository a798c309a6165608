//! The forms in which earlier releases recorded rounds.

use crate::support::id;
use crate::support::rounds::{healthy, run, three_voters};

#[test]
fn latency_in_recorded_metadata_reaches_the_state() {
    let (in_flight, outlier_for) = ("autopilot.latency.in-flight", "autopilot.latency.outlier-for");
    let state = run(&three_voters().meta("n2", in_flight, "7").meta("n3", outlier_for, "1s")).state;
    let shown = |server| {
        let server = &state.servers[&id(server)];
        (server.details.get(in_flight).map(String::as_str), server.is_outlier())
    };
    assert_eq!(["n2", "n3"].map(shown), [(Some("7"), false), (None, true)]);
}

#[test]
fn history_of_a_round_keeps_its_refusals() {
    let refused = run(&healthy(3, 1).cordoned("n4")).memory.refused;
    assert_eq!(refused.iter().map(|it| it.code.as_str()).collect::<Vec<_>>(), ["cordoned"]);
}
