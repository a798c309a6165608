//! Multi-step faults that target the moments at which leases, reads and joint configurations are vulnerable.

use std::time::Duration;

use raft::Time;
use raft::core::Role;
use rand::RngExt;

use crate::check::{leases, liveness};
use crate::random::{between, chance};
use crate::server::SimServer;
use crate::world::{Event, World};

/// A scheduled step of a multi-step fault.
#[derive(Clone, Copy, Debug)]
pub enum Strike {
    /// Drops the messages to a server, and usually those from it.
    CutOff {
        /// The server.
        node: usize,
        /// Whether its outgoing messages still arrive.
        deaf_only: bool,
    },
    /// Cuts the link between a follower and its leader.
    Deafen {
        /// The follower.
        deaf: usize,
        /// Its leader.
        leader: usize,
    },
    /// Restarts a server at once, and cuts its link to the leader.
    Reboot {
        /// The server.
        node: usize,
        /// The leader.
        leader: usize,
    },
    /// Partitions a server from the rest, alone or with one other.
    Part {
        /// The server.
        node: usize,
        /// The server on the same side. An index out of range means none.
        friend: usize,
    },
    /// Crashes a server and restarts it later.
    Kill {
        /// The server.
        node: usize,
        /// The downtime.
        lasts: Duration,
    },
    /// Deposes a leader without it noticing.
    Depose {
        /// The leader.
        leader: usize,
    },
}

impl World {
    /// Performs one step of a multi-step fault.
    pub(crate) fn strike(&mut self, strike: Strike) {
        match strike {
            Strike::CutOff { node, deaf_only } => self.cut_off(node, deaf_only),
            Strike::Deafen { deaf, leader } => self.deafen(deaf, leader),
            Strike::Reboot { node, leader } => {
                if self.servers[node].is_up() {
                    self.network.cut(leader, node);
                    self.crash(node);
                    self.start(node);
                }
            }
            Strike::Part { node, friend } => self.part(node, friend),
            Strike::Kill { node, lasts } => {
                self.crash(node);
                let epoch = self.servers[node].epoch;
                self.schedule(lasts, Event::Restart { node, epoch });
            }
            Strike::Depose { leader } => self.depose(leader),
        }
    }

    fn cut_off(&mut self, node: usize, deaf_only: bool) {
        for other in (0..self.servers.len()).filter(|other| *other != node) {
            self.network.cuts.insert((other, node));
            if !deaf_only {
                self.network.cuts.insert((node, other));
            }
        }
    }

    fn part(&mut self, node: usize, friend: usize) {
        let pair = [node, friend];
        for other in (0..self.servers.len()).filter(|other| !pair.contains(other)) {
            pair.iter()
                .filter(|one| **one < self.servers.len())
                .for_each(|one| self.network.cut(*one, other));
        }
    }

    /// In half of the cases, suspends client writes so that all logs catch up. Returns how long to wait for that.
    fn sometimes_quiet(&mut self, lasts: Duration) -> Duration {
        if chance(&mut self.nemesis.random, 500) {
            return Duration::ZERO;
        }
        self.workload.quiet_until = self.now + lasts;
        self.options.config.election_timeout / 2
    }

    /// Splits the other servers into those that are voters in this server's configuration, and the rest.
    fn others_of(&self, node: usize) -> (Vec<usize>, Vec<usize>) {
        let core = self.servers[node].core.as_ref();
        let others = (0..self.servers.len()).filter(|other| *other != node);
        others.partition(|other| {
            core.is_some_and(|core| core.configuration().is_voter(&self.servers[*other].peer.id))
        })
    }

    /// Cuts a follower off from the leader. Just before it campaigns, all other followers restart, which erases their
    /// leader contact, and are cut off from the leader too (E15, L06).
    pub(super) fn restart_beside_a_cut(&mut self) {
        let Some(leader) = self.servers.iter().position(SimServer::leads) else { return };
        let (voters, _) = self.others_of(leader);
        if voters.len() < 2 {
            return;
        }
        let quiet = self.sometimes_quiet(self.options.config.election_timeout * 4);
        let deaf = voters[self.nemesis.random.random_range(0..voters.len())];
        self.schedule(quiet, Event::Strike(Strike::Deafen { deaf, leader }));
    }

    fn deafen(&mut self, deaf: usize, leader: usize) {
        let server = &self.servers[deaf];
        let Some(core) = &server.core else { return };
        let asks = server.clock.global(core.next_wake()).max(self.now).since(self.now);
        self.cover("restarts during a partition");
        self.network.cut(leader, deaf);
        let timeout = self.options.config.election_timeout;
        let before = between(&mut self.nemesis.random, Duration::ZERO, timeout / 3);
        for node in (0..self.servers.len()).filter(|node| *node != leader && *node != deaf) {
            self.schedule(asks.saturating_sub(before), Event::Strike(Strike::Reboot { node, leader }));
        }
        self.schedule(asks + timeout * 2, Event::Mend);
    }

