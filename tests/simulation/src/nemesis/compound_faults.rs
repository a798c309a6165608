//! Multi-step faults that target the moments at which leases, reads and joint configurations are vulnerable. Ids in
//! parentheses refer to `tests/simulation/catalogue.md`.

use std::time::Duration;

use raft::Time;
use raft::core::Role;
use rand::RngExt;

use crate::check::{leases, liveness};
use crate::random::{between, chance_per_mille};
use crate::server::SimServer;
use crate::world::{Event, World};

/// A scheduled step of a multi-step fault.
#[derive(Clone, Copy, Debug)]
pub enum FaultStep {
    /// Drops the messages to a server, and usually those from it.
    Isolate {
        /// The server that stops receiving.
        node: usize,
        /// Whether its outgoing messages still arrive.
        inbound_only: bool,
    },
    /// Cuts the link between a follower and its leader.
    CutFollower {
        /// The server that will campaign.
        follower: usize,
        /// Its leader.
        leader: usize,
    },
    /// Restarts a server at once, and cuts its link to the leader.
    Reboot {
        /// The follower to restart.
        node: usize,
        /// The leader that it loses contact with.
        leader: usize,
    },
    /// Partitions a server from the rest, alone or with one other.
    Partition {
        /// The server on the small side.
        node: usize,
        /// The server on the same side. An index out of range means none.
        companion: usize,
    },
    /// Crashes a server and restarts it later.
    Crash {
        /// The server to crash.
        node: usize,
        /// The downtime.
        duration: Duration,
    },
    /// Deposes a leader without it noticing.
    Depose {
        /// The server that led when the fault was scheduled.
        leader: usize,
    },
}

impl World {
    /// Performs one step of a multi-step fault.
    pub(crate) fn run_fault_step(&mut self, step: FaultStep) {
        match step {
            FaultStep::Isolate { node, inbound_only } => self.cut_all_links(node, inbound_only),
            FaultStep::CutFollower { follower, leader } => self.cut_follower(follower, leader),
            FaultStep::Reboot { node, leader } => {
                if self.servers[node].is_up() {
                    self.network.cut(leader, node);
                    self.crash(node);
                    self.start(node);
                }
            }
            FaultStep::Partition { node, companion } => self.partition_pair(node, companion),
            FaultStep::Crash { node, duration } => {
                self.crash(node);
                let generation = self.servers[node].generation;
                self.schedule(duration, Event::Restart { node, generation });
            }
            FaultStep::Depose { leader } => self.depose(leader),
        }
    }

    fn cut_all_links(&mut self, node: usize, inbound_only: bool) {
        for other in (0..self.servers.len()).filter(|other| *other != node) {
            self.network.cuts.insert((other, node));
            if !inbound_only {
                self.network.cuts.insert((node, other));
            }
        }
    }

    fn partition_pair(&mut self, node: usize, companion: usize) {
        let pair = [node, companion];
        for other in (0..self.servers.len()).filter(|other| !pair.contains(other)) {
            pair.iter()
                .filter(|member| **member < self.servers.len())
                .for_each(|member| self.network.cut(*member, other));
        }
    }

    /// In half of the cases, suspends client writes so that all logs catch up. Returns how long to wait for that.
    fn maybe_suspend_writes(&mut self, duration: Duration) -> Duration {
        if chance_per_mille(&mut self.nemesis.random, 500) {
            return Duration::ZERO;
        }
        self.workload.read_only_until = self.now + duration;
        self.options.config.election_timeout / 2
    }

    /// Splits the other servers into those that are voters in this server's configuration, and the rest.
    fn split_peers_by_suffrage(&self, node: usize) -> (Vec<usize>, Vec<usize>) {
        let core = self.servers[node].core.as_ref();
        let others = (0..self.servers.len()).filter(|other| *other != node);
        others.partition(|other| {
            core.is_some_and(|core| core.configuration().is_voter(&self.servers[*other].peer.id))
        })
    }

    /// Cuts a follower off from the leader. Just before that follower campaigns, all other followers are cut off from
    /// the leader too, and restart, so that they forget their recent contact with it (E15, L06).
    pub(super) fn restart_during_partition(&mut self) {
        let Some(leader) = self.servers.iter().position(SimServer::leads) else { return };
        let (voters, _) = self.split_peers_by_suffrage(leader);
        if voters.len() < 2 {
            return;
        }
        let catch_up = self.maybe_suspend_writes(self.options.config.election_timeout * 4);
        let follower = voters[self.nemesis.random.random_range(0..voters.len())];
        self.schedule(catch_up, Event::FaultStep(FaultStep::CutFollower { follower, leader }));
    }

    fn cut_follower(&mut self, follower: usize, leader: usize) {
        let server = &self.servers[follower];
        let Some(core) = &server.core else { return };
        let until_campaign = server.clock.global(core.next_wake()).max(self.now).since(self.now);
        self.record_coverage("restarts during a partition");
        self.network.cut(leader, follower);
        let timeout = self.options.config.election_timeout;
        let lead_time = between(&mut self.nemesis.random, Duration::ZERO, timeout / 3);
        for node in (0..self.servers.len()).filter(|node| *node != leader && *node != follower) {
            self.schedule(
                until_campaign.saturating_sub(lead_time),
                Event::FaultStep(FaultStep::Reboot { node, leader }),
            );
        }
        self.schedule(until_campaign + timeout * 2, Event::HealNetwork);
    }

