//! Simulates changes to a server's identity: its disk is wiped or rolled back to an older copy, or its address changes.
//!
//! A server that lost its data is
//! *readmitted* once the configuration accepts its new incarnation.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::{EntryKind, HardState, Peer, Role};
use raft::{Configuration, ConfigurationChange, EntryId, ServerAddress, ServerId, Suffrage};

use super::{Event, World};
use crate::check::liveness;
use crate::check::membership::is_quorum;
use crate::disk::Disk;
use crate::random::chance_per_mille;
use crate::server::{LostDisk, SimServer};

/// The only entry of a freshly bootstrapped cluster.
const BOOTSTRAP_ENTRY: EntryId = EntryId::new(1, 1);

/// The share of crashes after which the server changes its address, per mille.
const MOVE_PER_MILLE: u32 = 60;
/// How often the operator checks the address of a moved server.
const ADDRESS_CHECK_INTERVAL: Duration = Duration::from_millis(300);

impl World {
    /// Crashes a server and erases its disk. It stays down until it is started.
    pub fn wipe_disk(&mut self, node: usize) {
        self.crash(node);
        self.trace(|| format!("{} loses its disk", self.servers[node].peer.id));
        self.record_coverage("disks wiped");
        let empty = self.new_server(node).disk;
        let old_disk = &self.servers[node].disk;
        let was_empty = old_disk.hard_state == HardState::default()
            && old_disk.log.last() == EntryId::default()
            && old_disk.newest_snapshot().is_none();
        self.servers[node].wiped |= !was_empty;
        self.spec_checker.record_wipe(node);
        self.swap_disk(node, empty);
    }

    /// Copies a server's disk. Returns `None` if the server is up and runs the production storage code on simulated
    /// files, because the files could change during the copy.
    #[must_use]
    pub fn copy_disk(&mut self, node: usize) -> Option<Disk> {
        if self.servers[node].is_up() && self.servers[node].disk.files.is_some() {
            return None;
        }
        self.spec_checker.record_disk_copy(node);
        Some(self.servers[node].disk.copy())
    }

    /// Crashes a server and replaces its disk with an older copy. It stays down until it is started.
    pub fn roll_back_disk(&mut self, node: usize, copy: Disk) {
        self.crash(node);
        self.trace(|| format!("the disk of {} is rolled back", self.servers[node].peer.id));
        self.record_coverage("disks rolled back");
        self.spec_checker.record_disk_rollback(node);
        self.swap_disk(node, copy);
    }

    fn swap_disk(&mut self, node: usize, disk: Disk) {
        let server = &mut self.servers[node];
        server.lost_disks.push(LostDisk::of(&server.disk));
        server.disk_copy = None;
        server.lost_data = true;
        server.highest_sent_term = raft::Term(0);
        server.highest_term = raft::Term(0);
        server.disk = disk;
    }

    /// Changes the address of a stopped server.
    ///
    /// # Panics
    /// If the server is running.
    pub fn set_address(&mut self, node: usize, address: &str) {
        assert!(!self.servers[node].is_up(), "a server must be down to change its address");
        self.servers[node].peer.address = ServerAddress::from(address);
    }

    /// Decides whether a crashing server restarts at another address, which can make its peers mistake one server for
    /// another (known failure mode M12 in `tests/simulation/catalogue.md`). The cluster must tolerate its absence until
    /// the address is updated.
    pub(crate) fn should_move(&mut self, node: usize) -> bool {
        self.options.autopilot.is_none()
            && chance_per_mille(&mut self.operator_random, MOVE_PER_MILLE)
            && self.can_lose_permanently(&BTreeSet::from([node]))
    }

    /// Gives a server that has just crashed a new address.
    pub(crate) fn move_server(&mut self, node: usize) {
        let server = &self.servers[node];
        // The generation gives a port that this server has not used yet.
        let address = self.address(&server.peer.id, server.generation);
        self.set_address(node, address.as_str());
        self.record_coverage("address changes");
        self.servers[node].moved = true;
        self.schedule(ADDRESS_CHECK_INTERVAL, Event::UpdateAddress { node });
    }

