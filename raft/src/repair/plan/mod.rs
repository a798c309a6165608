//! Decides whether and how to recover from quorum loss, given the reports of the servers that still respond.
//!
//! The source is the survivor whose data is kept: the one with the most complete log among those with a sound state.
//! A recovery stays on the [side](crate::fence) of the server that is asked, and never chooses between two sides.
//!
//! | another server responds, and | the recovery |
//! |---|---|
//! | is fenced | leaves it out, and names it in the plan. It takes part only if both are fenced and have one history, or if it has yet to join an interrupted recovery |
//! | is not fenced, and is on another side of a rollback, or only one of the two has a conflict | is refused until the operator stops the servers whose data is unwanted |
//! | was recovered without entries that this server has committed, and has no leader | is refused in the same way, unless this server is quarantined |
//! | has a history that cannot be compared | uses it, and warns in the plan |
//!
//! A server that an operator's choice has fenced is never recovered.
//!
//! A server that crashes forgets that its last entries were committed. If two sides differ only in such entries, and
//! neither has a conflict or a fence, a recovery takes them for one.

mod report;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use raft_types::{Configuration, Server, ServerAddress, ServerId, Suffrage};
use serde::{Deserialize, Serialize};

pub use report::{Report, Response};

use super::agreement::is_quorum;
use crate::fence::{Fence, Side};

/// Why a server that a choice has fenced is not recovered.
pub const CHOSEN_AGAINST: &str = "an operator has chosen another side over this server's, and that side would fence the recovered \
    cluster when it returns; if it is lost for good, stop all servers of this side, run `autopilot operator raft detach` on \
    this one's data, and start only it; that makes it a separate cluster, which the others can join with new data directories";

#[derive(Debug)]
pub struct Plan {
    pub source: Report,
    pub survivors: Vec<Report>,
    /// The survivors, as they are members afterwards.
    pub members: Configuration,
    /// The members that do not survive, including those in `fenced`.
    pub lost: Vec<Server>,
    /// The servers that respond, but take no part because they are fenced.
    pub fenced: Vec<ServerId>,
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
    /// Those whose fence keeps them out of `related`.
    fenced: Vec<ServerId>,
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
    // The chosen side would fence the result when it returns, whatever clients have written meanwhile.
    if own.side.as_ref().and_then(Side::fence).is_some_and(Fence::is_chosen) {
        return Err(CHOSEN_AGAINST.to_owned());
    }
    let mut view = ClusterView { responses, related: Vec::new(), fenced: Vec::new() };
    for other in responses.values().filter_map(Response::report) {
        if !other.has_data() || !(other.is_same_cluster(own) || other.is_relative(own)) {
            continue;
        }
        if is_fenced_off(other, own) {
            view.fenced.push(other.id.clone());
        } else {
            view.related.push(other);
        }
    }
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
    let resumes = view.check_leader(source, &survivors)?;
    if !resumes {
        view.check_one_side(own, source, &survivors)?;
        check_quorum(source, &survivors)?;
    }
    let lost = view.lost(source, &survivors, declared_lost, resumes)?;

    let member = |report: &&Report| {
        let votes = (report.id == source.id && !resumes) || source.configuration.is_voter(&report.id);
        let suffrage = if votes { Suffrage::Voter } else { Suffrage::Nonvoter };
        Server { suffrage, ..Server::voter(report.id.clone(), report.address.clone()) }
    };
    let members = Configuration::new(survivors.iter().map(member).collect());
    let survivors = survivors.into_iter().cloned().collect();
    let lost = lost.into_iter().cloned().collect();
    Ok(Plan { source: source.clone(), survivors, members, lost, fenced: view.fenced, resumes })
}

/// Whether a fence keeps `other` out of a recovery of the side of `own`.
fn is_fenced_off(other: &Report, own: &Report) -> bool {
    if !other.is_superseded {
        return false;
    }
    if other.is_same_cluster(own) {
        return !own.is_superseded || other.has_forked_from(own);
    }
    // An interrupted recovery fences the survivors that it has not reached. They still join it, and cannot be its source.
    other.recoveries() >= own.recoveries()
}

/// Fails if the cluster can elect a leader by itself.
fn check_quorum(source: &Report, survivors: &[&Report]) -> Result<(), String> {
    // A voter whose disk was replaced does not count.
    let is_available = |id: &ServerId| {
        survivors.iter().any(|it| {
            it.id == *id
                && it.is_same_cluster(source)
                && source
                    .configuration
                    .all_servers()
                    .any(|voter| voter.id == *id && voter.incarnation == it.incarnation)
                && !it.is_superseded
        })
    };
    if is_quorum(&source.configuration, is_available) {
        return Err("a quorum of the voters responds, so they can elect a leader; if they do not, check the network between them".to_owned());
    }
    Ok(())
}

impl ClusterView<'_> {
    fn name(&self, id: &ServerId) -> String {
        name(self.responses, id)
    }

    /// Fails if the cluster has a leader. Returns true if an earlier recovery already produced a
    /// leader, but some survivors have not joined it yet.
    fn check_leader(&self, source: &Report, survivors: &[&Report]) -> Result<bool, String> {
        let with_leader: Vec<_> =
            self.related.iter().filter_map(|report| Some((*report, report.leader.as_ref()?))).collect();
        let is_unfinished = survivors.iter().any(|survivor| !survivor.is_same_cluster(source));
        if let Some((report, leader)) =
            with_leader.iter().find(|(report, _)| !is_unfinished || !report.is_same_cluster(source))
        {
            let (name, leader) = (self.name(&report.id), self.name(leader));
            return Err(format!("the cluster has a quorum: {name} reports {leader} as the leader"));
        }
        Ok(!with_leader.is_empty())
    }

    /// Fails if the recovery would choose between two sides. Terms and indexes do not say which is the right one.
    fn check_one_side(&self, own: &Report, source: &Report, survivors: &[&Report]) -> Result<(), String> {
        for survivor in survivors {
            let is_other_side = if survivor.is_same_cluster(source) {
                survivor.may_be_other_branch_than(source)
            } else {
                // An earlier recovery has passed over a quarantined log on purpose.
                survivor.id == own.id && !own.is_quarantined && own.has_gone_on_without(source)
            };
            if is_other_side {
                let (name, source) = (self.name(&survivor.id), self.name(&source.id));
                return Err(format!(
                    "{name} and {source} may be on different sides of the cluster, each with writes that the other lacks; stop the servers whose data you do not want, and repeat this against one of the others"
                ));
            }
        }
        Ok(())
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
            let is_declared = declared_lost.iter().any(|text| matches_name(&server.id, text));
            if !declared_lost.is_empty() && !is_declared && !self.fenced.contains(&server.id) {
                return Err(format!(
                    "{name} does not respond, and is not named as lost; start it, or name it too"
                ));
            }
        }
        Ok(lost)
    }
}
