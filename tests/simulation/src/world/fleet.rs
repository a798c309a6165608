//! The environment of autopilot: machines that join, leave, flap, reboot and are terminated, manual membership changes,
//! and applications whose gossip is late, incomplete or wrong.

use std::collections::BTreeSet;
use std::time::Duration;

use autopilot::overrides::OverrideRequest;
use autopilot::{Config, KnownServer, NodeStatus, Overrides, ServerId};
use raft::core::EntryKind;
use raft::{Configuration, ConfigurationChange, Suffrage, Time};
use rand::RngExt;

use super::{Event, World};
use crate::check::autopilot::goal;
use crate::check::liveness;
use crate::disk::Disk;
use crate::pilot::people::Promised;
use crate::pilot::{Flying, Ills, Policy, Rumour, Stage};
use crate::random::{between, chance};
use crate::workload::Asked;

/// The maximum number of servers that one run starts.
const SERVERS_MAX: usize = 14;
/// How long a leaving server waits for its removal.
const DEPARTURE: Duration = Duration::from_secs(4);
/// How often a leaving server checks whether it was removed.
const DEPARTURE_LOOK: Duration = Duration::from_millis(100);

impl World {
    /// Schedules the first machine fault, operator request and upgrade.
    pub(super) fn start_fleet(&mut self) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        if !flight.fleet_every.is_zero() {
            self.schedule(flight.fleet_every, Event::Flying(Box::new(Flying::Fleet)));
        }
        if !flight.people_every.is_zero() {
            self.schedule(flight.people_every, Event::Flying(Box::new(Flying::People)));
        }
        self.plan_upgrade();
    }

    /// Resets the gossip state of a server that has just started, and schedules its first exchange.
    pub(super) fn start_gossip(&mut self, node: usize) {
        if self.options.autopilot.is_none() {
            return;
        }
        let epoch = self.servers[node].epoch;
        let gossip = self.fleet.gossip.entry(node).or_default();
        *gossip = crate::pilot::Gossip { epoch, ..crate::pilot::Gossip::default() };
        gossip.heard.insert(node, self.now);
        gossip.lives.insert(node, epoch);
        self.install(node);
        self.schedule(Duration::ZERO, Event::Flying(Box::new(Flying::Gossip { node, epoch })));
    }

    /// Merges the gossip of all reachable servers into this server's state.
    pub(super) fn exchange_gossip(&mut self, node: usize, epoch: u64) {
        let Some(flight) = &self.options.autopilot else { return };
        if !self.servers[node].is_up() || self.servers[node].epoch != epoch {
            return;
        }
        let every = flight.gossip;
        let jitter = between(&mut self.fleet.random, every / 2, every);
        self.schedule(jitter, Event::Flying(Box::new(Flying::Gossip { node, epoch })));
        let now = self.now;
        let deaf = self.ills(node).deaf_until > now;
        let hears = |other: usize| {
            let server = &self.servers[other];
            let reached = !self.network.cuts.contains(&(other, node)) && server.paused_until <= now;
            !deaf && other != node && server.is_up() && reached
        };
        let heard: Vec<usize> = (0..self.servers.len()).filter(|other| hears(*other)).collect();
        let mut mine = self.fleet.gossip.remove(&node).unwrap_or_default();
        mine.heard.insert(node, now);
        for other in heard {
            mine.heard.insert(other, now);
            mine.direct.insert(other, now);
            if self.fleet.leaving.contains(&other) {
                mine.left.insert(other);
            }
            let Some(theirs) = self.fleet.gossip.get(&other) else { continue };
            for (about, at) in &theirs.heard {
                let known = mine.heard.entry(*about).or_insert(*at);
                *known = (*known).max(*at);
            }
            for (about, life) in &theirs.lives {
                let known = mine.lives.entry(*about).or_default();
                *known = (*known).max(*life);
            }
            mine.left.extend(&theirs.left);
        }
        for about in mine.heard.keys() {
            mine.met.entry(*about).or_insert(now);
        }
        self.fleet.gossip.insert(node, mine);
    }

    fn ills(&self, node: usize) -> Ills {
        self.fleet.ills.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn given_config(&self, node: usize) -> Option<Config> {
        let config = self.options.autopilot.as_ref()?.config.clone();
        (self.ills(node).no_config_until <= self.now).then_some(config)
    }

    /// The servers that this server's application currently reports.
    ///
    /// # Errors
    /// If the application is unresponsive.
    pub fn known_servers(&self, node: usize) -> Result<Vec<KnownServer>, String> {
        let Some(flight) = &self.options.autopilot else { return Ok(Vec::new()) };
        let ills = self.ills(node);
        if ills.mute_until > self.now {
            return Err("the application does not respond".to_owned());
        }
        let Some(gossip) = self.fleet.gossip.get(&node).filter(|_| ills.blank_until <= self.now) else {
            return Ok(Vec::new());
        };
        let (frozen_until, frozen_at) = ills.frozen;
        let at = if frozen_until > self.now { frozen_at } else { self.now };
        let rumour = |about: usize| {
            let rumour = self.fleet.rumours.get(&(node, about));
            rumour.filter(|rumour| rumour.until > self.now).map(|rumour| rumour.status)
        };
        let status = |about: usize| match (gossip.heard.get(&about), rumour(about)) {
            (_, Some(said)) => said,
            (None, None) => None,
            (Some(_), None) if gossip.met.get(&about).is_none_or(|met| *met > at) => None,
            (Some(_), None) if gossip.left.contains(&about) => Some(NodeStatus::Left),
            (Some(heard), None) if at.since(*heard) > flight.suspicion => Some(NodeStatus::Failed),
            (Some(_), None) => Some(NodeStatus::Alive),
        };
        let known = (0..self.servers.len()).filter_map(|about| {
            let peer = &self.servers[about].peer;
            let mut known = KnownServer::alive(peer.id.clone(), peer.address.clone());
            known.node_status = status(about)?;
            known.incarnation = gossip.lives.get(&about).copied();
            if let Some(version) = self.fleet.versions.get(&about) {
                known.version = format!("1.{version}.0").into();
            }
            flight.policy.describe(self.fleet.slot(about), &mut known);
            Some(known)
        });
        Ok(known.collect())
    }

    /// Drops a server that autopilot removed from the local gossip state. Other servers may reintroduce it.
    pub(super) fn forget_in_gossip(&mut self, node: usize, id: &ServerId) {
        let about = self.servers.iter().position(|server| server.id() == id);
        if let (Some(gossip), Some(about)) = (self.fleet.gossip.get_mut(&node), about) {
            gossip.heard.remove(&about);
            gossip.met.remove(&about);
            gossip.left.remove(&about);
        }
    }

    /// Makes the application on server `at`, or on all servers, report `status` for server `about`. A status of `None`
    /// omits that server.
    pub fn rumour(&mut self, at: Option<usize>, about: usize, status: Option<NodeStatus>, lasts: Duration) {
        let until = self.now + lasts;
        for node in (0..self.servers.len()).filter(|node| at.is_none_or(|at| at == *node)) {
            self.fleet.rumours.insert((node, about), Rumour { until, status });
        }
    }

    /// Starts a new machine with an empty disk, for autopilot to add.
    pub fn spawn(&mut self) -> usize {
        let node = self.servers.len();
        let server = self.new_server(node);
        self.servers.push(server);
        self.cover("machines: started");
        self.start(node);
        node
    }

    /// Terminates a machine permanently.
    pub fn retire(&mut self, node: usize) {
        self.cover("machines: terminated");
        self.trace(|| format!("{} is terminated", self.servers[node].id()));
        self.crash(node);
        let server = &mut self.servers[node];
        (server.lost, server.replaced) = (true, true);
        self.fleet.leaving.remove(&node);
        self.fleet.gone.insert(node);
    }

    /// Makes a server announce that it is leaving and wait for its removal.
    pub fn leave(&mut self, node: usize) {
        self.cover("machines: leaving");
        self.fleet.leaving.insert(node);
        let patience = self.now + DEPARTURE;
        self.schedule(DEPARTURE_LOOK, Event::Flying(Box::new(Flying::Depart { node, patience })));
    }

    pub(super) fn depart(&mut self, node: usize, patience: Time) {
        if !self.fleet.leaving.contains(&node) {
            return;
        }
        let out = liveness::ready_leader(&self.servers).is_some_and(|leader| {
            let core = self.servers[leader].core.as_ref();
            core.is_some_and(|core| core.configuration().server(self.servers[node].id()).is_none())
        });
        // The membership may have changed since the announcement, so that the quorum now needs this server.
        if out || (self.now >= patience && self.survives_without(&BTreeSet::from([node]))) {
            self.cover(if out { "machines: left after their removal" } else { "machines: left before their removal" });
            return self.retire(node);
        }
        // Autopilot keeps a server that still replicates, so one that cannot safely stop requests its removal.
        if self.now >= patience && !self.has_faults() {
            self.request_removal(node);
        }
        self.schedule(DEPARTURE_LOOK, Event::Flying(Box::new(Flying::Depart { node, patience })));
    }

    pub(super) fn go_down(&mut self, node: usize, lasts: Duration) {
        // Scripted scenarios have no fault injection phase, but their own crashes must still happen.
        let directed = self.options.fault_every.is_zero();
        if (!self.faults && !directed) || !self.servers[node].is_up() {
            return;
        }
        self.crash(node);
        let epoch = self.servers[node].epoch;
        self.schedule(lasts, Event::Restart { node, epoch });
    }

    /// Whether the cluster stays available without these servers and those already terminated or leaving. The rest must
    /// be a quorum in every configuration that any server may still use, even if the lost servers had just been
    /// promoted. No server that lost its data may be waiting for readmission.
    fn survives_without(&self, lost: &BTreeSet<usize>) -> bool {
        let lost: BTreeSet<usize> =
            lost.iter().chain(&self.fleet.gone).chain(&self.fleet.leaving).copied().collect();
        if self.is_replacing() || !self.others_count(&lost) {
            return false;
        }
        let lost: BTreeSet<&ServerId> = lost.iter().map(|node| self.servers[*node].id()).collect();
        // A voter that is due for demotion may lose its vote before the loss is detected.
        let unwanted: BTreeSet<&ServerId> =
            (0..self.servers.len()).filter(|n| self.is_unwanted(*n)).map(|n| self.servers[n].id()).collect();
        let enough = |configuration: &Configuration| {
            configuration.quorum_sets().all(|set| {
                let dead = set.iter().filter(|server| lost.contains(&server.id)).count();
                let votes = |server: &&raft::Server| server.suffrage == Suffrage::Voter;
                let left: Vec<_> = set.iter().filter(votes).filter(|s| !lost.contains(&s.id)).collect();
                let loses = usize::from(left.iter().any(|server| unwanted.contains(&server.id)));
                left.len() - loses > (left.len() - loses + dead) / 2
            })
        };
        let in_logs = |disk: &Disk| {
            let mut logged =
                disk.log.entries.iter().chain(disk.queue.iter().flat_map(|write| &write.entries));
            logged.all(|entry| match &entry.kind {
                EntryKind::Configuration(configuration) => enough(configuration),
                EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => true,
            }) && disk.newest().is_none_or(|snapshot| enough(&snapshot.meta.configuration))
        };
        // The configurations on a crashed server may be stale, but they still count.
        let known = |node: usize| in_logs(&self.servers[node].disk);
        !self.checks.commit.is_empty()
            && (0..self.servers.len()).filter(|n| !self.fleet.gone.contains(n)).all(known)
    }

    /// Whether this server can safely be terminated now.
    pub(super) fn may_go_for_good(&self, node: usize) -> bool {
        self.is_quiet() && self.survives_without(&BTreeSet::from([node]))
    }

    /// Whether the policy or an override may demote this server.
    fn is_unwanted(&self, node: usize) -> bool {
        let Some(flight) = &self.options.autopilot else { return false };
        let id = self.servers[node].id();
        let drained = Promised::Drained(id.clone());
        let waits =
            |order: &OverrideRequest| matches!(order, OverrideRequest::Drain { server, .. } if server == id);
        let people = &self.fleet.people;
        flight.policy.is_replica(node)
            || flight.policy == Policy::Wilful
            || people.waiting.iter().any(waits)
            || people.promises.iter().any(|promise| promise.what == drained && !promise.lifted)
    }

    /// Whether all remaining servers are up and in contact with the leader, and no change is in flight. Permanent
    /// faults are only injected in this state, so that the run can still be expected to converge.
    pub(super) fn is_quiet(&self) -> bool {
        let changing = self.workload.pending().values().any(|(_, asked)| *asked == Asked::Change);
        let acting = self
            .fleet
            .pilots
            .iter()
            .any(|(node, pilot)| pilot.epoch == self.servers[*node].epoch && pilot.stage != Stage::Idle);
        let Some(leader) = liveness::ready_leader(&self.servers) else { return false };
        let Some(core) = &self.servers[leader].core else { return false };
        let heard = |node: usize| {
            let server = &self.servers[node];
            let now = self.servers[leader].clock.local(self.now);
            let recent = self.options.config.heartbeat_interval * 3 + self.options.delay.1 * 2;
            let follower = core.follower(server.id());
            node == leader || follower.is_none_or(|f| f.heard && now.since(f.contact) <= recent)
        };
        let fine = |node: usize| {
            let server = &self.servers[node];
            // A voter with an empty log does not grant votes yet.
            let begun = core.configuration().server(server.id()).is_none()
                || server.disk.log.last().index > raft::LogIndex::ZERO;
            let up = server.is_up() && server.paused_until <= self.now && !server.disk.failed;
            up && begun && heard(node)
        };
        let left = (0..self.servers.len()).filter(|node| !self.fleet.gone.contains(node));
        !changing && !acting && self.network.cuts.is_empty() && left.into_iter().all(fine)
    }

    pub(super) fn disturb_fleet(&mut self) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        if !self.faults || flight.fleet_every.is_zero() {
            return;
        }
        let next = flight.fleet_every.mul_f64(self.fleet.random.random_range(0.2..2.0));
        self.schedule(next, Event::Flying(Box::new(Flying::Fleet)));
        let up: Vec<usize> = (0..self.servers.len()).filter(|node| self.servers[*node].is_up()).collect();
        if up.is_empty() {
            return;
        }
        let random = &mut self.fleet.random;
        let mut node = up[random.random_range(0..up.len())];
        let leader = liveness::ready_leader(&self.servers);
        if let Some(leader) = leader.filter(|_| chance(random, 300)) {
            node = leader;
        }
        let patience = flight.config.server_stabilization_time;
        let lasts = between(random, Duration::from_millis(100), patience * 2);
        match random.random_range(0..100) {
            0..=21 => self.lose_for_good(node),
            22..=29 => self.ask_to_leave(node),
            30..=36 => self.grow(),
            37..=43 => self.reboot_one_after_the_other(patience),
            44..=51 => self.flap(node, patience),
            52..=57 => self.go_down(node, lasts),
            58..=67 => self.change_by_hand(node),
            68..=69 => self.fleet.rival_next = true,
            70..=89 => self.trouble_application(leader.unwrap_or(node), lasts),
            90..=91 => self.suspend_everybody(lasts),
            92..=93 => {
                let lasts = (flight.update + lasts / 2).min(Duration::from_secs(2));
                self.fleet.freeze_next = Some(lasts);
            }
            94..=95 => self.fleet.switched_off_until = self.now + lasts * 2,
            _ => {
                self.cover("engine: changes refused");
                let id = self.servers[node].id().clone();
                self.fleet.refused = Some((id, self.now + lasts * 3));
            }
        }
    }

    fn lose_for_good(&mut self, node: usize) {
        if self.may_go_for_good(node) {
            self.retire(node);
            if chance(&mut self.fleet.random, 200) {
                // No application knows its status.
                self.rumour(None, node, Some(NodeStatus::Unknown), Duration::from_secs(10));
            }
            if self.servers.len() < SERVERS_MAX {
                let after = between(&mut self.fleet.random, Duration::ZERO, Duration::from_secs(3));
                self.schedule(after, Event::Flying(Box::new(Flying::Spawn)));
            }
        }
    }

    fn ask_to_leave(&mut self, node: usize) {
        if self.may_go_for_good(node) {
            self.leave(node);
        }
    }

    fn grow(&mut self) {
        let living = self.servers.len() - self.fleet.gone.len();
        if self.servers.len() < SERVERS_MAX && living < 7 {
            self.spawn();
        }
    }

    /// A03: restarts all servers in turn, at an interval that may be shorter or longer than the stabilization time.
    fn reboot_one_after_the_other(&mut self, patience: Duration) {
        self.cover("machines: rolling reboots");
        let random = &mut self.fleet.random;
        let every = between(random, patience / 8, patience + patience / 2);
        let lasts = between(random, Duration::from_millis(10), every);
        let left: Vec<usize> = (0..self.servers.len()).filter(|n| !self.fleet.gone.contains(n)).collect();
        for node in left {
            let after = every * u32::try_from(node).unwrap_or(0);
            self.schedule(after, Event::Flying(Box::new(Flying::Down { node, lasts })));
        }
    }

    /// Restarts a server repeatedly, at an interval shorter than the stabilization time.
    fn flap(&mut self, node: usize, patience: Duration) {
        self.cover("machines: flapping");
        let random = &mut self.fleet.random;
        let every = between(random, patience / 4, patience);
        let lasts = between(random, Duration::from_millis(10), every / 2);
        for time in 0..random.random_range(2..6) {
            self.schedule(every * time, Event::Flying(Box::new(Flying::Down { node, lasts })));
        }
    }

    /// Suspends the whole cluster, as on a laptop. A single-voter cluster does not notice.
    fn suspend_everybody(&mut self, lasts: Duration) {
        self.cover("machines: all suspended at once");
        let until = self.now + lasts;
        for server in &mut self.servers {
            server.paused_until = server.paused_until.max(until);
        }
    }

    /// An operator demotes, removes or promotes a member, or transfers leadership, bypassing autopilot.
    fn change_by_hand(&mut self, node: usize) {
        let Some(leader) = liveness::ready_leader(&self.servers) else { return };
        let dice = self.fleet.random.random_range(0..100);
        if dice < 30 {
            self.transfer(leader, Some(node).filter(|node| *node != leader));
            return;
        }
        let (id, address) = (self.servers[node].peer.id.clone(), self.servers[node].peer.address.clone());
        let Some(core) = &self.servers[leader].core else { return };
        let suffrage = core.configuration().server(&id).map(|server| server.suffrage);
        let safe = self.may_go_for_good(node) && node != leader;
        let change = match suffrage {
            Some(Suffrage::Voter) if !safe => return,
            Some(Suffrage::Voter) if dice < 65 => ConfigurationChange::DemoteVoter { id },
            Some(Suffrage::Voter | Suffrage::Nonvoter)
                if dice < 75 && safe && self.fleet.kept_out.is_empty() =>
            {
                self.fleet.kept_out.insert(node);
                ConfigurationChange::RemoveServer { id }
            }
            Some(Suffrage::Nonvoter) if self.is_quiet() => ConfigurationChange::AddVoter { id, address },
            _ => return,
        };
        self.cover("operators: manual changes");
        self.change(leader, change);
    }

    /// An operator adds or removes a non-voter just before autopilot performs this step.
    pub(super) fn overtake_by_hand(&mut self, leader: usize, step: &autopilot::Step) {
        let Some(core) = &self.servers[leader].core else { return };
        let configuration = core.configuration();
        let others = (0..self.servers.len()).filter(|node| self.servers[*node].id() != step.id());
        let change = others.into_iter().find_map(|node| {
            let peer = self.servers[node].peer.clone();
            match configuration.server(&peer.id).map(|server| server.suffrage) {
                None if self.servers[node].is_up() => {
                    Some(ConfigurationChange::AddNonvoter { id: peer.id, address: peer.address })
                }
                Some(Suffrage::Nonvoter) => Some(ConfigurationChange::RemoveServer { id: peer.id }),
                _ => None,
            }
        });
        let Some(change) = change else { return };
        self.cover("operators: changes just before a step");
        self.change(leader, change);
    }

    fn trouble_application(&mut self, node: usize, lasts: Duration) {
        let (now, until) = (self.now, self.now + lasts);
        let random = &mut self.fleet.random;
        let mut about = random.random_range(0..self.servers.len());
        match random.random_range(0..100) {
            0..=24 => about = node,
            25..=64 => {
                let gone: Vec<usize> = self.fleet.gone.iter().copied().collect();
                about = if gone.is_empty() { about } else { gone[random.random_range(0..gone.len())] };
            }
            _ => {}
        }
        let dice = random.random_range(0..100);
        let ills = self.fleet.ills.entry(node).or_default();
        let what = match dice {
            0..=9 => {
                ills.mute_until = until;
                "application: unresponsive"
            }
            10..=17 => {
                ills.blank_until = until;
                "application: empty server list"
            }
            18..=29 => {
                ills.deaf_until = until;
                "application: gossip dropped"
            }
            30..=39 => {
                ills.frozen = (until, now);
                "application: late gossip"
            }
            40..=47 => {
                ills.no_config_until = until;
                "application: no configuration"
            }
            48..=61 => {
                ills.blind_until = until;
                "application: partial stats"
            }
            _ => {
                let status =
                    [None, Some(NodeStatus::Failed), Some(NodeStatus::Unknown), Some(NodeStatus::Alive)];
                let status = status[self.fleet.random.random_range(0..4)];
                self.rumour(Some(node), about, status, lasts * 2);
                "application: wrong status"
            }
        };
        self.cover(what);
    }

    /// Ends all machine and application faults, and terminates the leaving servers.
    pub(super) fn heal_fleet(&mut self) {
        self.fleet.heal();
        self.fleet.people.wanted_back = (0..self.servers.len()).collect();
        for node in self.fleet.leaving.clone() {
            if self.survives_without(&BTreeSet::from([node])) {
                self.retire(node);
            } else {
                // A server that the quorum needs cancels its leave.
                self.fleet.leaving.remove(&node);
                for gossip in self.fleet.gossip.values_mut() {
                    gossip.left.remove(&node);
                }
            }
        }
    }

    /// Waits for a steady state, then terminates all machines except a quorum at once.
    pub(super) fn leave_a_quorum_of_machines(&mut self, order: &[usize]) {
        let limit = liveness::patience(&self.options, &self.servers);
        if !self.run_until(limit, Self::is_quiet) {
            return;
        }
        for node in order {
            if !self.fleet.gone.contains(node) && self.survives_without(&BTreeSet::from([*node])) {
                self.cover("machines: terminated after the faults");
                self.retire(*node);
            }
        }
    }

    /// V4 and A15: checks that the membership converges to the policy's goal, and that the reported state becomes
    /// accurate.
    pub fn settle_fleet(&mut self) {
        let Some(flight) = self.options.autopilot.clone() else { return };
        self.lift_some_orders();
        let election = liveness::patience(&self.options, &self.servers);
        let wait = flight.patience();
        let changes = u32::try_from(self.servers.len() * 2 + 4).unwrap_or(u32::MAX);
        // A server that was approved to stop is not promoted until its hold expires.
        let released = if flight.people_every.is_zero() { Duration::ZERO } else { Overrides::LEAVING };
        // An upgrade may replace the whole cluster meanwhile.
        let upgrades = if flight.policy.ready_made().is_some() { 3 } else { 1 };
        let limit = (election * 2 + wait * changes) * upgrades + released;
        let began = self.now;
        let mut last = Ok(());
        let mut looks = None;
        let settled = self.run_until(limit, |world| {
            let Some(leader) = liveness::ready_leader(&world.servers) else {
                last = Err("there is no leader".to_owned());
                return false;
            };
            let Some(pilot) = world.pilot(leader).filter(|_| world.fleet.people.waiting.is_empty()) else {
                last = Err("autopilot is not running, or overrides are still queued".to_owned());
                return false;
            };
            // Checking the built-in policies is expensive, and the result only changes with a new round.
            let look = Some((leader, pilot.looks));
            if flight.policy.ready_made().is_some() && std::mem::replace(&mut looks, look) == look {
                return false;
            }
            last = goal::reached(&flight, &world.fleet, &world.servers, leader, pilot);
            if last.is_ok()
                && let Some(seen) = world.seen(pilot)
            {
                // The empty state before a new leader's first round would pass every check.
                let upgraded = !seen.state.is_empty() && world.is_upgraded(&seen);
                last = if upgraded { seen.at_rest() } else { Err("the upgrade has not finished".to_owned()) };
            }
            last.is_ok()
        });
        if self.failure.is_some() {
            return;
        }
        if !settled {
            let sentence = last.err().unwrap_or_default();
            return self.judge("v4_goal", Err(format!("not within {limit:?}: {sentence}")));
        }
        self.longest("autopilot: ms until the goal after healing, at most", began);
        let told = self.run_until(election + wait, |world| {
            let Some(leader) = liveness::ready_leader(&world.servers) else { return false };
            let (Some(pilot), Some(core)) = (world.pilot(leader), &world.servers[leader].core) else {
                return false;
            };
            last = goal::truth_is_told(&pilot.state, core.configuration(), &world.servers);
            last.is_ok()
        });
        if !told && self.failure.is_none() {
            let sentence = last.err().unwrap_or_else(|| "autopilot is not running".to_owned());
            self.judge("a15_truth", Err(sentence));
        }
    }
}
