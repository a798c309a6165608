//! Describes a recovery plan to the operator.

use std::collections::BTreeMap;

use autopilot_operator::api::repair::{LostServer, RecoveryPlan, Survivor};
use raft::ServerId;
use raft::repair::plan::{self, Plan, Response};

/// The id of the result stays the same for as long as the plan does. So it leaves out the logs of a cluster with a
/// leader, and which of them is the longest.
pub(super) fn of(plan: &Plan, responses: &BTreeMap<ServerId, Response>) -> RecoveryPlan {
    let mut summary = RecoveryPlan::default();
    let source = plan.survivors.iter().find(|it| plan.has_joined(it)).unwrap_or(&plan.source);
    summary.source = source.id.to_string();
    summary.resumes = plan.resumes;
    for report in &plan.survivors {
        let mut entry = Survivor::default();
        entry.id = report.id.to_string();
        entry.node = plan::name(responses, &report.id);
        entry.address = report.address.to_string();
        entry.voter = plan.members.is_voter(&report.id);
        if !plan.has_joined(report) {
            entry.last_term = report.last.term.0;
            entry.last_index = report.last.index.0;
        }
        summary.survivors.push(entry);
    }
    for server in &plan.lost {
        let mut entry = LostServer::default();
        entry.id = server.id.to_string();
        entry.node = plan::name(responses, &server.id);
        entry.address = server.address.to_string();
        entry.voter = source.configuration.is_voter(&server.id);
        summary.lost.push(entry);
    }
    summary.warnings = warnings(plan, responses);
    summary.id =
        format!("{:08x}", crc32fast::hash(&serde_json::to_vec(&summary).expect("serializable as JSON")));
    summary
}

fn warnings(
    Plan { source, survivors, lost, resumes, .. }: &Plan,
    responses: &BTreeMap<ServerId, Response>,
) -> Vec<String> {
    if *resumes {
        return vec!["The survivors that an earlier recovery did not reach take its state. Committed writes that it lacks \
             are set aside on them.".to_owned()];
    }
    let name = |id| plan::name(responses, id);
    let mut warnings = vec![
        format!(
            "Acknowledged writes after index {}, which only the lost servers hold, are lost.",
            source.last.index
        ),
        format!("Unacknowledged writes in the log of {} take effect.", name(&source.id)),
        "A lost server that returns is normally fenced, and keeps its data until `operator raft rejoin` sets it aside.".to_owned(),
    ];
    if !source.records_ancestor {
        warnings.push(format!(
            "Upgrade {} first, or lost servers that return will form a second cluster.",
            name(&source.id)
        ));
    }
    if source.is_quarantined {
        warnings.push(format!("The state of {} had diverged, and becomes the cluster's.", name(&source.id)));
    }
    for ahead in survivors.iter().filter(|it| it.is_quarantined && it.last > source.last) {
        warnings.push(format!(
            "The later entries of {} are lost too, because its state has diverged.",
            name(&ahead.id)
        ));
    }
    for server in lost.iter().filter(|it| matches!(responses.get(&it.id), Some(Response::Unidentified))) {
        warnings.push(format!(
            "Something accepts connections at {}. If it is {}, restart that instead.",
            server.address,
            name(&server.id)
        ));
    }
    warnings
}
