//! Checks the guarantees of the built-in promotion policies against the cluster state that autopilot reports.
//! [`PolicyView::check_step`] checks every step, and [`PolicyView::check_converged`] the final state.

use std::collections::{BTreeMap, BTreeSet};

use autopilot::overrides::MaintenanceWindow;
use autopilot::plan::PlannedStep;
use autopilot::{Overrides, Reason, ServerId, ServerState, State, Step};
use promoter_plugins::{Policies, ReadReplicas, Selector, UpgradeMode};

use crate::check::Verdict;

/// The state that one round produced, and the policies that were in force.
#[derive(Clone, Copy, Debug)]
pub struct PolicyView<'a> {
    /// The settings whose guarantees are checked.
    pub policies: &'a Policies,
    /// The cluster as autopilot reports it.
    pub state: &'a State,
    /// The operator overrides in force.
    pub overrides: &'a Overrides,
    /// The configured minimum number of voters.
    pub min_quorum: usize,
}

/// All ways to choose `size` of the servers, or all of them if there are fewer.
fn subsets<'a>(servers: &[&'a ServerState], size: usize) -> Vec<Vec<&'a ServerState>> {
    if size == 0 {
        return vec![Vec::new()];
    }
    if servers.len() <= size {
        return vec![servers.to_vec()];
    }
    let mut all = subsets(&servers[1..], size - 1);
    for subset in &mut all {
        subset.push(servers[0]);
    }
    all.extend(subsets(&servers[1..], size));
    all
}

impl<'a> PolicyView<'a> {
    fn is_read_replica(&self, server: &ServerState) -> bool {
        self.policies.read_replicas && server.meta.contains_key(ReadReplicas::META_KEY)
    }

