//! Release 0.1.6 sends and expects some fields of a state as reserved keys in its `details`.

use std::sync::Arc;

use raft_types::Time;

use crate::model::{LatencyStats, State};

const REPLICAS_DIFFER: &str = "autopilot.replicas-differ";
const LISTED_UNTIL: &str = "autopilot.listed-until";
/// The built-in policies show it too, so it stays in the details.
const VOTERS_WANTED: &str = "voters-wanted";

pub(super) fn add(state: &mut Arc<State>) {
    let state = Arc::make_mut(state);
    state.details.extend(state.replicas_differ.then(|| (REPLICAS_DIFFER.to_owned(), true.to_string())));
    state.details.extend(state.voters_wanted.map(|voters| (VOTERS_WANTED.to_owned(), voters.to_string())));
    for server in state.servers.values_mut() {
        server.measured.add_keys(&mut server.details);
        server
            .details
            .extend(server.listed_until.map(|it| (LISTED_UNTIL.to_owned(), it.as_nanos().to_string())));
    }
}

pub(super) fn take(state: &mut Arc<State>) {
    let state = Arc::make_mut(state);
    state.replicas_differ = state.details.remove(REPLICAS_DIFFER).is_some();
    state.voters_wanted = state.details.get(VOTERS_WANTED).and_then(|text| text.parse().ok());
    for server in state.servers.values_mut() {
        let measured = LatencyStats::take_keys(&mut server.details);
        if server.measured == LatencyStats::default() {
            server.measured = measured;
        }
        let listed_until = server.details.remove(LISTED_UNTIL).and_then(|text| text.parse().ok());
        server.listed_until = listed_until.map(Time::from_nanos);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::StablePromoter;
    use crate::testing::Situation;

    #[test]
    fn facts_survive_a_release_that_knows_only_the_keys() {
        let slow = |it: &mut LatencyStats| it.outlier_for = Some(Duration::from_secs(3));
        let mut state = Situation::new("n1").voter("n2").measured("n2", slow).state(&StablePromoter);
        state.replicas_differ = true;
        state.servers.get_mut(&"n2".into()).unwrap().listed_until = Some(Time::from_nanos(7));
        let mut sent = Arc::new(state.clone());
        add(&mut sent);

        let mut json = serde_json::json!(sent);
        json.as_object_mut().unwrap().remove("replicas_differ");
        let server = json["servers"]["n2"].as_object_mut().unwrap();
        server.retain(|key, _| key != "measured" && key != "listed_until");
        assert_eq!(server["details"]["autopilot.latency.outlier-for"], "3s");
        let mut received = serde_json::from_value(json).unwrap();
        take(&mut received);
        assert_eq!(*received, state);
    }
}
