//! Decides whether and how to recover from quorum loss, given the reports of the servers that still respond (the
//! survivors). It reads no clock and does no I/O.
//!
//! The source is the survivor with the most complete log. Among equals, it is one that is not quarantined, that is,
//! whose state has not diverged from the majority's.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use autopilot_operator::api::repair::{LostServer, RecoveryPlan, Survivor};
use raft::recovery::RECOVERY_TERMS;
use raft::{Configuration, Server, ServerId, Suffrage};

use super::report::{Report, Response};

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) source: Report,
    /// The Raft configuration to force on the source; `None` if an earlier recovery already gave it a leader.
    pub(super) forced: Option<Configuration>,
    /// The survivors that copy the source's state.
    pub(super) joining: Vec<Report>,
    /// The plan as it is shown to the operator.
    pub(super) summary: RecoveryPlan,
}

impl Report {
    fn has_data(&self) -> bool {
        !self.configuration.is_empty()
    }

    fn is_same_cluster(&self, other: &Self) -> bool {
        self.configuration.cluster() == other.configuration.cluster()
    }

    /// Whether this server's Raft configuration includes `id`.
    fn lists(&self, id: &ServerId) -> bool {
        self.configuration.all_servers().any(|server| server.id == *id)
    }

    /// Whether this server has been through a recovery that the other has not.
    fn is_recovered_from(&self, other: &Self) -> bool {
        // A recovery raises the term by `RECOVERY_TERMS`.
        let is_later = self.last.term.0 >= other.last.term.0.saturating_add(RECOVERY_TERMS / 2);
        !self.is_same_cluster(other) && is_later && other.lists(&self.id)
    }
}

/// What the servers have reported.
struct ClusterView<'a> {
    /// Each known server's response: a report, `Running` (it is up, but sent no report), or none.
    responses: &'a BTreeMap<ServerId, Response>,
    /// The reports of the servers that hold data of this cluster, or of this cluster before or after a recovery, which
    /// changes the cluster id.
    related: Vec<&'a Report>,
}

/// `own` is the server that received the request, and `declared_lost` holds ids or names from the operator.
///
/// # Errors
/// The reason for a refusal.
pub(super) fn decide(
    own: &ServerId,
    responses: &BTreeMap<ServerId, Response>,
    declared_lost: &[&str],
) -> Result<Plan, String> {
    let own = responses.get(own).and_then(Response::report).filter(|own| own.has_data());
    let own = own.ok_or("this server has no data to recover from; ask a survivor that has")?;
    let is_related = |other: &&Report| {
        other.has_data()
            && (other.is_same_cluster(own) || other.is_recovered_from(own) || own.is_recovered_from(other))
    };
    let view = ClusterView {
        responses,
        related: responses.values().filter_map(Response::report).filter(is_related).collect(),
    };
    let rank = |report: &&Report| {
        (
            report.last,
            !report.is_quarantined,
            report.configuration.is_voter(&report.id),
            Reverse(report.id.clone()),
        )
    };
    let source = view.related.iter().copied().max_by_key(rank).unwrap_or(own);
    if !source.is_same_cluster(own) && !source.lists(&own.id) {
        let name = view.name(&source.id);
        return Err(format!(
            "the cluster was recovered on {name} without this server; to rejoin, clear this server's data directory"
        ));
    }
    let survivors: Vec<&Report> =
        view.related.iter().copied().filter(|it| it.id == source.id || source.lists(&it.id)).collect();
    // Whether this plan only completes an earlier, interrupted recovery.
    let resumes = view.check_quorum(source, &survivors)?;
    let lost = view.lost(source, &survivors, declared_lost, resumes)?;

    let member = |report: &&Report| {
        let votes = (report.id == source.id && !resumes) || source.configuration.is_voter(&report.id);
        let suffrage = if votes { Suffrage::Voter } else { Suffrage::Nonvoter };
        Server { suffrage, ..Server::voter(report.id.clone(), report.address.clone()) }
    };
    let members = Configuration::new(survivors.iter().map(member).collect());
    let joining =
        survivors.iter().filter(|it| if resumes { !it.is_same_cluster(source) } else { it.id != source.id });
    Ok(Plan {
        source: source.clone(),
        joining: joining.map(|report| (*report).clone()).collect(),
        summary: view.summarize(source, &survivors, &members, &lost, resumes),
        forced: (!resumes).then_some(members),
    })
}