    /// The operator updates a moved server's address in the configuration. This repeats, because a change from before
    /// the move may still take effect.
    pub(super) fn update_address(&mut self, node: usize) {
        if self.servers[node].permanently_down {
            return;
        }
        self.schedule(ADDRESS_CHECK_INTERVAL, Event::UpdateAddress { node });
        let Some(leader) = liveness::established_leader(&self.servers) else { return };
        let Some(core) = &self.servers[leader].core else { return };
        let Peer { id, address } = self.servers[node].peer.clone();
        let member = core.configuration().server(&id).filter(|member| member.address != address);
        let is_settled =
            core.configuration_index() <= core.commit_index() && !core.configuration().is_joint();
        match member.map(|member| member.suffrage) {
            Some(Suffrage::Voter) => {
                self.change_membership(leader, ConfigurationChange::AddVoter { id, address });
            }
            Some(Suffrage::Nonvoter) => {
                self.change_membership(leader, ConfigurationChange::AddNonvoter { id, address });
            }
            None if is_settled => self.servers[node].moved = false,
            None => {}
        }
    }

    /// Whether this server's disk can safely be wiped now. The cluster must tolerate losing this server together with
    /// all servers that await readmission, and the wiped server must not be mistaken for an initial voter.
    pub(crate) fn can_wipe(&self, node: usize) -> bool {
        let lost_data = (0..self.servers.len()).filter(|other| self.servers[*other].lost_data);
        self.can_lose_during_readmission(&lost_data.chain([node]).collect())
            && !self.could_pass_as_initial_voter(node)
    }

    /// Whether this server, once wiped, could be mistaken for an initial voter. That happens if an initial voter whose
    /// log has at most the bootstrap entry requests its vote. The wiped server would grant the vote and count as an
    /// initial voter from then on, because initial voters have no incarnation of their own.
    fn could_pass_as_initial_voter(&self, node: usize) -> bool {
        let ends_at =
            |server: &SimServer, at: EntryId| server.disk.log.last() == at || server.log.last() == at;
        let is_bootstrapping = |(other, server): (usize, &SimServer)| {
            other != node
                && (ends_at(server, BOOTSTRAP_ENTRY)
                    || (other < self.options.voters && ends_at(server, EntryId::default())))
        };
        self.servers.iter().enumerate().any(is_bootstrapping)
    }

    /// Whether this server's disk can safely be rolled back to `copy`. A rollback keeps the incarnation and may go
    /// undetected, so the data that it loses must not let any server win an election or commit.
    ///
    /// So in every configuration that may still be used, there must be no quorum made up of this server and the servers
    /// that lack its last entry or the highest term that it has sent.
    pub(crate) fn can_roll_back(&self, node: usize, copy: &Disk) -> bool {
        let last = self.servers[node].disk.log.last();
        let term = self.servers[node].highest_sent_term;
        let is_caught_up = |disk: &Disk| {
            let in_snapshot = disk.newest_snapshot().is_some_and(|snapshot| snapshot.meta.last >= last);
            disk.hard_state.term >= term && (in_snapshot || disk.log.contains(last))
        };
        let is_behind = |id: &ServerId| {
            let server = self.servers.iter().enumerate().find(|(_, server)| server.peer.id == *id);
            server.is_none_or(|(other, server)| {
                other == node || server.permanently_down || !is_caught_up(&server.disk)
            })
        };
        let safe = |configuration: &Configuration| {
            configuration.voters_count() == 0 || !is_quorum(configuration, is_behind)
        };
        let all_safe = |disk: &Disk| {
            let queued = disk.queue.iter().flat_map(|write| &write.entries);
            disk.log.entries.iter().chain(queued).all(|entry| match &entry.kind {
                EntryKind::Configuration(configuration) => safe(configuration),
                EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => true,
            }) && disk.newest_snapshot().is_none_or(|snapshot| safe(&snapshot.meta.configuration))
        };
        let disks = self.servers.iter().filter(|server| !server.permanently_down).map(|server| &server.disk);
        !self.servers.iter().any(|server| server.lost_data)
            && self.can_wipe(node)
            && copy.hard_state.incarnation == self.servers[node].disk.hard_state.incarnation
            && copy.log.last() > BOOTSTRAP_ENTRY
            && disks.chain([copy]).all(all_safe)
    }

