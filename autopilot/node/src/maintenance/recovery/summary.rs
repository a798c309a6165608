//! Describes a recovery plan to the operator.

use std::collections::BTreeMap;

use autopilot_operator::api::repair::{LostServer, RecoveryPlan, Survivor};
use raft::internals::repair::plan::{self, Plan, Report, Response};
use raft::{Relation, ServerId};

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
    Plan { source, survivors, lost, fenced, resumes, .. }: &Plan,
    responses: &BTreeMap<ServerId, Response>,
) -> Vec<String> {
    if *resumes {
        return vec!["The survivors that an earlier recovery did not reach take its state. Committed writes that it lacks \
             are set aside on them.".to_owned()];
    }
    let name = |id| plan::name(responses, id);
    let mut warnings = vec![
        format!(
            "Acknowledged writes that are not in the log of {}, which ends at index {}, are lost.",
            name(&source.id),
            source.last.index
        ),
        format!("Unacknowledged writes in the log of {} take effect.", name(&source.id)),
    ];
    for id in fenced {
        warnings.push(format!(
            "{} is fenced and takes no part. It keeps its data, but writes that only it holds will be missing.",
            name(id)
        ));
    }
    for survivor in survivors.iter().filter(|it| it.id != source.id) {
        warnings.extend(about_replaced_log(survivor, source, responses));
    }
    warnings.extend(about_returning_servers(source, &name(&source.id)));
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

/// Warns if the source may lack writes of a survivor.
fn about_replaced_log(
    survivor: &Report,
    source: &Report,
    responses: &BTreeMap<ServerId, Response>,
) -> Option<String> {
    let [name, source_name] = [survivor, source].map(|it| plan::name(responses, &it.id));
    if survivor
        .side
        .as_ref()
        .zip(source.side.as_ref())
        .is_some_and(|(own, kept)| own.may_have_unique_writes(kept))
    {
        return Some(format!("{name} may hold writes that {source_name} lacks. Its data is set aside."));
    }
    (survivor.compare_histories(source) == Relation::Unknown).then(|| {
        format!(
            "It is unknown whether {name} and {source_name} have the same history. If disks were rolled back, first stop \
             the servers whose data you do not want."
        )
    })
}

/// Says which side is fenced if the lost servers return.
fn about_returning_servers(source: &Report, name: &str) -> Vec<String> {
    let is_in_place = source.configuration.server(&source.id).is_some_and(|it| it.address == source.address);
    let fence = if is_in_place {
        format!(
            "A lost server that returns is fenced once it meets {name} at this address, unless the lost servers form a quorum \
             and acknowledge a write first. It keeps its data."
        )
    } else {
        format!(
            "{name} has a new address, so a lost server that returns is fenced only if its join addresses lead here. If this is a \
             copy and its original still runs, the original stops serving once it meets this cluster and a client has written \
             here. For a drill, stop this server and run `autopilot operator raft detach` instead."
        )
    };
    vec![
        fence,
        format!(
            "If they form a quorum, and their log proves that {name} has an outdated copy of a disk, they are not fenced. They \
             then fence this cluster, unless a client has written to it."
        ),
        "If neither side is fenced when they meet, each side stops serving if clients have written to the other, until you run \
         `operator raft keep`."
            .to_owned(),
        "Keep clients away from the lost servers until they are fenced or have rejoined: keep them off, or out of DNS \
         and load balancers."
            .to_owned(),
    ]
}