    fn non_read_replicas(self) -> impl Iterator<Item = &'a ServerState> {
        self.state.servers.values().filter(move |server| !self.is_read_replica(server))
    }

    /// Whether its health and the overrides allow the server to keep a vote.
    fn can_keep_vote(&self, server: &ServerState) -> bool {
        let covers = |window: &MaintenanceWindow| {
            window.is_open(self.state.at) && window.server.as_ref() == Some(&server.id)
        };
        let in_maintenance = self.overrides.windows.iter().any(covers);
        let available = server.health.healthy || server.is_leader() || in_maintenance;
        available && !self.overrides.drained.contains_key(&server.id)
    }

    /// The voters that can keep their vote, except `without`.
    fn voters(self, without: Option<&'a ServerId>) -> impl Iterator<Item = &'a ServerState> {
        let counts = move |server: &&ServerState| server.is_voter() && Some(&server.id) != without;
        self.non_read_replicas().filter(counts).filter(move |server| self.can_keep_vote(server))
    }

    /// The servers that vote, or could be promoted once they have been healthy for the stabilization time.
    fn eligible(self) -> impl Iterator<Item = &'a ServerState> {
        let is_free = move |id| !self.overrides.is_blocked(id, self.state.at);
        self.non_read_replicas().filter(move |server| {
            self.can_keep_vote(server)
                && (server.is_voter() || (server.health.healthy && is_free(&server.id)))
        })
    }

    /// The server's failure domains under the spread policy, largest first. A server without the metadata tag for a
    /// level is alone in its domain.
    fn domains(&self, server: &ServerState) -> Vec<String> {
        let tag_value = |key: &str| server.meta.get(key).cloned().unwrap_or_else(|| server.id.to_string());
        let levels = self.policies.spread.iter().flat_map(|spread| &spread.levels);
        let mut path = String::new();
        let spread = levels.map(|key| {
            path = format!("{path}/{key} {}", tag_value(key));
            path.clone()
        });
        spread.collect()
    }

    fn zone(&self, server: &ServerState) -> Option<String> {
        let key = &self.policies.zones.as_ref()?.tag;
        Some(server.meta.get(key).cloned().unwrap_or_else(|| server.id.to_string()))
    }

    /// The target number of voters, rounded up to an odd number; `None` if every eligible server should vote.
    fn size(&self) -> Option<usize> {
        let zones: BTreeSet<String> =
            self.non_read_replicas().filter_map(|server| self.zone(server)).collect();
        let target = match (self.policies.target, zones.len()) {
            (Some(target), _) => target,
            (None, 0) => self.policies.spread.as_ref().map(|_| 5)?,
            (None, zones) => zones.max(3),
        };
        Some(target.max(self.min_quorum) | 1)
    }

    /// The minor version, the only part that the simulator changes.
    fn version(&self, server: &ServerState) -> Option<u32> {
        let tag = self.policies.upgrade.as_ref()?.tag.as_ref();
        let text = tag.map_or(&*server.version, |key| server.meta.get(key).map_or("", String::as_str));
        text.split('.').nth(1)?.parse().ok()
    }

    fn newest(&self) -> Option<u32> {
        self.state.servers.values().filter_map(|server| self.version(server)).max()
    }

    fn is_new(&self, server: &ServerState) -> bool {
        self.version(server) == self.newest()
    }

    fn is_upgrading(&self, mode: UpgradeMode) -> bool {
        let mixed_versions = self.state.servers.values().any(|server| !self.is_new(server));
        mixed_versions && self.policies.upgrade.as_ref().is_some_and(|upgrade| upgrade.mode == mode)
    }

    /// The number of voters in each failure domain of the spread policy, and in each zone.
    fn placement(&self, voters: &[&ServerState]) -> (BTreeMap<String, usize>, BTreeMap<String, usize>) {
        let (mut domains, mut zones) = (BTreeMap::new(), BTreeMap::new());
        for voter in voters {
            self.domains(voter).into_iter().for_each(|domain| *domains.entry(domain).or_default() += 1);
            self.zone(voter).into_iter().for_each(|zone| *zones.entry(zone).or_default() += 1);
        }
        (domains, zones)
    }

    /// Checks a step: no healthy voter is replaced by an equivalent one or demoted without cause, no read replica is
    /// promoted, and a leader is replaced only after its minimum tenure.
    ///
    /// # Errors
    /// The violated guarantee.
    pub fn check_step(&self, planned: &PlannedStep) -> Verdict {
        let verdict = match &planned.step {
            Step::Promote { id, .. } => self.check_promotion(id, None),
            Step::Swap { id, out, .. } => self.check_promotion(id, Some(out)),
            Step::Demote { id } if matches!(planned.reason, Reason::Policy { .. }) => self.check_demotion(id),
            Step::Transfer { .. } => self.check_transfer(&planned.reason),
            Step::Demote { .. } | Step::Remove { .. } => Ok(()),
        };
        verdict.map_err(|problem| format!("{}, but {problem}: {}", planned.step, self.summary()))
    }

    /// The members and the policy's status in one line.
    #[must_use]
    pub fn summary(&self) -> String {
        let member = |server: &ServerState| {
            let health = if server.health.healthy { "" } else { " unhealthy" };
            let meta: Vec<&str> = server.meta.values().map(String::as_str).collect();
            format!(
                "{} {}{health} {} {}",
                server.id,
                server.raft_state.as_str(),
                server.version,
                meta.join("/")
            )
        };
        let members: Vec<String> = self.state.servers.values().map(member).collect();
        let details = self
            .state
            .details
            .iter()
            .filter(|(key, _)| !key.starts_with("warning.") && !key.starts_with("zone."));
        format!("{}; size {:?}; {:?}", members.join(", "), self.size(), details.collect::<BTreeMap<_, _>>())
    }

    fn check_promotion(&self, id: &ServerId, out: Option<&ServerId>) -> Verdict {
        let Some(promoted) = self.state.server(id) else { return Ok(()) };
        if self.is_read_replica(promoted) {
            return Err("it is a read replica".to_owned());
        }
        let voters: Vec<&ServerState> = self.voters(out).collect();
        let Some(size) = self.size().filter(|size| voters.len() >= *size) else { return Ok(()) };
        let (domains, zones) = self.placement(&voters);
        let zone_voters = self.zone(promoted).and_then(|zone| zones.get(&zone)).copied().unwrap_or_default();
        let improves_placement = zones.values().any(|count| *count > zone_voters + 1)
            || domains.values().any(|count| *count > (size - 1) / 2);
        if improves_placement || self.is_upgrading(UpgradeMode::BlueGreen) {
            return Ok(());
        }
        Err(format!("there are already {size} healthy voters, and it does not improve their placement"))
    }

    fn check_demotion(&self, id: &ServerId) -> Verdict {
        let Some(demoted) = self.state.server(id).filter(|demoted| self.can_keep_vote(demoted)) else {
            return Ok(());
        };
        if self.is_read_replica(demoted) {
            return Ok(());
        }
        let voters = self.voters(None).count();
        if self.is_upgrading(UpgradeMode::BlueGreen) && !self.is_new(demoted) {
            self.check_replaced()
                .or_else(|problem| if self.is_surplus(demoted) { Ok(()) } else { Err(problem) })?;
        } else if self.size().is_none_or(|size| voters <= size) {
            return Err(format!("it is healthy, and {voters} voters do not exceed the target"));
        }
        let (before, after) = (self.tolerance(None), self.tolerance(Some(id)));
        if after < before.min(self.final_tolerance()) {
            return Err(format!("the failure tolerance drops from {before} to {after}"));
        }
        Ok(())
    }

    /// Whether an old voter is demoted for a reason other than the upgrade: the old voters alone exceed the target, or
    /// all voters do and this one shares a failure domain with another.
    fn is_surplus(&self, demoted: &ServerState) -> bool {
        let Some(size) = self.size() else { return false };
        let voters: Vec<&ServerState> = self.voters(None).collect();
        let old = voters.iter().filter(|voter| !self.is_new(voter)).count();
        let (domains, zones) = self.placement(&voters);
        let shares_domain = self.zone(demoted).is_some_and(|zone| zones[&zone] > 1)
            || self.domains(demoted).iter().any(|domain| domains[domain] > 1);
        old > size || (voters.len() == size + 1 && shares_domain)
    }

    /// Checks that the new-version voters are as many as the old ones and cover as many zones, and that one of them
    /// (the canary) has been healthy for the configured time.
    fn check_replaced(&self) -> Verdict {
        let (new, old): (Vec<_>, Vec<_>) = self.voters(None).partition(|voter| self.is_new(voter));
        let zones = |voters: &[&ServerState]| self.placement(voters).1.len();
        let canary_time =
            self.policies.upgrade.as_ref().and_then(|upgrade| upgrade.canary).unwrap_or_default();
        // The period may have passed under an earlier leader.
        let canary_passed = self.state.promoter_memory().age("policies.canary") >= Some(canary_time)
            || new.iter().any(|voter| self.state.at.since(voter.health.stable_since) >= canary_time);
        let needed = old.len().min(self.size().unwrap_or(old.len()));
        if new.len() >= needed && canary_passed && zones(&new) >= zones(&old).min(needed) {
            return Ok(());
        }
        Err(format!("{} new voters do not replace {} old ones yet", new.len(), old.len()))
    }

    fn tolerance(&self, without: Option<&ServerId>) -> usize {
        let voters = self.state.voters.iter().filter(|id| Some(*id) != without);
        let voters: Vec<&ServerState> = voters.filter_map(|id| self.state.server(id)).collect();
        let healthy = voters.iter().filter(|voter| voter.health.healthy).count();
        healthy.saturating_sub(voters.len() / 2 + 1)
    }

    /// Checks that this server can safely be the next to restart in a rolling upgrade.
    ///
    /// # Errors
    /// A server is unhealthy, or this one is the leader or a needed voter.
    pub fn check_restart(&self, id: &ServerId) -> Verdict {
        let required = self.policies.upgrade.as_ref().map_or(0, |upgrade| upgrade.tolerance);
        let is_voter = self.state.voters.contains(id);
        let tolerance = self.tolerance(None);
        let unhealthy = self.state.servers.values().find(|server| !server.health.healthy);
        if unhealthy.is_some()
            || (is_voter && tolerance <= required)
            || self.state.leader.as_ref() == Some(id)
        {
            return Err(format!(
                "{id} is told to restart, with failure tolerance {tolerance}; unhealthy: {unhealthy:?}"
            ));
        }
        Ok(())
    }

    /// Whether a rolling upgrade has to wait, because no server can safely restart.
    #[must_use]
    pub fn upgrade_must_wait(&self) -> bool {
        let Some(upgrade) = &self.policies.upgrade else { return false };
        let unhealthy = self.state.servers.values().any(|server| !server.health.healthy);
        upgrade.mode == UpgradeMode::Rolling && (unhealthy || self.tolerance(None) <= upgrade.tolerance)
    }

    /// Checks that the leader preference policy replaces a leader only after its minimum tenure (`settle`).
    fn check_transfer(&self, reason: &Reason) -> Verdict {
        let Reason::Policy { text, .. } = reason else { return Ok(()) };
        let is_by_preference = text.starts_with("the leader preference");
        let Some(leader) = self.policies.leader.as_ref().filter(|_| is_by_preference) else { return Ok(()) };
        let tenure = self.state.at.since(self.state.first_state_at);
        let min_tenure = leader.settle;
        if tenure < min_tenure { Err(format!("the leader has led for only {tenure:?}")) } else { Ok(()) }
    }

    /// The failure tolerance after all pending demotions. The voters that stay have been promoted already.
    fn final_tolerance(&self) -> usize {
        let upgraded = self.is_upgrading(UpgradeMode::BlueGreen);
        let stay = self.voters(None).filter(|voter| !upgraded || self.is_new(voter)).count();
        self.size().map_or(stay, |size| stay.min(size)).saturating_sub(1) / 2
    }

    /// Whether there are enough new-version servers to replace the old ones, and together they cover as many failure
    /// domains at each level.
    #[must_use]
    pub fn has_enough_new_servers(&self) -> bool {
        let (new, old): (Vec<_>, Vec<_>) = self.eligible().partition(|server| self.is_new(server));
        let has_old_voters = old.iter().any(|server| server.is_voter());
        let voters = if has_old_voters { self.voters(None).count() } else { 0 };
        // A takeover must not take the number of voters below the stable size or the minimum.
        let previous_size = self.state.stable_size.unwrap_or_default().min(voters);
        let needed = if old.len() > 1 { old.len().max(3) } else { 1 }.max(previous_size).max(self.min_quorum);
        new.len() >= needed && self.covers_as_many_domains(&new, &old)
    }

    /// Whether, for every possible set of old voters, some set of new voters covers as many failure domains at each
    /// level.
    ///
    /// [`Self::has_enough_new_servers`] does not imply this. Where zones and regions overlap, four servers can cover
    /// three zones and three regions although no three of them do.
    #[must_use]
    pub fn new_voters_can_match_placement(&self) -> bool {
        let Some(size) = self.size() else { return true };
        let (new, old): (Vec<_>, Vec<_>) = self.eligible().partition(|server| self.is_new(server));
        let successors = subsets(&new, size);
        subsets(&old, size)
            .iter()
            .all(|old| successors.iter().any(|new| self.covers_as_many_domains(new, old)))
    }

    /// Whether `servers` cover as many failure domains as `others` at each level (zone, region, rack).
    fn covers_as_many_domains(&self, servers: &[&ServerState], others: &[&ServerState]) -> bool {
        let coverage = |servers: &[&ServerState]| {
            let (domains, zones) = self.placement(servers);
            let on_level = |level| domains.keys().filter(|path| path.matches('/').count() == level).count();
            let levels = self.policies.spread.as_ref().map_or(0, |spread| spread.levels.len());
            (1..=levels).map(on_level).chain([zones.len()]).collect::<Vec<_>>()
        };
        coverage(servers).into_iter().zip(coverage(others)).all(|(own, other)| own >= other)
    }

    /// Checks that the voters and the leader are placed as the policies require.
    ///
    /// # Errors
    /// The first difference.
    pub fn check_converged(&self) -> Verdict {
        let eligible: Vec<&ServerState> = self.eligible().collect();
        if eligible.is_empty() {
            return Ok(());
        }
        let fail = |message: String| Err(format!("{message}: {}", self.summary()));
        let replica =
            self.state.servers.values().find(|server| server.is_voter() && self.is_read_replica(server));
        // It keeps its vote while too few servers are eligible for the number of voters that the policy asks for.
        let needed = self.size().filter(|size| eligible.len() < *size).unwrap_or(0);
        if let Some(replica) =
            replica.filter(|_| self.state.voters.len() > self.min_quorum.max(2).max(needed))
        {
            return fail(format!("{} is a read replica, but votes", replica.id));
        }
        if self.is_upgrading(UpgradeMode::BlueGreen) {
            // If every eligible server votes, the servers are being upgraded in place, so the old ones keep their
            // votes.
            let in_place = eligible.iter().all(|server| server.is_voter());
            let old =
                self.state.voters.iter().find(|id| self.state.server(id).is_some_and(|s| !self.is_new(s)));
            return match old.filter(|_| !in_place && self.has_enough_new_servers()) {
                Some(old) => fail(format!("{old} runs an old version, but votes")),
                None => Ok(()),
            };
        }
        let voters: Vec<&ServerState> = self.voters(None).collect();
        let size_is_correct = match self.size() {
            Some(size) if eligible.len() >= size => voters.len() == size,
            // An even number of voters tolerates no more failures than one fewer.
            Some(_) if eligible.len().is_multiple_of(2) => voters.len() + 1 >= eligible.len(),
            _ => voters.len() == eligible.len(),
        };
        if !size_is_correct {
            return fail(format!(
                "{} of {} eligible servers vote, expected {:?}",
                voters.len(),
                eligible.len(),
                self.size()
            ));
        }
        self.check_placement(&voters, &eligible).or_else(fail)?;
        self.check_leader(&voters).or_else(fail)
    }

    fn check_placement(&self, voters: &[&ServerState], eligible: &[&ServerState]) -> Verdict {
        let (domains, zones) = self.placement(voters);
        let count = |zone: &Option<String>| zone.as_ref().and_then(|z| zones.get(z)).copied().unwrap_or(0);
        let nonvoter_zones =
            eligible.iter().filter(|server| !server.is_voter()).map(|server| self.zone(server));
        let emptiest = nonvoter_zones.filter(Option::is_some).min_by_key(count);
        if let Some(zone) = emptiest.filter(|zone| zones.values().any(|other| *other > count(zone) + 1)) {
            return Err(format!("zone {zone:?} has too few voters"));
        }
        let domain_max = voters.len().saturating_sub(1) / 2;
        match domains.iter().find(|(_, count)| **count > domain_max) {
            // Zones take precedence, and may conflict with the spread.
            Some((domain, _)) if self.policies.zones.is_none() && self.can_spread(voters.len(), eligible) => {
                Err(format!("{domain} holds a majority of the voters"))
            }
            _ => Ok(()),
        }
    }

    /// Whether `voters` of these servers can vote without any domain holding a majority.
    fn can_spread(&self, voters: usize, eligible: &[&ServerState]) -> bool {
        let domain_max = voters.saturating_sub(1) / 2;
        let mut voters_by_domain: BTreeMap<String, usize> = BTreeMap::new();
        let selected = eligible.iter().filter(|server| {
            let domains = self.domains(server);
            let is_free = domains
                .iter()
                .all(|domain| voters_by_domain.get(domain).copied().unwrap_or_default() < domain_max);
            domains
                .into_iter()
                .filter(|_| is_free)
                .for_each(|domain| *voters_by_domain.entry(domain).or_default() += 1);
            is_free
        });
        selected.count() >= voters
    }

    fn check_leader(&self, voters: &[&ServerState]) -> Verdict {
        let Some(policy) = self.policies.leader.as_ref() else { return Ok(()) };
        let matches_any = |selectors: &[Selector], server: &ServerState| {
            selectors.iter().any(|selector| selector.matches(server))
        };
        let rank = |server: &ServerState| {
            usize::from(matches_any(&policy.avoided, server)) * 2
                + usize::from(!matches_any(&policy.preferred, server))
        };
        let leader = voters.iter().find(|server| server.is_leader());
        let unblocked = voters.iter().filter(|server| !self.overrides.is_blocked(&server.id, self.state.at));
        let best = unblocked.min_by_key(|server| rank(server));
        match (leader, best) {
            (Some(leader), Some(best))
                if rank(best) < rank(leader) && !self.is_upgrading(UpgradeMode::Rolling) =>
            {
                Err(format!("{} leads, but {} is preferred", leader.id, best.id))
            }
            _ => Ok(()),
        }
    }
}