    /// Schedules a `Depose` fault for the leader, often after letting all logs catch up.
    pub(super) fn schedule_depose(&mut self) {
        let Some(leader) = self.servers.iter().position(SimServer::leads) else { return };
        let catch_up = self.maybe_suspend_writes(self.options.config.election_timeout / 2);
        self.schedule(catch_up, Event::FaultStep(FaultStep::Depose { leader }));
    }

    /// Transfers leadership and delays all messages from the other voters to the old leader, including responses to
    /// earlier requests. The old leader keeps believing that it leads while its successor commits, and clients keep
    /// reading from it (L05, L09, L10). Non-voters may stay on its side and respond at once (M11).
    fn depose(&mut self, leader: usize) {
        let (voters, nonvoters) = self.split_peers_by_suffrage(leader);
        if voters.is_empty() || !self.servers[leader].leads() {
            return;
        }
        self.record_coverage("leaders deposed during reads");
        let timeout = self.options.config.election_timeout;
        let random = &mut self.nemesis.random;
        let delay = between(random, timeout / 20, timeout / 2);
        let successor = voters[random.random_range(0..voters.len())];
        if chance_per_mille(random, 500) {
            for nonvoter in nonvoters {
                voters.iter().for_each(|voter| self.network.cut(*voter, nonvoter));
            }
        }
        for voter in voters {
            self.network.link_delays.insert((voter, leader), delay);
        }
        // A read confirmation is in flight when leadership moves.
        self.read(leader);
        self.transfer_leadership(leader, Some(successor));
        let until = self.now + delay + timeout;
        self.schedule(Duration::ZERO, Event::ReadAtDeposedLeader { node: leader, until });
        self.schedule(timeout * 2, Event::HealNetwork);
    }

    /// Writes through the new leader, then reads from the old one.
    pub(crate) fn read_at_deposed_leader(&mut self, node: usize, until: Time) {
        if !self.is_injecting_faults() || self.now > until || !self.servers[node].leads() {
            return;
        }
        if let Some(new_leader) =
            liveness::established_leader(&self.servers).filter(|new_leader| *new_leader != node)
        {
            self.record_coverage("reads at a leader while another one writes");
            self.propose(new_leader);
            self.read(node);
        }
        let next = between(&mut self.nemesis.random, Duration::from_micros(100), Duration::from_millis(10));
        self.schedule(next, Event::ReadAtDeposedLeader { node, until });
    }

    /// Targets a leader that has just entered a joint configuration (M03). Either cuts it off from the voters that are
    /// in only one of the two sets, or transfers leadership to an outgoing voter.
    pub(crate) fn disrupt_joint_configuration(&mut self, leader: usize) {
        let Some(core) = &self.servers[leader].core else { return };
        let configuration = core.configuration();
        let (new, old) = (configuration.leave_joint(), configuration.outgoing());
        let votes_in_old =
            |id: &raft::ServerId| old.iter().any(|s| s.id == *id && s.suffrage == raft::Suffrage::Voter);
        let random = &mut self.nemesis.random;
        let (transfers, cut_new_side) = (chance_per_mille(random, 300), chance_per_mille(random, 500));
        let side: Vec<usize> = (0..self.servers.len())
            .filter(|node| *node != leader)
            .filter(|node| {
                let id = &self.servers[*node].peer.id;
                let is_new = new.is_voter(id);
                let is_old = votes_in_old(id);
                if cut_new_side && !transfers { is_new && !is_old } else { is_old && !is_new }
            })
            .collect();
        if transfers {
            if let Some(target) = side.first() {
                self.transfer_leadership(leader, Some(*target));
            }
            return;
        }
        self.record_coverage("joint configurations with one side cut off");
        side.into_iter().for_each(|node| self.network.cut(leader, node));
        let timeout = self.options.config.election_timeout;
        let duration = between(&mut self.nemesis.random, timeout / 2, timeout * 4);
        self.schedule(duration, Event::HealNetwork);
    }

    /// Targets a lease holder: drops its outgoing messages or, if a server is campaigning, restarts the followers that
    /// back the lease so that they forget it. Returns false if no server holds a lease.
    pub(super) fn challenge_lease(&mut self, duration: Duration) -> bool {
        let servers = 0..self.servers.len();
        let holds_lease =
            |world: &Self, node: usize| leases::holds_valid_lease(&world.servers[node], world.now);
        let Some(holder) = servers.clone().find(|node| holds_lease(self, *node)) else { return false };
        let others: Vec<usize> = servers.filter(|node| *node != holder).collect();
        let is_candidate = |node: &usize| {
            self.servers[*node].core.as_ref().is_some_and(|core| core.role() == Role::Candidate)
        };
        let followers: Vec<usize> = others.iter().copied().filter(|node| !is_candidate(node)).collect();
        if followers.len() < others.len() {
            self.record_coverage("restarts of followers that back a lease");
            for node in followers {
                self.crash(node);
                let generation = self.servers[node].generation;
                self.schedule(Duration::from_millis(1), Event::Restart { node, generation });
            }
            return true;
        }
        self.record_coverage("leases challenged");
        let single_link = chance_per_mille(&mut self.nemesis.random, 500);
        let victim =
            if single_link { self.nemesis.random.random_range(0..others.len().max(1)) } else { others.len() };
        for (position, other) in others.iter().enumerate() {
            if !single_link || position == victim {
                self.network.cuts.insert((holder, *other));
            }
        }
        self.schedule(duration.max(self.options.config.election_timeout * 3), Event::HealNetwork);
        true
    }
}