    /// Clears `lost_data` for servers that were readmitted, or that caught up after an undetected rollback.
    pub(crate) fn update_readmissions(&mut self) {
        let Some(leader) = liveness::established_leader(&self.servers) else { return };
        let Some(core) = &self.servers[leader].core else { return };
        if core.role() != Role::Leader || core.configuration_index() > core.commit_index() {
            return;
        }
        let members = core.configuration().clone();
        // Until the leader has noticed the new disk, it would give a vote to the lost one.
        let is_mistaken = |server: &&SimServer| {
            let known = core.follower(server.id()).and_then(|follower| follower.incarnation);
            known.is_some_and(|known| known != server.disk.hard_state.incarnation)
        };
        let mistaken: Vec<ServerId> =
            self.servers.iter().filter(is_mistaken).map(|it| it.id().clone()).collect();
        let (mut readmitted, mut undetected) = (0, 0);
        for server in self.servers.iter_mut().filter(|server| server.lost_data && server.core.is_some()) {
            let incarnation = server.disk.hard_state.incarnation;
            let is_admitted = members.server(&server.peer.id).is_none_or(|member| match member.suffrage {
                Suffrage::Voter => member.incarnation == incarnation,
                Suffrage::Nonvoter => member.incarnation.is_bootstrap() && !mistaken.contains(&member.id),
            });
            let rolled_back = server.lost_disks.last().filter(|old| old.incarnation == incarnation);
            let is_caught_up = |old: &LostDisk| {
                let in_snapshot = server
                    .disk
                    .newest_snapshot()
                    .is_some_and(|snapshot| snapshot.meta.last >= old.log.last());
                server.disk.hard_state.term >= old.term
                    && (in_snapshot || server.disk.log.contains(old.log.last()))
            };
            // An undetected rollback keeps the same incarnation.
            if is_admitted
                && server.disk.hard_state.term.0 > 0
                && !server.lost_disks.iter().any(|old| old.incarnation == incarnation)
            {
                server.lost_data = false;
                readmitted += 1;
            } else if rolled_back.is_some_and(is_caught_up) {
                server.lost_data = false;
                undetected += 1;
            }
        }
        for _ in 0..undetected {
            self.record_coverage("undetected disk rollbacks");
        }
        for _ in 0..readmitted {
            self.record_coverage("servers readmitted");
        }
    }

    /// Whether the leader's configuration is committed, and has a quorum of voters without `nodes`. A voter counts only
    /// if its disk holds a term and the expected incarnation. This leaves out an initial voter that never stored
    /// anything or that started after the first election, which cannot vote until it is readmitted.
    pub(crate) fn leader_has_quorum_without(&self, nodes: &BTreeSet<usize>) -> bool {
        let Some(leader) = liveness::established_leader(&self.servers) else { return false };
        let Some(core) = &self.servers[leader].core else { return false };
        let members = core.configuration();
        let committed = core.configuration_index() <= core.commit_index();
        committed
            && is_quorum(members, |id| {
                let expected = members.server(id).map(|member| member.incarnation);
                self.servers.iter().enumerate().any(|(other, server)| {
                    !nodes.contains(&other)
                        && server.peer.id == *id
                        && server.disk.hard_state.term.0 > 0
                        && Some(server.disk.hard_state.incarnation) == expected
                })
            })
    }
}
