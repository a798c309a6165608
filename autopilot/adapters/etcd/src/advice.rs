//! Explains how to regain failure tolerance with the means that etcd offers.

use autopilot::{Finding, NodeStatus, Reason, ServerState, State};

use crate::notes::LOW_TOLERANCE;

/// Adapts a finding to etcd. Replaces advice to drain a voter, because etcd cannot demote one, and drops advice about a
/// standby.
pub(crate) fn adapt(finding: &Finding, state: &State) -> Option<Finding> {
    let mut finding = finding.clone();
    let server = finding.server.as_ref().and_then(|id| state.server(id));
    if let Some(server) = server.filter(|_| finding.code == "surplus-voters") {
        finding.text = format!(
            "{} members vote, which is more than wanted, and etcd cannot demote one; run `etcdctl member remove {}` for {}, or \
             raise --voters and --wanted-servers",
            state.voters.len(),
            server.id,
            server.name
        );
    }
    if let Some(remedy) = &finding.remedy {
        finding.text = remedy.text("`etcdctl member remove` for", "--wanted-servers");
    }
    if finding.code == "not-readmitted" {
        finding.text += " as a new learner with an empty data directory, because etcd refuses the data of a removed member";
    }
    let Some(server) = server.filter(|_| finding.code == LOW_TOLERANCE) else { return Some(finding) };
    if server.is_voter() && server.node_status == NodeStatus::Alive {
        finding.text = format!(
            "voter {} is running but unhealthy, which lowers the failure tolerance; etcd cannot demote it, \
             so repair it, or kill its process to let it count as dead",
            server.name
        );
    } else if let Some(learner) = ready_learner(state).filter(|_| server.is_voter()) {
        finding.text = format!(
            "voter {} is down, which lowers the failure tolerance; learner {} is ready to replace it once --dead-after has \
             passed and it may be removed",
            server.name, learner.name
        );
    }
    // The notes `standby` and `version-refused` already explain why such a learner is not promoted.
    let is_standby =
        server.blocked_by.as_ref().is_some_and(|blocked| matches!(blocked.reason, Reason::NotWanted { .. }));
    (!is_standby).then_some(finding)
}

pub(crate) fn ready_learner(state: &State) -> Option<&ServerState> {
    let is_barred = |it: &ServerState| {
        it.blocked_by.as_ref().is_some_and(|it| {
            matches!(
                it.reason,
                Reason::Cordoned { .. }
                    | Reason::Drained { .. }
                    | Reason::Ineligible { .. }
                    | Reason::Listed { .. }
            )
        })
    };
    state.servers.values().find(|it| !it.is_voter() && it.health.healthy && !is_barred(it))
}

/// Returns the advice to shrink a cluster whose minimum size prevents the removal of `dead` of its `voters`; `None` if
/// removing them gains nothing.
pub(crate) fn shrink(voters: usize, healthy: usize, dead: usize) -> Option<String> {
    let tolerance = |voters: usize| healthy.checked_sub(voters / 2 + 1);
    let remaining = voters.checked_sub(dead)?;
    let (before, after) = (tolerance(voters)?, tolerance(remaining)?);
    (after > before).then(|| {
        format!(
            "{voters} voters with {dead} dead tolerate {}, while {remaining} voters would tolerate {}; \
             --autopilot-min-quorum {remaining} permits the removal once --dead-after has passed",
            failures(before),
            failures(after)
        )
    })
}

fn failures(count: usize) -> String {
    match count {
        0 => "no failure".to_owned(),
        1 => "one failure".to_owned(),
        _ => format!("{count} failures"),
    }
}

#[cfg(test)]
mod tests {
    use autopilot::StablePromoter;
    use autopilot::core::Round;
    use autopilot::testing::Situation;

    use super::*;

    #[test]
    fn running_voter_gets_etcd_specific_remedy() {
        let state = Round::decide(&Situation::new("a").voter("b").inputs, &StablePromoter).state;
        let text = |code| {
            adapt(&Finding::new(code, "drain it").about(autopilot::ServerId::from("b")), &state)
                .expect(code)
                .text
        };
        assert!(text(LOW_TOLERANCE).contains("kill its process"));
        assert!(text("not-readmitted").contains("with an empty data directory"));
        assert_eq!(text("slow-disk"), "drain it");
    }

    #[test]
    fn no_server_is_asked_for_beside_a_ready_learner() {
        let cluster = Situation::new("a").voter("b").voter("c").failed("c");
        let finding = Finding::new(LOW_TOLERANCE, "add a server").about("c");
        let text = |it: &Situation| adapt(&finding, &it.state(&StablePromoter)).expect("a finding").text;
        assert_eq!(text(&cluster), "add a server");
        assert!(text(&cluster.nonvoter("d")).contains("is ready to replace it"));
    }

    #[test]
    fn removal_is_advised_only_if_tolerance_rises() {
        for (voters, healthy, dead, expected) in [
            (4, 3, 1, "no failure, while 3 voters would tolerate one failure; --autopilot-min-quorum 3"),
            (5, 3, 2, "--autopilot-min-quorum 3"),
            (6, 5, 1, "one failure, while 5 voters would tolerate 2 failures"),
        ] {
            assert!(shrink(voters, healthy, dead).expect(expected).contains(expected), "{expected}");
        }
        for (voters, healthy, dead) in [(3, 2, 1), (5, 4, 1), (4, 3, 0), (6, 3, 3)] {
            assert_eq!(shrink(voters, healthy, dead), None);
        }
    }
}
