//! Decides whether and how to recover from quorum loss, given the reports of the servers that still respond.
//!
//! The source is the survivor whose data is kept: the one with the most complete log among those with a sound state.

mod report;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft_types::{Configuration, Server, ServerAddress, ServerId, Suffrage};
use serde::{Deserialize, Serialize};

pub use report::{Report, Response};

#[derive(Debug)]
pub struct Plan {
    pub source: Report,
    pub survivors: Vec<Report>,
    /// The survivors, as they are members afterwards.
    pub members: Configuration,
    pub lost: Vec<Server>,
    /// Whether an earlier recovery has given the source a leader, and some survivors have yet to join it.
    pub resumes: bool,
}

/// What one survivor does.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Action {
    /// Start a new cluster with these members.
    #[serde(rename = "Found")]
    Bootstrap(Configuration),
    /// Copy the state of the source, and join its cluster.
    Join {
        source: ServerId,
        address: ServerAddress,
        /// Whether this server is in the new cluster's first configuration. That cluster has no leader yet, so the
        /// source sends its stored snapshot instead of its current state.
        #[serde(rename = "is_founder")]
        is_initial_member: bool,
    },
}

impl Plan {
    /// Returns the steps in two stages. The second must not begin unless the first has succeeded. Each step is valid
    /// only while its survivor's log ends as reported.
    #[must_use]
    pub fn stages(&self) -> [Vec<(&Report, Action)>; 2] {
        let Self { source, resumes, .. } = self;
        let bootstrap = (!resumes).then(|| (source, Action::Bootstrap(self.members.clone())));
        let join = Action::Join {
            source: source.id.clone(),
            address: source.address.clone(),
            is_initial_member: !resumes,
        };
        let joining = self.survivors.iter().filter(|it| it.id != source.id && !self.has_joined(it));
        [Vec::from_iter(bootstrap), joining.map(|survivor| (survivor, join.clone())).collect()]
    }

    /// Whether an earlier recovery has completed for this survivor.
    #[must_use]
    pub fn has_joined(&self, survivor: &Report) -> bool {
        self.resumes && survivor.is_same_cluster(&self.source)
    }
}

/// What the servers have reported.
struct ClusterView<'a> {
    responses: &'a BTreeMap<ServerId, Response>,
    /// The reports of the servers that hold data of this cluster, or of a relative.
    related: Vec<&'a Report>,
}

/// Returns the name under which any server knows this one, or else its id.
#[must_use]
pub fn name(responses: &BTreeMap<ServerId, Response>, id: &ServerId) -> String {
    let mut names = responses.values().filter_map(|response| response.report()?.names.get(id));
    names.find(|name| *name != id.as_str()).cloned().unwrap_or_else(|| id.to_string())
}

/// `own` is the server that received the request, and `declared_lost` holds ids or names from the operator.
///
/// # Errors
/// The reason for a refusal.
pub fn decide(
    own: &ServerId,
    responses: &BTreeMap<ServerId, Response>,
    declared_lost: &[&str],
) -> Result<Plan, String> {
    let own = responses.get(own).and_then(Response::report).filter(|own| own.has_data());
    let own = own.ok_or("this server has no data to recover from; ask a survivor that has")?;
    // A recovery that has been fenced was a mistake or a drill.
    let is_undone = |other: &Report| other.is_superseded && other.recoveries() > own.recoveries();
    let is_related = |other: &&Report| {
        other.has_data() && (other.is_same_cluster(own) || (other.is_relative(own) && !is_undone(other)))
    };
    let view = ClusterView {
        responses,
        related: responses.values().filter_map(Response::report).filter(is_related).collect(),
    };
    let related = || view.related.iter().copied();
    let newest = related().max_by_key(|it| (it.recoveries(), it.leader.is_some(), it.last)).unwrap_or(own);
    let rank = |it: &&Report| {
        (
            !it.is_quarantined,
            it.last,
            it.records_ancestor,
            it.configuration.is_voter(&it.id),
            Reverse(it.id.clone()),
        )
    };
    let source = related().filter(|it| it.is_same_cluster(newest)).max_by_key(rank).unwrap_or(newest);
    // A running server that was removed as unresponsive is a survivor too, but one that was given up as lost is not.
    let survives = |it: &&Report| it.is_same_cluster(source) || source.lists(&it.id);
    if !survives(&own) {
        let name = view.name(&source.id);
        return Err(format!(
            "the cluster was recovered on {name} without this server; to rejoin, run `autopilot operator raft rejoin` against this server, which sets its data aside"
        ));
    }
    let survivors: Vec<&Report> = related().filter(survives).collect();
    let resumes = view.check_quorum(source, &survivors)?;
    let lost = view.lost(source, &survivors, declared_lost, resumes)?;

    let member = |report: &&Report| {
        let votes = (report.id == source.id && !resumes) || source.configuration.is_voter(&report.id);
        let suffrage = if votes { Suffrage::Voter } else { Suffrage::Nonvoter };
        Server { suffrage, ..Server::voter(report.id.clone(), report.address.clone()) }
    };
    let members = Configuration::new(survivors.iter().map(member).collect());
    let survivors = survivors.into_iter().cloned().collect();
    let lost = lost.into_iter().cloned().collect();
    Ok(Plan { source: source.clone(), survivors, members, lost, resumes })
}

impl ClusterView<'_> {
    fn name(&self, id: &ServerId) -> String {
        name(self.responses, id)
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
        // A voter whose disk was replaced does not count.
        let is_available = |voter: &&Server| {
            survivors.iter().any(|it| {
                it.id == voter.id
                    && it.is_same_cluster(source)
                    && it.incarnation == voter.incarnation
                    && !it.is_superseded
            })
        };
        let has_quorum = |set: &[Server]| {
            let voters: Vec<&Server> =
                set.iter().filter(|server| server.suffrage == Suffrage::Voter).collect();
            2 * voters.iter().copied().filter(is_available).count() > voters.len()
        };
        if with_leader.is_empty() && source.configuration.quorum_sets().all(has_quorum) {
            if let Some(report) = survivors.iter().find(|it| it.has_conflict) {
                let name = self.name(&report.id);
                return Err(format!(
                    "the log of {name} conflicts with another voter's; stop the servers whose data you do not want, and repeat this against one of the others"
                ));
            }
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
}
