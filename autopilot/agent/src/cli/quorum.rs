//! The quorum warning that the `watch` and `dev` commands show.

use autopilot_operator::api::autopilot::{AutopilotState, ServerState};

use super::render::sanitize;

/// Names the unhealthy voters if one more failure would lose the quorum.
pub(crate) fn quorum_at_risk(state: &AutopilotState) -> Option<String> {
    let failed: Vec<&ServerState> =
        state.servers.values().filter(|it| it.is_voter() && !it.healthy).collect();
    // Without a leader every server counts as unhealthy.
    if failed.is_empty() || state.failure_tolerance > 0 || state.leader.is_empty() {
        return None;
    }
    let names: Vec<String> =
        failed.iter().map(|it| sanitize(if it.name.is_empty() { &it.id } else { &it.name })).collect();
    let verb = if names.len() == 1 { "is" } else { "are" };
    let condition = if failed.iter().any(|it| it.node_status == "alive") { "unhealthy" } else { "down" };
    Some(format!("Quorum at risk: {} {verb} {condition}, failure tolerance is 0", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::with_fields;

    #[test]
    fn quorum_warning_names_unhealthy_voters() {
        let voter = |name: &str, healthy| {
            let id = format!("id-{name}");
            (
                id.clone(),
                with_fields!(ServerState { id, name: name.to_owned(), status: "voter".to_owned(), healthy }),
            )
        };
        let mut unhealthy_nonvoter = voter("n4", false);
        unhealthy_nonvoter.1.status = "non-voter".to_owned();
        let servers = [voter("n1", true), voter("n2", true), voter("n3", false), unhealthy_nonvoter]
            .into_iter()
            .collect();
        let mut state = with_fields!(AutopilotState { failure_tolerance: 1, servers });
        state.leader = "id-n2".to_owned();
        assert_eq!(quorum_at_risk(&state), None);
        state.failure_tolerance = 0;
        for (status, condition) in [("failed", "down"), ("alive", "unhealthy")] {
            state.servers.get_mut("id-n3").expect("a member").node_status = status.to_owned();
            let expected = format!("Quorum at risk: n3 is {condition}, failure tolerance is 0");
            assert_eq!(quorum_at_risk(&state), Some(expected));
        }
        state.leader.clear();
        assert_eq!(quorum_at_risk(&state), None);
    }
}
