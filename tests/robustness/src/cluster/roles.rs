//! The leader and the voters, pieced together from the servers' views.

use std::collections::BTreeMap;

use crate::workload::View;

#[derive(Debug, Default)]
pub(crate) struct Roles {
    /// The last view of each server that still exists.
    pub(crate) views: BTreeMap<usize, View>,
    /// The view of the latest leader of the latest cluster.
    pub(crate) latest: View,
    /// The cluster ids in order of appearance or choice. Each recovery adds one.
    pub(crate) clusters: Vec<String>,
}

impl Roles {
    pub(super) fn update(&mut self, views: BTreeMap<usize, View>) {
        self.views = views;
        for view in self.views.values().filter(|view| !view.cluster.is_empty()) {
            if !self.clusters.contains(&view.cluster) {
                self.clusters.push(view.cluster.clone());
            }
        }
        let rank = |view: &View| {
            (
                self.clusters.iter().position(|id| *id == view.cluster),
                view.leads.then_some(view.term),
                view.configuration_index,
            )
        };
        if let Some(view) =
            self.views.values().max_by_key(|view| rank(view)).filter(|it| rank(it) >= rank(&self.latest))
        {
            self.latest = view.clone();
        }
    }

    /// Takes this server's cluster and term for the latest, because the operator has gone back to them.
    pub(crate) fn follow(&mut self, server: usize) {
        self.latest = self.views[&server].clone();
        self.clusters.sort_by_key(|id| *id == self.latest.cluster);
    }

    pub(crate) fn index(&self, id: &str) -> Option<usize> {
        self.views.iter().find(|(_, view)| view.id == id).map(|(index, _)| *index)
    }

    pub(crate) fn leader(&self) -> Option<usize> {
        self.index(&self.latest.id)
    }

    /// Returns the voters that still exist.
    pub(crate) fn voters(&self) -> Vec<usize> {
        self.among(&self.latest.voters)
    }

    pub(crate) fn nonvoters(&self) -> Vec<usize> {
        self.among(&self.latest.nonvoters)
    }

    pub(crate) fn is_member(&self, server: usize) -> bool {
        self.voters().contains(&server) || self.nonvoters().contains(&server)
    }

    /// Returns whether a member no longer exists.
    pub(crate) fn has_destroyed_member(&self) -> bool {
        self.latest.voters.iter().chain(&self.latest.nonvoters).any(|id| self.index(id).is_none())
    }

    fn among(&self, ids: &[String]) -> Vec<usize> {
        self.views.iter().filter(|(_, view)| ids.contains(&view.id)).map(|(index, _)| *index).collect()
    }

    /// A change may be in flight, so the group must be a majority in the view of each member as well as in the latest.
    pub(crate) fn is_quorum(&self, group: &[usize]) -> bool {
        let members = || group.iter().filter_map(|server| self.views.get(server));
        let is_majority =
            |view: &View| 2 * members().filter(|it| view.voters.contains(&it.id)).count() > view.voters.len();
        is_majority(&self.latest) && members().all(is_majority)
    }

    /// Returns the servers that a recovery has left in an earlier cluster.
    pub(crate) fn left_behind(&self) -> Vec<usize> {
        let is_behind = |view: &View| !view.cluster.is_empty() && view.cluster != self.latest.cluster;
        self.views.iter().filter(|(_, view)| is_behind(view)).map(|(index, _)| *index).collect()
    }

    pub(crate) fn describe(&self) -> String {
        let names = |ids: &[String]| {
            let mut names =
                Vec::from_iter(ids.iter().map(|id| self.index(id).map_or("?", |it| &self.views[&it].name)));
            names.sort_unstable();
            names.join(" ")
        };
        let View { name, term, voters, nonvoters, .. } = &self.latest;
        let cluster = self.clusters.len();
        let voters = names(voters);
        let nonvoters = names(nonvoters);
        format!("cluster {cluster}, term {term}: leader {name}, voters [{voters}], non-voters [{nonvoters}]")
    }
}
