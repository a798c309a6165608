//! The fleet and its faults: machines that join, leave, flap, reboot and are terminated, manual membership changes, and
//! gossip that is late, incomplete or wrong.

use std::collections::BTreeSet;
use std::time::Duration;

use autopilot::overrides::OverrideRequest;
use autopilot::{Config, KnownServer, NodeStatus, Overrides, ServerId};
use raft::core::EntryKind;
use raft::{Configuration, ConfigurationChange, Suffrage, Time};
use rand::RngExt;

use super::{Event, World};
use crate::check::autopilot::final_state;
use crate::check::liveness;
use crate::control_plane::operators::GuaranteeKind;
use crate::control_plane::{ApplicationFaults, ControlEvent, FalseStatus, Policy, Stage};
use crate::disk::Disk;
use crate::random::{between, chance_per_mille};
use crate::workload::ClientRequest;

/// The maximum number of servers that one run starts.
const SERVERS_MAX: usize = 14;
/// How long a leaving server waits for its removal.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(4);
/// How often a leaving server checks whether it was removed.
const LEAVE_POLL_INTERVAL: Duration = Duration::from_millis(100);

impl World {
    /// Schedules the first machine fault, operator request and upgrade.
    pub(super) fn start_fleet(&mut self) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        if !settings.fleet_fault_interval.is_zero() {
            self.schedule(settings.fleet_fault_interval, Event::Control(Box::new(ControlEvent::FleetFault)));
        }
        if !settings.operator_interval.is_zero() {
            self.schedule(
                settings.operator_interval,
                Event::Control(Box::new(ControlEvent::OperatorRequest)),
            );
        }
        self.schedule_upgrade();
    }

    /// Resets the gossip state of a server that has just started, and schedules its first exchange.
    pub(super) fn start_gossip(&mut self, node: usize) {
        if self.options.autopilot.is_none() {
            return;
        }
        let generation = self.servers[node].generation;
        let gossip = self.fleet.gossip.entry(node).or_default();
        *gossip = crate::control_plane::Gossip { generation, ..crate::control_plane::Gossip::default() };
        gossip.last_contact.insert(node, self.now);
        gossip.generations.insert(node, generation);
        self.choose_version(node);
        self.schedule(Duration::ZERO, Event::Control(Box::new(ControlEvent::Gossip { node, generation })));
    }

    /// Merges the gossip of all reachable servers into this server's state.
    pub(super) fn exchange_gossip(&mut self, node: usize, generation: u64) {
        let Some(settings) = &self.options.autopilot else { return };
        if !self.servers[node].is_up() || self.servers[node].generation != generation {
            return;
        }
        let interval = settings.gossip_interval;
        let jitter = between(&mut self.fleet.random, interval / 2, interval);
        self.schedule(jitter, Event::Control(Box::new(ControlEvent::Gossip { node, generation })));
        let now = self.now;
        let drops_gossip = self.application_faults(node).no_gossip_until > now;
        let is_reachable = |other: usize| {
            let server = &self.servers[other];
            let connected = !self.network.cuts.contains(&(other, node)) && server.paused_until <= now;
            !drops_gossip && other != node && server.is_up() && connected
        };
        let reachable: Vec<usize> = (0..self.servers.len()).filter(|other| is_reachable(*other)).collect();
        let mut local = self.fleet.gossip.remove(&node).unwrap_or_default();
        local.last_contact.insert(node, now);
        for other in reachable {
            local.last_contact.insert(other, now);
            local.last_direct_contact.insert(other, now);
            if self.fleet.leaving.contains(&other) {
                local.left.insert(other);
            }
            let Some(remote) = self.fleet.gossip.get(&other) else { continue };
            for (about, at) in &remote.last_contact {
                let latest = local.last_contact.entry(*about).or_insert(*at);
                *latest = (*latest).max(*at);
            }
            for (about, reported) in &remote.generations {
                let latest = local.generations.entry(*about).or_default();
                *latest = (*latest).max(*reported);
            }
            local.left.extend(&remote.left);
        }
        for about in local.last_contact.keys() {
            local.first_contact.entry(*about).or_insert(now);
        }
        self.fleet.gossip.insert(node, local);
    }

    fn application_faults(&self, node: usize) -> ApplicationFaults {
        self.fleet.application_faults.get(&node).copied().unwrap_or_default()
    }

    pub(super) fn application_config(&self, node: usize) -> Option<Config> {
        let config = self.options.autopilot.as_ref()?.config.clone();
        (self.application_faults(node).no_config_until <= self.now).then_some(config)
    }

    /// The servers that this server's application currently reports.
    ///
    /// # Errors
    /// If the application is unresponsive.
    pub fn known_servers(&self, node: usize) -> Result<Vec<KnownServer>, String> {
        let Some(settings) = &self.options.autopilot else { return Ok(Vec::new()) };
        let faults = self.application_faults(node);
        if faults.unresponsive_until > self.now {
            return Err("the application does not respond".to_owned());
        }
        let Some(gossip) = self.fleet.gossip.get(&node).filter(|_| faults.empty_until <= self.now) else {
            return Ok(Vec::new());
        };
        let (frozen_until, frozen_at) = faults.frozen_view;
        let at = if frozen_until > self.now { frozen_at } else { self.now };
        let false_status = |about: usize| {
            let false_status = self.fleet.false_statuses.get(&(node, about));
            false_status
                .filter(|false_status| false_status.until > self.now)
                .map(|false_status| false_status.status)
        };
        let status = |about: usize| match (gossip.last_contact.get(&about), false_status(about)) {
            (_, Some(reported)) => reported,
            (None, None) => None,
            (Some(_), None)
                if gossip.first_contact.get(&about).is_none_or(|first_contact| *first_contact > at) =>
            {
                None
            }
            (Some(_), None) if gossip.left.contains(&about) => Some(NodeStatus::Left),
            (Some(last_contact), None) if at.since(*last_contact) > settings.suspicion_timeout => {
                Some(NodeStatus::Failed)
            }
            (Some(_), None) => Some(NodeStatus::Alive),
        };
        let known = (0..self.servers.len()).filter_map(|about| {
            let peer = &self.servers[about].peer;
            let mut known = KnownServer::alive(peer.id.clone(), peer.address.clone());
            known.node_status = status(about)?;
            known.incarnation = gossip.generations.get(&about).copied();
            if let Some(version) = self.fleet.versions.get(&about) {
                known.version = format!("1.{version}.0").into();
            }
            settings.policy.add_metadata(self.fleet.placement(about), &mut known);
            Some(known)
        });
        Ok(known.collect())
    }

    /// Drops a server that autopilot removed from the local gossip state. Other servers may reintroduce it.
    pub(super) fn forget_in_gossip(&mut self, node: usize, id: &ServerId) {
        let about = self.servers.iter().position(|server| server.id() == id);
        if let (Some(gossip), Some(about)) = (self.fleet.gossip.get_mut(&node), about) {
            gossip.last_contact.remove(&about);
            gossip.first_contact.remove(&about);
            gossip.left.remove(&about);
        }
    }

    /// Makes the application on server `at`, or on all servers, report `status` for server `about`. A status of `None`
    /// omits that server.
    pub fn misreport_status(
        &mut self,
        at: Option<usize>,
        about: usize,
        status: Option<NodeStatus>,
        duration: Duration,
    ) {
        let until = self.now + duration;
        for node in (0..self.servers.len()).filter(|node| at.is_none_or(|at| at == *node)) {
            self.fleet.false_statuses.insert((node, about), FalseStatus { until, status });
        }
    }

    /// Starts a new machine with an empty disk, for autopilot to add.
    pub fn spawn_server(&mut self) -> usize {
        let node = self.servers.len();
        let server = self.new_server(node);
        self.servers.push(server);
        self.record_coverage("machines: started");
        self.start(node);
        node
    }

    /// Terminates a machine permanently.
    pub fn terminate(&mut self, node: usize) {
        self.record_coverage("machines: terminated");
        self.trace(|| format!("{} is terminated", self.servers[node].id()));
        self.crash(node);
        let server = &mut self.servers[node];
        server.permanently_down = true;
        server.replaced = true;
        self.fleet.leaving.remove(&node);
        self.fleet.terminated.insert(node);
    }

    /// Makes a server announce that it is leaving and wait for its removal.
    pub fn leave(&mut self, node: usize) {
        self.record_coverage("machines: leaving");
        self.fleet.leaving.insert(node);
        let deadline = self.now + LEAVE_TIMEOUT;
        self.schedule(LEAVE_POLL_INTERVAL, Event::Control(Box::new(ControlEvent::Depart { node, deadline })));
    }

    pub(super) fn poll_departure(&mut self, node: usize, deadline: Time) {
        if !self.fleet.leaving.contains(&node) {
            return;
        }
        let removed = liveness::established_leader(&self.servers).is_some_and(|leader| {
            let core = self.servers[leader].core.as_ref();
            core.is_some_and(|core| core.configuration().server(self.servers[node].id()).is_none())
        });
        // The membership may have changed since the announcement, so that the quorum now needs this server.
        if removed || (self.now >= deadline && self.survives_without(&BTreeSet::from([node]))) {
            self.record_coverage(if removed {
                "machines: left after their removal"
            } else {
                "machines: left before their removal"
            });
            return self.terminate(node);
        }
        // Autopilot does not remove a server that still replicates, so one that cannot safely stop asks to be removed.
        if self.now >= deadline && !self.is_injecting_faults() {
            self.request_removal(node);
        }
        self.schedule(LEAVE_POLL_INTERVAL, Event::Control(Box::new(ControlEvent::Depart { node, deadline })));
    }

    pub(super) fn crash_temporarily(&mut self, node: usize, duration: Duration) {
        // Scripted scenarios have no fault injection phase, but their own crashes must still happen.
        let is_scripted = self.options.fault_interval.is_zero();
        if (!self.faults_enabled && !is_scripted) || !self.servers[node].is_up() {
            return;
        }
        self.crash(node);
        let generation = self.servers[node].generation;
        self.schedule(duration, Event::Restart { node, generation });
    }

    /// Whether the cluster stays available without these servers and those already terminated or leaving. The others
    /// must be a quorum in every configuration that any server may still use, even if the lost servers had just been
    /// promoted. It is false while a server that lost its data is waiting to be accepted as a voter again.
    fn survives_without(&self, lost: &BTreeSet<usize>) -> bool {
        let lost: BTreeSet<usize> =
            lost.iter().chain(&self.fleet.terminated).chain(&self.fleet.leaving).copied().collect();
        if self.is_recovering_server() || !self.leader_has_quorum_without(&lost) {
            return false;
        }
        let lost: BTreeSet<&ServerId> = lost.iter().map(|node| self.servers[*node].id()).collect();
        // A voter that is due for demotion may lose its vote before the loss is detected.
        let demotable: BTreeSet<&ServerId> = (0..self.servers.len())
            .filter(|n| self.may_be_demoted(*n))
            .map(|n| self.servers[n].id())
            .collect();
        let has_quorum = |configuration: &Configuration| {
            configuration.quorum_sets().all(|set| {
                let dead = set.iter().filter(|server| lost.contains(&server.id)).count();
                let is_voter = |server: &&raft::Server| server.suffrage == Suffrage::Voter;
                let remaining: Vec<_> =
                    set.iter().filter(is_voter).filter(|s| !lost.contains(&s.id)).collect();
                let demotions = usize::from(remaining.iter().any(|server| demotable.contains(&server.id)));
                remaining.len() - demotions > (remaining.len() - demotions + dead) / 2
            })
        };
        let all_have_quorum = |disk: &Disk| {
            let mut logged =
                disk.log.entries.iter().chain(disk.queue.iter().flat_map(|write| &write.entries));
            logged.all(|entry| match &entry.kind {
                EntryKind::Configuration(configuration) => has_quorum(configuration),
                EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => true,
            }) && disk.newest_snapshot().is_none_or(|snapshot| has_quorum(&snapshot.meta.configuration))
        };
        // The configurations on a crashed server may be stale, but they still count.
        let is_safe = |node: usize| all_have_quorum(&self.servers[node].disk);
        !self.checks.committed_log.is_empty()
            && (0..self.servers.len()).filter(|n| !self.fleet.terminated.contains(n)).all(is_safe)
    }

    /// Whether this server can safely be terminated now.
    pub(super) fn can_terminate(&self, node: usize) -> bool {
        self.is_steady() && self.survives_without(&BTreeSet::from([node]))
    }

    /// Whether the promotion policy or an operator's drain request may demote this server.
    fn may_be_demoted(&self, node: usize) -> bool {
        let Some(settings) = &self.options.autopilot else { return false };
        let id = self.servers[node].id();
        let drained = GuaranteeKind::Drained(id.clone());
        let is_drain = |request: &OverrideRequest| matches!(request, OverrideRequest::Drain { server, .. } if server == id);
        let operators = &self.fleet.operators;
        settings.policy.is_read_replica(node)
            || settings.policy == Policy::Unsafe
            || operators.queued_overrides.iter().any(is_drain)
            || operators.guarantees.iter().any(|guarantee| guarantee.kind == drained && !guarantee.lifted)
    }

    /// Whether all remaining servers are up and in contact with the leader, and no change is in flight. Permanent
    /// faults are only injected in this state, so that the run can still be expected to converge.
    pub(super) fn is_steady(&self) -> bool {
        let changing =
            self.workload.pending().values().any(|(_, operation)| *operation == ClientRequest::Change);
        let acting = self.fleet.tasks.iter().any(|(node, task)| {
            task.generation == self.servers[*node].generation && task.stage != Stage::Idle
        });
        let Some(leader) = liveness::established_leader(&self.servers) else { return false };
        let Some(core) = &self.servers[leader].core else { return false };
        let in_contact = |node: usize| {
            let server = &self.servers[node];
            let now = self.servers[leader].clock.local(self.now);
            let recent = self.options.config.heartbeat_interval * 3 + self.options.delay.1 * 2;
            let follower = core.follower(server.id());
            node == leader || follower.is_none_or(|f| f.heard && now.since(f.contact) <= recent)
        };
        let is_healthy = |node: usize| {
            let server = &self.servers[node];
            // A voter with an empty log does not grant votes yet.
            let has_log = core.configuration().server(server.id()).is_none()
                || server.disk.log.last().index > raft::LogIndex::ZERO;
            let up = server.is_up() && server.paused_until <= self.now && !server.disk.failed;
            up && has_log && in_contact(node)
        };
        let remaining = (0..self.servers.len()).filter(|node| !self.fleet.terminated.contains(node));
        !changing && !acting && self.network.cuts.is_empty() && remaining.into_iter().all(is_healthy)
    }

    pub(super) fn inject_fleet_fault(&mut self) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        if !self.faults_enabled || settings.fleet_fault_interval.is_zero() {
            return;
        }
        let next = settings.fleet_fault_interval.mul_f64(self.fleet.random.random_range(0.2..2.0));
        self.schedule(next, Event::Control(Box::new(ControlEvent::FleetFault)));
        let up: Vec<usize> = (0..self.servers.len()).filter(|node| self.servers[*node].is_up()).collect();
        if up.is_empty() {
            return;
        }
        let random = &mut self.fleet.random;
        let mut node = up[random.random_range(0..up.len())];
        let leader = liveness::established_leader(&self.servers);
        if let Some(leader) = leader.filter(|_| chance_per_mille(random, 300)) {
            node = leader;
        }
        let stabilization = settings.config.server_stabilization_time;
        let duration = between(random, Duration::from_millis(100), stabilization * 2);
        match random.random_range(0..100) {
            0..=21 => self.terminate_and_replace(node),
            22..=29 => self.leave_if_safe(node),
            30..=36 => self.grow(),
            37..=43 => self.rolling_reboot(stabilization),
            44..=51 => self.flap(node, stabilization),
            52..=57 => self.crash_temporarily(node, duration),
            58..=67 => self.change_manually(node),
            68..=69 => self.fleet.race_with_next_step = true,
            70..=89 => self.inject_application_fault(leader.unwrap_or(node), duration),
            90..=91 => self.suspend_all(duration),
            92..=93 => {
                let duration = (settings.update_interval + duration / 2).min(Duration::from_secs(2));
                self.fleet.pause_before_next_step = Some(duration);
            }
            94..=95 => self.fleet.reconciliation_disabled_until = self.now + duration * 2,
            _ => {
                self.record_coverage("raft: changes refused");
                let id = self.servers[node].id().clone();
                self.fleet.rejected_server = Some((id, self.now + duration * 3));
            }
        }
    }

    fn terminate_and_replace(&mut self, node: usize) {
        if self.can_terminate(node) {
            self.terminate(node);
            if chance_per_mille(&mut self.fleet.random, 200) {
                // No application knows its status.
                self.misreport_status(None, node, Some(NodeStatus::Unknown), Duration::from_secs(10));
            }
            if self.servers.len() < SERVERS_MAX {
                let after = between(&mut self.fleet.random, Duration::ZERO, Duration::from_secs(3));
                self.schedule(after, Event::Control(Box::new(ControlEvent::Spawn)));
            }
        }
    }

    fn leave_if_safe(&mut self, node: usize) {
        if self.can_terminate(node) {
            self.leave(node);
        }
    }

    fn grow(&mut self) {
        let running = self.servers.len() - self.fleet.terminated.len();
        if self.servers.len() < SERVERS_MAX && running < 7 {
            self.spawn_server();
        }
    }

    /// Restarts all servers in turn, at an interval that may be shorter or longer than the stabilization time.
    /// Autopilot must not remove them as dead (known failure mode A03 in `tests/simulation/catalogue.md`).
    fn rolling_reboot(&mut self, stabilization: Duration) {
        self.record_coverage("machines: rolling reboots");
        let random = &mut self.fleet.random;
        let interval = between(random, stabilization / 8, stabilization + stabilization / 2);
        let duration = between(random, Duration::from_millis(10), interval);
        let remaining: Vec<usize> =
            (0..self.servers.len()).filter(|n| !self.fleet.terminated.contains(n)).collect();
        for node in remaining {
            let after = interval * u32::try_from(node).unwrap_or(0);
            self.schedule(after, Event::Control(Box::new(ControlEvent::Crash { node, duration })));
        }
    }

    /// Restarts a server repeatedly, at an interval shorter than the stabilization time.
    fn flap(&mut self, node: usize, stabilization: Duration) {
        self.record_coverage("machines: flapping");
        let random = &mut self.fleet.random;
        let interval = between(random, stabilization / 4, stabilization);
        let duration = between(random, Duration::from_millis(10), interval / 2);
        for cycle in 0..random.random_range(2..6) {
            self.schedule(interval * cycle, Event::Control(Box::new(ControlEvent::Crash { node, duration })));
        }
    }

    /// Pauses all servers at once, as when a laptop that runs them goes to sleep. A single-voter cluster does not
    /// notice.
    fn suspend_all(&mut self, duration: Duration) {
        self.record_coverage("machines: all suspended at once");
        let until = self.now + duration;
        for server in &mut self.servers {
            server.paused_until = server.paused_until.max(until);
        }
    }

    /// An operator demotes, removes or promotes a member, or transfers leadership, bypassing autopilot.
    fn change_manually(&mut self, node: usize) {
        let Some(leader) = liveness::established_leader(&self.servers) else { return };
        let roll = self.fleet.random.random_range(0..100);
        if roll < 30 {
            self.transfer_leadership(leader, Some(node).filter(|node| *node != leader));
            return;
        }
        let id = self.servers[node].peer.id.clone();
        let address = self.servers[node].peer.address.clone();
        let Some(core) = &self.servers[leader].core else { return };
        let suffrage = core.configuration().server(&id).map(|server| server.suffrage);
        let safe = self.can_terminate(node) && node != leader;
        let change = match suffrage {
            Some(Suffrage::Voter) if !safe => return,
            Some(Suffrage::Voter) if roll < 65 => ConfigurationChange::DemoteVoter { id },
            // Autopilot must not add a server again that the operator has removed.
            Some(Suffrage::Voter | Suffrage::Nonvoter)
                if roll < 75 && safe && self.fleet.excluded.is_empty() =>
            {
                self.fleet.excluded.insert(node);
                ConfigurationChange::RemoveServer { id }
            }
            Some(Suffrage::Nonvoter) if self.is_steady() => ConfigurationChange::AddVoter { id, address },
            _ => return,
        };
        self.record_coverage("operators: manual changes");
        self.change_membership(leader, change);
    }

    /// An operator adds or removes a non-voter just before autopilot performs this step.
    pub(super) fn race_with_step(&mut self, leader: usize, step: &autopilot::Step) {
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
        if let ConfigurationChange::RemoveServer { id } = &change {
            self.fleet.operators.removed_for_silence.remove(id);
        }
        self.record_coverage("operators: changes just before a step");
        self.change_membership(leader, change);
    }

    fn inject_application_fault(&mut self, node: usize, duration: Duration) {
        let now = self.now;
        let until = self.now + duration;
        let random = &mut self.fleet.random;
        let mut about = random.random_range(0..self.servers.len());
        match random.random_range(0..100) {
            0..=24 => about = node,
            25..=64 => {
                let terminated: Vec<usize> = self.fleet.terminated.iter().copied().collect();
                about = if terminated.is_empty() {
                    about
                } else {
                    terminated[random.random_range(0..terminated.len())]
                };
            }
            _ => {}
        }
        let roll = random.random_range(0..100);
        let faults = self.fleet.application_faults.entry(node).or_default();
        let counter = match roll {
            0..=9 => {
                faults.unresponsive_until = until;
                "application: unresponsive"
            }
            10..=17 => {
                faults.empty_until = until;
                "application: empty server list"
            }
            18..=29 => {
                faults.no_gossip_until = until;
                "application: gossip dropped"
            }
            30..=39 => {
                faults.frozen_view = (until, now);
                "application: late gossip"
            }
            40..=47 => {
                faults.no_config_until = until;
                "application: no configuration"
            }
            48..=61 => {
                faults.partial_stats_until = until;
                "application: partial stats"
            }
            _ => {
                let status =
                    [None, Some(NodeStatus::Failed), Some(NodeStatus::Unknown), Some(NodeStatus::Alive)];
                let status = status[self.fleet.random.random_range(0..4)];
                self.misreport_status(Some(node), about, status, duration * 2);
                "application: wrong status"
            }
        };
        self.record_coverage(counter);
    }

    /// Ends all machine and application faults, and terminates the leaving servers.
    pub(super) fn heal_fleet(&mut self) {
        self.fleet.heal();
        self.fleet.operators.to_readmit = (0..self.servers.len()).collect();
        for node in self.fleet.leaving.clone() {
            if self.survives_without(&BTreeSet::from([node])) {
                self.terminate(node);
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
    pub(super) fn terminate_all_but_quorum(&mut self, nodes: &[usize]) {
        let limit = liveness::phase_timeout(&self.options, &self.servers);
        if !self.run_until(limit, Self::is_steady) {
            return;
        }
        for node in nodes {
            if !self.fleet.terminated.contains(node) && self.survives_without(&BTreeSet::from([*node])) {
                self.record_coverage("machines: terminated after the faults");
                self.terminate(*node);
            }
        }
    }

    /// Checks that the membership converges to what the policy requires (invariant V4 in `tests/simulation/README.md`),
    /// and that the reported state becomes accurate (invariant A15).
    pub fn check_fleet_convergence(&mut self) {
        let Some(settings) = self.options.autopilot.clone() else { return };
        self.lift_some_overrides();
        let election = liveness::phase_timeout(&self.options, &self.servers);
        let change_delay = settings.change_delay_max();
        let changes = u32::try_from(self.servers.len() * 2 + 4).unwrap_or(u32::MAX);
        // A server that was approved to stop is not promoted until the approval expires.
        let approval_time =
            if settings.operator_interval.is_zero() { Duration::ZERO } else { Overrides::LEAVING };
        // An upgrade may replace the whole cluster meanwhile.
        let upgrade_factor = if settings.policy.builtin().is_some() { 3 } else { 1 };
        // A transfer to a preferred leader may wait for the rate limit on optional transfers.
        let prefers_leader = settings.policy.builtin().is_some_and(|it| it.policies.leader.is_some());
        let transfer_wait = if prefers_leader { Duration::from_secs(20 * 60) } else { Duration::ZERO };
        let limit = (election * 2 + change_delay * changes) * upgrade_factor + approval_time + transfer_wait;
        let began = self.now;
        let mut verdict = Ok(());
        let mut checked_round = None;
        let converged = self.run_until(limit, |world| {
            let Some(leader) = liveness::established_leader(&world.servers) else {
                verdict = Err("there is no leader".to_owned());
                return false;
            };
            let Some(task) =
                world.autopilot_task(leader).filter(|_| world.fleet.operators.queued_overrides.is_empty())
            else {
                verdict = Err("autopilot is not running, or overrides are still queued".to_owned());
                return false;
            };
            // Checking the built-in policies is expensive, and the result only changes with a new round.
            let round = Some((leader, task.rounds));
            if settings.policy.builtin().is_some() && std::mem::replace(&mut checked_round, round) == round {
                return false;
            }
            verdict = final_state::check_membership(&settings, &world.fleet, &world.servers, leader, task);
            if verdict.is_ok()
                && let Some(view) = world.policy_view(task)
            {
                // The empty state before a new leader's first round would pass every check.
                let upgraded = !view.state.is_empty() && world.is_upgraded(&view);
                verdict = if upgraded {
                    view.check_converged()
                } else {
                    Err("the upgrade has not finished".to_owned())
                };
            }
            verdict.is_ok()
        });
        if self.failure.is_some() {
            return;
        }
        if !converged {
            let message = verdict.err().unwrap_or_default();
            if let Some(id) = self.not_readmitted().filter(|id| message.starts_with(id.as_str())) {
                return self.check(
                    "a_readmission",
                    Err(format!(
                        "{id} was removed for silence and has returned, but is not a member within {limit:?}"
                    )),
                );
            }
            return self.check("v4_final_membership", Err(format!("not within {limit:?}: {message}")));
        }
        self.record_max_time_since("autopilot: ms until the final membership after healing, at most", began);
        let accurate = self.run_until(election + change_delay, |world| {
            let Some(leader) = liveness::established_leader(&world.servers) else { return false };
            let (Some(task), Some(core)) = (world.autopilot_task(leader), &world.servers[leader].core) else {
                return false;
            };
            verdict = final_state::check_reported_state(&task.state, core.configuration(), &world.servers);
            verdict.is_ok()
        });
        if !accurate && self.failure.is_none() {
            let message = verdict.err().unwrap_or_else(|| "autopilot is not running".to_owned());
            self.check("a15_exact_report", Err(message));
        }
    }
}