    /// Schedules the deposal of the leader, often after all logs have caught up.
    pub(super) fn calm_and_depose(&mut self) {
        let Some(leader) = self.servers.iter().position(SimServer::leads) else { return };
        let quiet = self.sometimes_quiet(self.options.config.election_timeout / 2);
        self.schedule(quiet, Event::Strike(Strike::Depose { leader }));
    }

    /// Transfers leadership and delays all messages from the other voters to the old leader, including responses to
    /// earlier requests. It keeps believing that it leads while its successor commits, and clients keep reading from it
    /// (L05, L09, L10). Non-voters may stay on its side and respond at once (M11).
    fn depose(&mut self, leader: usize) {
        let (voters, rest) = self.others_of(leader);
        if voters.is_empty() || !self.servers[leader].leads() {
            return;
        }
        self.cover("leaders deposed during reads");
        let timeout = self.options.config.election_timeout;
        let random = &mut self.nemesis.random;
        let late = between(random, timeout / 20, timeout / 2);
        let heir = voters[random.random_range(0..voters.len())];
        if chance(random, 500) {
            for nonvoter in rest {
                voters.iter().for_each(|voter| self.network.cut(*voter, nonvoter));
            }
        }
        for voter in voters {
            self.network.slow.insert((voter, leader), late);
        }
        // A read confirmation is in flight when leadership moves.
        self.read(leader);
        self.transfer(leader, Some(heir));
        let until = self.now + late + timeout;
        self.schedule(Duration::ZERO, Event::AskDeposed { node: leader, until });
        self.schedule(timeout * 2, Event::Mend);
    }

    /// Writes through the new leader, then reads from the old one.
    pub(crate) fn ask_deposed(&mut self, node: usize, until: Time) {
        if !self.has_faults() || self.now > until || !self.servers[node].leads() {
            return;
        }
        if let Some(newest) = liveness::ready_leader(&self.servers).filter(|newest| *newest != node) {
            self.cover("reads at a leader while another one writes");
            self.propose(newest);
            self.read(node);
        }
        let next = between(&mut self.nemesis.random, Duration::from_micros(100), Duration::from_millis(10));
        self.schedule(next, Event::AskDeposed { node, until });
    }

    /// Targets a leader that has just entered a joint configuration (M03). Either cuts it off from the voters that are
    /// in only one of the two sets, or transfers leadership to an outgoing voter.
    pub(crate) fn strike_a_side(&mut self, leader: usize) {
        let Some(core) = &self.servers[leader].core else { return };
        let configuration = core.configuration();
        let (new, old) = (configuration.leave_joint(), configuration.outgoing());
        let votes_in_old =
            |id: &raft::ServerId| old.iter().any(|s| s.id == *id && s.suffrage == raft::Suffrage::Voter);
        let random = &mut self.nemesis.random;
        let (hands_over, of_new) = (chance(random, 300), chance(random, 500));
        let side: Vec<usize> = (0..self.servers.len())
            .filter(|node| *node != leader)
            .filter(|node| {
                let id = &self.servers[*node].peer.id;
                let (is_new, is_old) = (new.is_voter(id), votes_in_old(id));
                if of_new && !hands_over { is_new && !is_old } else { is_old && !is_new }
            })
            .collect();
        if hands_over {
            if let Some(target) = side.first() {
                self.transfer(leader, Some(*target));
            }
            return;
        }
        self.cover("joint configurations with one side cut off");
        side.into_iter().for_each(|node| self.network.cut(leader, node));
        let timeout = self.options.config.election_timeout;
        let lasts = between(&mut self.nemesis.random, timeout / 2, timeout * 4);
        self.schedule(lasts, Event::Mend);
    }

    /// Targets a lease holder: drops its outgoing messages or, if a server is campaigning, restarts the followers that
    /// back the lease so that they forget it. Returns false if no server holds a lease.
    pub(super) fn challenge_lease(&mut self, lasts: Duration) -> bool {
        let servers = 0..self.servers.len();
        let holds = |world: &Self, node: usize| leases::holds(&world.servers[node], world.now);
        let Some(holder) = servers.clone().find(|node| holds(self, *node)) else { return false };
        let others: Vec<usize> = servers.filter(|node| *node != holder).collect();
        let asks = |node: &usize| {
            self.servers[*node].core.as_ref().is_some_and(|core| core.role() == Role::Candidate)
        };
        let keepers: Vec<usize> = others.iter().copied().filter(|node| !asks(node)).collect();
        if keepers.len() < others.len() {
            self.cover("restarts of followers that back a lease");
            for node in keepers {
                self.crash(node);
                let epoch = self.servers[node].epoch;
                self.schedule(Duration::from_millis(1), Event::Restart { node, epoch });
            }
            return true;
        }
        self.cover("leases challenged");
        let some = chance(&mut self.nemesis.random, 500);
        let deaf = if some { self.nemesis.random.random_range(0..others.len().max(1)) } else { others.len() };
        for (position, other) in others.iter().enumerate() {
            if !some || position == deaf {
                self.network.cuts.insert((holder, *other));
            }
        }
        self.schedule(lasts.max(self.options.config.election_timeout * 3), Event::Mend);
        true
    }
}