impl ClusterView<'_> {
    fn name(&self, id: &ServerId) -> String {
        let names = self.responses.values().filter_map(|response| response.report()?.names.get(id));
        names.into_iter().find(|name| *name != id.as_str()).cloned().unwrap_or_else(|| id.to_string())
    }

    /// Fails if the cluster can elect a leader by itself. Returns true if an earlier recovery already produced a
    /// leader, but some survivors have not joined it yet.
    fn check_quorum(&self, source: &Report, survivors: &[&Report]) -> Result<bool, String> {
        let with_leader: Vec<_> =
            self.related.iter().filter_map(|report| Some((*report, report.leader.as_ref()?))).collect();
        let is_unfinished = survivors.iter().any(|survivor| !survivor.is_same_cluster(source));
        if let Some((report, leader)) =
            with_leader.iter().find(|(report, _)| !is_unfinished || !report.is_same_cluster(source))
        {
            let (name, leader) = (self.name(&report.id), self.name(leader));
            return Err(format!("the cluster has a quorum: {name} reports {leader} as the leader"));
        }
        // The incarnation identifies a server's disk, so a voter whose disk was replaced does not count.
        let is_available = |voter: &&Server| {
            survivors.iter().any(|it| {
                it.id == voter.id && it.is_same_cluster(source) && it.incarnation == voter.incarnation
            })
        };
        let has_quorum = |set: &[Server]| {
            let voters: Vec<&Server> =
                set.iter().filter(|server| server.suffrage == Suffrage::Voter).collect();
            2 * voters.iter().copied().filter(is_available).count() > voters.len()
        };
        if with_leader.is_empty() && source.configuration.quorum_sets().all(has_quorum) {
            return Err("a quorum of the voters responds, so they can elect a leader; if they do not, check the network between them".to_owned());
        }
        Ok(!with_leader.is_empty())
    }

    /// Returns the members that are lost, after checking them against the operator's list.
    fn lost<'a>(
        &self,
        source: &'a Report,
        survivors: &[&Report],
        declared_lost: &[&str],
        resumes: bool,
    ) -> Result<Vec<&'a Server>, String> {
        let matches_name = |id: &ServerId, text: &str| id.as_str() == text || self.name(id) == text;
        let report = |id: &ServerId| self.responses.get(id).and_then(Response::report);
        // A server of another cluster is not the lost one, whatever its id.
        let responds = |id: &ServerId| {
            report(id).is_some_and(|it| !it.has_data()) || self.related.iter().any(|it| it.id == *id)
        };
        for text in declared_lost {
            let ids: Vec<_> = self.responses.keys().filter(|id| matches_name(id, text)).collect();
            if ids.is_empty() {
                return Err(format!("no survivor knows a server {text:?}"));
            }
            // A replacement may have the name of a lost server.
            if ids.iter().all(|id| responds(id)) {
                return Err(format!("{text} is named as lost, but it responds; stop it, or do not name it"));
            }
        }
        let absent =
            |server: &&Server| !survivors.iter().any(|it| it.id == server.id) && !responds(&server.id);
        let lost: Vec<&Server> =
            source.configuration.all_servers().filter(absent).filter(|_| !resumes).collect();
        for server in &lost {
            let name = self.name(&server.id);
            if let Some(Response::Running(why)) = self.responses.get(&server.id) {
                return Err(format!("{name} is still running: {why}"));
            }
            if !declared_lost.is_empty() && !declared_lost.iter().any(|text| matches_name(&server.id, text)) {
                return Err(format!(
                    "{name} does not respond, and is not named as lost; start it, or name it too"
                ));
            }
        }
        Ok(lost)
    }

    fn summarize(
        &self,
        source: &Report,
        survivors: &[&Report],
        members: &Configuration,
        lost: &[&Server],
        resumes: bool,
    ) -> RecoveryPlan {
        let mut plan = RecoveryPlan::default();
        (plan.source, plan.resumes) = (source.id.to_string(), resumes);
        for report in survivors {
            let mut entry = Survivor::default();
            (entry.id, entry.node, entry.address) =
                (report.id.to_string(), self.name(&report.id), report.address.to_string());
            entry.voter = members.is_voter(&report.id);
            // Omit the log position in a cluster that has a leader: it keeps advancing, and would change the plan's id.
            if !(resumes && report.is_same_cluster(source)) {
                (entry.last_term, entry.last_index) = (report.last.term.0, report.last.index.0);
            }
            plan.survivors.push(entry);
        }
        for server in lost {
            let mut entry = LostServer::default();
            (entry.id, entry.node, entry.address) =
                (server.id.to_string(), self.name(&server.id), server.address.to_string());
            entry.voter = source.configuration.is_voter(&server.id);
            plan.lost.push(entry);
        }
        let (name, index) = (self.name(&source.id), source.last.index);
        if resumes {
            // Any member of the recovered cluster can be the source. Name the first, because the member with the
            // longest log changes over time, and the plan's id must not.
            plan.source = survivors
                .iter()
                .find(|it| it.is_same_cluster(source))
                .map_or(&source.id, |it| &it.id)
                .to_string();
            plan.warnings
                .push("The survivors that an earlier recovery did not reach discard their logs.".to_owned());
        } else {
            plan.warnings.push(format!(
                "Acknowledged writes after index {index}, which only the lost servers hold, are lost."
            ));
            plan.warnings.push(format!("Unacknowledged writes in the log of {name} take effect."));
            plan.warnings.push("A lost server can rejoin only with an empty data directory.".to_owned());
            plan.warnings.extend(
                source
                    .is_quarantined
                    .then(|| format!("The state of {name} had diverged, and becomes the cluster's.")),
            );
        }
        let checksum = crc32fast::hash(&serde_json::to_vec(&plan).expect("serializable as JSON"));
        plan.id = format!("{checksum:08x}");
        plan
    }
}
