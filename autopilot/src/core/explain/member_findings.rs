//! The findings that follow from the members' reports and the links between them.

use std::collections::BTreeMap;

use raft_types::ServerId;

use crate::core::input::evidence::Evidence;
use crate::model::{Enforcement, Finding, State};
use crate::notes;

/// The most findings of one code about links or outliers.
const REPEATS_MAX: usize = 8;

impl Evidence {
    /// Returns the findings about broken links, a wrong failure detector, outliers and security, and those that the
    /// members report.
    #[must_use]
    pub fn findings(&self, state: &State) -> Vec<Finding> {
        let mut findings: Vec<Finding> = self.link_findings(state).take(REPEATS_MAX).collect();
        if !self.progressing.is_empty() {
            let names: Vec<_> =
                self.progressing.iter().take(REPEATS_MAX).map(|id| label(state, id)).collect();
            let text = format!(
                "the leader's failure detector reports {} as failed, although they replicate; check the path that it \
                 uses, such as the UDP port of gossip",
                names.join(", ")
            );
            findings.push(Finding::new(notes::FALSE_FAILURE, text));
        }
        let outliers = self.latencies.iter().filter(|(id, _)| self.is_lasting_outlier(id));
        findings.extend(outliers.take(REPEATS_MAX).filter_map(|(id, stats)| {
            let text = format!("{} is an outlier: {}", label(state, id), stats.outlier_cause.as_ref()?);
            Some(Finding::new(notes::OUTLIER, text).about(id.clone()))
        }));
        findings.extend(self.security_findings(state));
        for (id, report) in &self.reports {
            findings.extend(report.findings.iter().map(|finding| finding.clone().about(id.clone())));
        }
        findings
    }

    /// A link that is broken in both directions is named once, from the end that is not the leader.
    fn link_findings(&self, state: &State) -> impl Iterator<Item = Finding> {
        let leads = |id: &ServerId| state.leader.as_ref() == Some(id);
        self.broken_links.iter().filter_map(move |(from, to)| {
            let is_mutual = self.broken_links.contains(&(to.clone(), from.clone()));
            if is_mutual && (leads(from) || (from > to && !leads(to))) {
                return None;
            }
            let (a, b) = (label(state, from), label(state, to));
            let remedy = "check firewalls, routes and the MTU between them";
            Some(if leads(to) {
                let text = format!("{a} cannot reach the leader, {b}, so requests sent to it fail; {remedy}");
                Finding::new(notes::LEADER_PARTLY_UNREACHABLE, text)
            } else {
                let effect = match state.voters.contains(from) && state.voters.contains(to) {
                    true => ", so only one of them counts for the failure tolerance",
                    false => "",
                };
                let text = format!("{a} cannot reach {b}{effect}; {remedy}");
                Finding::new(notes::BROKEN_LINK, text)
            })
        })
    }

    fn security_findings(&self, state: &State) -> Vec<Finding> {
        let mut strictest: BTreeMap<&str, Enforcement> = BTreeMap::new();
        for (feature, level) in self.reports.values().flat_map(|report| &report.security) {
            strictest.entry(feature).and_modify(|it| *it = (*it).max(*level)).or_insert(*level);
        }
        let findings = self.reports.iter().filter_map(|(id, report)| {
            let weaker =
                report.security.iter().filter(|(feature, level)| **level < strictest[feature.as_str()]);
            let weaker: Vec<_> =
                weaker.map(|(feature, level)| format!("{feature} is {}", level.as_str())).collect();
            let name = label(state, id);
            let list = weaker.join(", ");
            let text = format!(
                "{name} is less secured than other servers: {list}; give it the same security settings"
            );
            (!weaker.is_empty()).then(|| Finding::new(notes::LESS_SECURED, text).about(id.clone()))
        });
        findings.collect()
    }
}

fn label<'a>(state: &'a State, id: &'a ServerId) -> &'a str {
    state.server(id).map_or(id.as_str(), |server| server.label())
}
