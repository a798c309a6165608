//! What the ready-made policies promise, counted anew from what a round showed: [`Seen::judge`] for every step,
//! [`Seen::at_rest`] for where it all ends.

use std::collections::{BTreeMap, BTreeSet};

use autopilot::overrides::MaintenanceWindow;
use autopilot::plan::PlannedStep;
use autopilot::{Overrides, Reason, ServerId, ServerState, State, Step};
use promoter_plugins::{Policies, ReadReplicas, Selector, UpgradeMode};

use crate::check::Verdict;

/// What a round showed, and the policies that it was decided with.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    /// The policies.
    pub policies: &'a Policies,
    /// The state.
    pub state: &'a State,
    /// The orders that stand.
    pub hand: &'a Overrides,
    /// The fewest voters that are configured.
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

impl<'a> Seen<'a> {
    fn is_replica(&self, server: &ServerState) -> bool {
        self.policies.read_replicas && server.meta.contains_key(ReadReplicas::META_KEY)
    }

    /// Who may vote.
    fn ordinary(self) -> impl Iterator<Item = &'a ServerState> {
        self.state.servers.values().filter(move |server| !self.is_replica(server))
    }

    /// Whether it keeps its vote as far as health and orders go.
    fn lasts(&self, server: &ServerState) -> bool {
        let maintains = |window: &MaintenanceWindow| {
            window.is_open(self.state.at) && window.server.as_ref() == Some(&server.id)
        };
        let maintained = self.hand.windows.iter().any(maintains);
        let works = server.health.healthy || server.is_leader() || maintained;
        works && !self.hand.drained.contains_key(&server.id)
    }

    /// The voters that count, without this one.
    fn voters(self, without: Option<&'a ServerId>) -> impl Iterator<Item = &'a ServerState> {
        let counts = move |server: &&ServerState| server.is_voter() && Some(&server.id) != without;
        self.ordinary().filter(counts).filter(move |server| self.lasts(server))
    }

    /// Who could vote once everybody is stable.
    fn able(self) -> impl Iterator<Item = &'a ServerState> {
        let free = move |id| !self.hand.is_blocked(id, self.state.at);
        self.ordinary().filter(move |server| {
            self.lasts(server) && (server.is_voter() || (server.health.healthy && free(&server.id)))
        })
    }

    /// In which domains it lies, the smallest last. One that does not say so is alone in its domain.
    fn domains(&self, server: &ServerState) -> Vec<String> {
        let place = |key: &str| server.meta.get(key).cloned().unwrap_or_else(|| server.id.to_string());
        let levels = self.policies.spread.iter().flat_map(|spread| &spread.levels);
        let mut path = String::new();
        let spread = levels.map(|key| {
            path = format!("{path}/{key} {}", place(key));
            path.clone()
        });
        spread.collect()
    }

    fn zone(&self, server: &ServerState) -> Option<String> {
        let key = &self.policies.zones.as_ref()?.tag;
        Some(server.meta.get(key).cloned().unwrap_or_else(|| server.id.to_string()))
    }

    /// How many should vote; `None`: all who can.
    fn size(&self) -> Option<usize> {
        let zones: BTreeSet<String> = self.ordinary().filter_map(|server| self.zone(server)).collect();
        let wished = match (self.policies.target, zones.len()) {
            (Some(target), _) => target,
            (None, 0) => self.policies.spread.as_ref().map(|_| 5)?,
            (None, zones) => zones.max(3),
        };
        Some(wished.max(self.min_quorum) | 1)
    }

    /// The middle number, which alone changes.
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

    fn is_upgraded(&self, mode: UpgradeMode) -> bool {
        let differ = self.state.servers.values().any(|server| !self.is_new(server));
        differ && self.policies.upgrade.as_ref().is_some_and(|upgrade| upgrade.mode == mode)
    }

    /// How many voters lie in each domain, and how many in each zone.
    fn crowds(&self, voters: &[&ServerState]) -> (BTreeMap<String, usize>, BTreeMap<String, usize>) {
        let (mut domains, mut zones) = (BTreeMap::new(), BTreeMap::new());
        for voter in voters {
            self.domains(voter).into_iter().for_each(|domain| *domains.entry(domain).or_default() += 1);
            self.zone(voter).into_iter().for_each(|zone| *zones.entry(zone).or_default() += 1);
        }
        (domains, zones)
    }

    /// Judges a step: no healthy voter is replaced by an equal one, none loses its vote without a cause, no vote goes to a read
    /// replica, and leadership settles before it moves.
    ///
    /// # Errors
    /// What is broken.
    pub fn judge(&self, planned: &PlannedStep) -> Verdict {
        let verdict = match &planned.step {
            Step::Promote { id, .. } => self.gains(id, None),
            Step::Swap { id, out, .. } => self.gains(id, Some(out)),
            Step::Demote { id } if matches!(planned.reason, Reason::Policy { .. }) => self.loses(id),
            Step::Transfer { .. } => self.moves(&planned.reason),
            Step::Demote { .. } | Step::Remove { .. } => Ok(()),
        };
        verdict.map_err(|why| format!("{}, though {why}: {}", planned.step, self.summary()))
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

    fn gains(&self, id: &ServerId, out: Option<&ServerId>) -> Verdict {
        let Some(newcomer) = self.state.server(id) else { return Ok(()) };
        if self.is_replica(newcomer) {
            return Err("it is a read replica".to_owned());
        }
        let voters: Vec<&ServerState> = self.voters(out).collect();
        let Some(size) = self.size().filter(|size| voters.len() >= *size) else { return Ok(()) };
        let (domains, zones) = self.crowds(&voters);
        let alone = self.zone(newcomer).and_then(|zone| zones.get(&zone)).copied().unwrap_or_default();
        let better = zones.values().any(|crowd| *crowd > alone + 1)
            || domains.values().any(|crowd| *crowd > (size - 1) / 2);
        if better || self.is_upgraded(UpgradeMode::BlueGreen) {
            return Ok(());
        }
        Err(format!("{size} healthy ones vote, as well placed as with it"))
    }

    fn loses(&self, id: &ServerId) -> Verdict {
        let Some(loser) = self.state.server(id).filter(|loser| self.lasts(loser)) else { return Ok(()) };
        if self.is_replica(loser) {
            return Ok(());
        }
        let voters = self.voters(None).count();
        if self.is_upgraded(UpgradeMode::BlueGreen) && !self.is_new(loser) {
            self.is_replaced().or_else(|why| if self.is_surplus(loser) { Ok(()) } else { Err(why) })?;
        } else if self.size().is_none_or(|size| voters <= size) {
            return Err(format!("it is healthy, and {voters} are not too many"));
        }
        let (before, after) = (self.tolerance(None), self.tolerance(Some(id)));
        if after < before.min(self.tolerance_in_the_end()) {
            return Err(format!("{after} may fail then, and {before} before"));
        }
        Ok(())
    }

    /// Whether an old voter goes for another reason than the upgrade: the old voters alone exceed the wanted number, or all
    /// voters do and this one shares a failure domain with another.
    fn is_surplus(&self, loser: &ServerState) -> bool {
        let Some(size) = self.size() else { return false };
        let voters: Vec<&ServerState> = self.voters(None).collect();
        let old = voters.iter().filter(|voter| !self.is_new(voter)).count();
        let (domains, zones) = self.crowds(&voters);
        let crowded = self.zone(loser).is_some_and(|zone| zones[&zone] > 1)
            || self.domains(loser).iter().any(|domain| domains[domain] > 1);
        old > size || (voters.len() == size + 1 && crowded)
    }

    /// Whether the voters of the newest version are as many as those of others and lie in as many zones, and one of them has
    /// been healthy for as long as the first one must.
    fn is_replaced(&self) -> Verdict {
        let (new, old): (Vec<_>, Vec<_>) = self.voters(None).partition(|voter| self.is_new(voter));
        let zones = |voters: &[&ServerState]| self.crowds(voters).1.len();
        let soak = self.policies.upgrade.as_ref().and_then(|upgrade| upgrade.canary).unwrap_or_default();
        let soaked = new.iter().any(|voter| self.state.at.since(voter.health.stable_since) >= soak);
        let needed = old.len().min(self.size().unwrap_or(old.len()));
        if new.len() >= needed && soaked && zones(&new) >= zones(&old).min(needed) {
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

    /// Judges that this server is said to be the next to restart.
    ///
    /// # Errors
    /// What speaks against it.
    pub fn may_restart(&self, id: &ServerId) -> Verdict {
        let wished = self.policies.upgrade.as_ref().map_or(0, |upgrade| upgrade.tolerance);
        let (votes, tolerance) = (self.state.voters.contains(id), self.tolerance(None));
        let ill = self.state.servers.values().find(|server| !server.health.healthy);
        if ill.is_some() || (votes && tolerance <= wished) || self.state.leader.as_ref() == Some(id) {
            return Err(format!("{id} may restart while {tolerance} may fail, and {ill:?} is away"));
        }
        Ok(())
    }

    /// Whether a rolling upgrade rightly waits: a voter that restarts would be missed.
    #[must_use]
    pub fn needs_everybody(&self) -> bool {
        let Some(upgrade) = &self.policies.upgrade else { return false };
        let ill = self.state.servers.values().any(|server| !server.health.healthy);
        upgrade.mode == UpgradeMode::Rolling && (ill || self.tolerance(None) <= upgrade.tolerance)
    }

    fn moves(&self, reason: &Reason) -> Verdict {
        let Reason::Policy { text, .. } = reason else { return Ok(()) };
        let Some(leader) = self.policies.leader.as_ref().filter(|_| text.starts_with("leader:")) else {
            return Ok(());
        };
        let led = self.state.at.since(self.state.first_state_at);
        if led < leader.settle { Err(format!("the leader has led for {led:?} only")) } else { Ok(()) }
    }

    /// How many voters may fail at the end of the way that demotions are part of: those who stay are there already.
    fn tolerance_in_the_end(&self) -> usize {
        let upgraded = self.is_upgraded(UpgradeMode::BlueGreen);
        let stay = self.voters(None).filter(|voter| !upgraded || self.is_new(voter)).count();
        self.size().map_or(stay, |size| stay.min(size)).saturating_sub(1) / 2
    }

    /// Whether there are as many servers of the newest version as of others, in as many domains of each kind.
    #[must_use]
    pub fn can_take_over(&self) -> bool {
        let (new, old): (Vec<_>, Vec<_>) = self.able().partition(|server| self.is_new(server));
        let old_votes = old.iter().any(|server| server.is_voter());
        let voters = if old_votes { self.voters(None).count() } else { 0 };
        // A takeover must not lower the number of voters that the cluster had, nor go below the minimum.
        let had = self.state.stable_size.unwrap_or_default().min(voters);
        let needed = if old.len() > 1 { old.len().max(3) } else { 1 }.max(had).max(self.min_quorum);
        new.len() >= needed && self.is_as_spread(&new, &old)
    }

    /// Whether every set of old voters has a set of new ones in as many domains of each kind.
    ///
    /// [`Seen::can_take_over`] does not imply this: where zones and regions overlap, four servers can cover three of each although
    /// no three of them do.
    #[must_use]
    pub fn has_successors(&self) -> bool {
        let Some(size) = self.size() else { return true };
        let (new, old): (Vec<_>, Vec<_>) = self.able().partition(|server| self.is_new(server));
        let successors = subsets(&new, size);
        subsets(&old, size).iter().all(|old| successors.iter().any(|new| self.is_as_spread(new, old)))
    }

    /// Whether `servers` lie in as many domains of each kind as `others`.
    fn is_as_spread(&self, servers: &[&ServerState], others: &[&ServerState]) -> bool {
        let reach = |servers: &[&ServerState]| {
            let (domains, zones) = self.crowds(servers);
            let on_level = |level| domains.keys().filter(|path| path.matches('/').count() == level).count();
            let levels = self.policies.spread.as_ref().map_or(0, |spread| spread.levels.len());
            (1..=levels).map(on_level).chain([zones.len()]).collect::<Vec<_>>()
        };
        reach(servers).into_iter().zip(reach(others)).all(|(own, other)| own >= other)
    }

    /// Whether the votes and the leadership are where the policies want them.
    ///
    /// # Errors
    /// What is not.
    pub fn at_rest(&self) -> Verdict {
        let able: Vec<&ServerState> = self.able().collect();
        if able.is_empty() {
            return Ok(());
        }
        let told = |sentence: String| Err(format!("{sentence}: {}", self.summary()));
        let replica = self.state.servers.values().find(|server| server.is_voter() && self.is_replica(server));
        if let Some(replica) = replica.filter(|_| self.state.voters.len() > self.min_quorum.max(2)) {
            return told(format!("{} is a read replica and votes", replica.id));
        }
        if self.is_upgraded(UpgradeMode::BlueGreen) {
            let in_place = able.iter().all(|server| server.is_voter());
            let old =
                self.state.voters.iter().find(|id| self.state.server(id).is_some_and(|s| !self.is_new(s)));
            return match old.filter(|_| !in_place && self.can_take_over()) {
                Some(old) => told(format!("{old} runs an old version and votes")),
                None => Ok(()),
            };
        }
        let voters: Vec<&ServerState> = self.voters(None).collect();
        let right = match self.size() {
            Some(size) if able.len() >= size => voters.len() == size,
            // The last of an even number adds nothing.
            Some(_) if able.len().is_multiple_of(2) => voters.len() + 1 >= able.len(),
            _ => voters.len() == able.len(),
        };
        if !right {
            return told(format!("{} vote of {}, not {:?}", voters.len(), able.len(), self.size()));
        }
        self.well_placed(&voters, &able).or_else(told)?;
        self.well_led(&voters).or_else(told)
    }

    fn well_placed(&self, voters: &[&ServerState], able: &[&ServerState]) -> Verdict {
        let (domains, zones) = self.crowds(voters);
        let crowd = |zone: &Option<String>| zone.as_ref().and_then(|z| zones.get(z)).copied().unwrap_or(0);
        let waiting = able.iter().filter(|server| !server.is_voter()).map(|server| self.zone(server));
        let emptiest = waiting.filter(Option::is_some).min_by_key(crowd);
        if let Some(zone) = emptiest.filter(|zone| zones.values().any(|other| *other > crowd(zone) + 1)) {
            return Err(format!("zone {zone:?} has too few votes"));
        }
        let most = voters.len().saturating_sub(1) / 2;
        match domains.iter().find(|(_, crowd)| **crowd > most) {
            // Zones come first, and may contradict.
            Some((domain, _)) if self.policies.zones.is_none() && self.can_spread(voters.len(), able) => {
                Err(format!("{domain} holds the majority"))
            }
            _ => Ok(()),
        }
    }

    /// Whether so many of these can vote without a majority in any domain.
    fn can_spread(&self, voters: usize, able: &[&ServerState]) -> bool {
        let most = voters.saturating_sub(1) / 2;
        let mut room: BTreeMap<String, usize> = BTreeMap::new();
        let seats = able.iter().filter(|server| {
            let domains = self.domains(server);
            let free = domains.iter().all(|domain| room.get(domain).copied().unwrap_or_default() < most);
            domains.into_iter().filter(|_| free).for_each(|domain| *room.entry(domain).or_default() += 1);
            free
        });
        seats.count() >= voters
    }

    fn well_led(&self, voters: &[&ServerState]) -> Verdict {
        let Some(wished) = self.policies.leader.as_ref() else { return Ok(()) };
        let any =
            |places: &[Selector], server: &ServerState| places.iter().any(|place| place.matches(server));
        let rank = |server: &ServerState| {
            usize::from(any(&wished.avoided, server)) * 2 + usize::from(!any(&wished.preferred, server))
        };
        let leader = voters.iter().find(|server| server.is_leader());
        let free = voters.iter().filter(|server| !self.hand.is_blocked(&server.id, self.state.at));
        let best = free.min_by_key(|server| rank(server));
        match (leader, best) {
            (Some(leader), Some(best))
                if rank(best) < rank(leader) && !self.is_upgraded(UpgradeMode::Rolling) =>
            {
                Err(format!("{} leads and not {}", leader.id, best.id))
            }
            _ => Ok(()),
        }
    }
}
