//! Server replacement: the operator removes a server that refuses to start on a corrupt disk, and adds a new one.

use std::collections::BTreeSet;
use std::time::Duration;

use raft::core::EntryKind;
use raft::storage::StorageError;
use raft::{Configuration, ConfigurationChange, ServerAddress, ServerId, Suffrage};

use super::{Event, World};
use crate::check::liveness;
use crate::check::membership::is_quorum;
use crate::disk::Disk;
use crate::disk::files::Files;
use crate::server::SimServer;
use crate::workload::Asked;

/// How often the operator checks the progress of a replacement.
const EVERY: Duration = Duration::from_millis(300);

impl World {
    /// Marks a server that detected corruption as permanently down, and schedules its replacement.
    pub(super) fn lose(&mut self, node: usize, error: &StorageError) {
        self.trace(|| format!("{} refuses to start: {error}", self.servers[node].peer.id));
        self.cover("servers lost to corruption");
        self.servers[node].lost = true;
        self.schedule(EVERY, Event::Operate { lost: node, fresh: None });
    }

    /// Whether a server that is lost, or will be at its next start, may still be a member. No other server may be
    /// removed meanwhile.
    pub(crate) fn is_replacing(&self) -> bool {
        self.is_repairing() || self.servers.iter().any(|server| server.forgot)
    }

    fn is_repairing(&self) -> bool {
        let rotten = |disk: &Disk| disk.files.as_ref().is_some_and(Files::is_rotten);
        self.is_restoring()
            || self.servers.iter().any(|server| server.moved && !server.lost)
            || self
                .servers
                .iter()
                .any(|server| (server.lost && !server.replaced) || (!server.lost && rotten(&server.disk)))
    }

    /// Whether the cluster stays available if these servers never return: the others must be a quorum in every
    /// configuration that any server may still use. It is false before the first commit, when only one server may be
    /// bootstrapped, and while a change is in flight, which could need a lost server. Terminated and leaving servers do
    /// not count.
    pub(crate) fn can_lose(&self, nodes: &BTreeSet<usize>) -> bool {
        !self.is_replacing() && self.can_do_without(nodes)
    }

    /// Like [`World::can_lose`], but allows servers that await readmission, provided that they are in `nodes`.
    pub(super) fn can_do_without(&self, nodes: &BTreeSet<usize>) -> bool {
        let nodes = nodes | &self.fleet.gone;
        let ids: BTreeSet<&ServerId> = nodes.iter().map(|node| &self.servers[*node].peer.id).collect();
        let enough = |configuration: &Configuration| {
            configuration.voters_count() == 0 || is_quorum(configuration, |voter| !ids.contains(voter))
        };
        let in_logs = |disk: &Disk| {
            let mut logged =
                disk.log.entries.iter().chain(disk.queue.iter().flat_map(|write| &write.entries));
            logged.all(|entry| match &entry.kind {
                EntryKind::Configuration(configuration) => enough(configuration),
                EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => true,
            }) && disk.newest().is_none_or(|snapshot| enough(&snapshot.meta.configuration))
        };
        let begun = !self.checks.commit.is_empty();
        let changing = self.workload.pending().values().any(|(_, asked)| *asked == Asked::Change);
        begun
            && !changing
            && self.fleet.leaving.is_empty()
            && self.others_count(&nodes)
            && !self.is_repairing()
            && self.servers.iter().filter(|server| !server.lost).all(|s| in_logs(&s.disk))
    }

    /// Takes the next step of a replacement: removes the lost server, then adds a new one.
    pub(super) fn operate(&mut self, lost: usize, mut fresh: Option<usize>) {
        let Some(leader) = liveness::ready_leader(&self.servers) else {
            return self.schedule(EVERY, Event::Operate { lost, fresh });
        };
        let Some(core) = &self.servers[leader].core else { return };
        let committed = core.configuration_index() <= core.commit_index();
        let id = self.servers[lost].peer.id.clone();
        if core.configuration().server(&id).is_some() {
            self.change(leader, ConfigurationChange::RemoveServer { id });
        } else if committed {
            let number = *fresh.get_or_insert(self.servers.len());
            if number == self.servers.len() {
                self.servers.push(self.new_server(number));
                self.start(number);
            }
            let peer = self.servers[number].peer.clone();
            let Some(core) = &self.servers[leader].core else { return };
            let suffrage = core.configuration().server(&peer.id).map(|server| server.suffrage);
            if suffrage == Some(Suffrage::Voter) {
                self.servers[lost].replaced = true;
                return self.cover("servers replaced");
            }
            self.change(leader, ConfigurationChange::AddVoter { id: peer.id, address: peer.address });
        }
        self.schedule(EVERY, Event::Operate { lost, fresh });
    }

    /// A server's address after `moves` address changes. Each cluster has its own port range.
    pub(super) fn address(&self, id: &ServerId, moves: u64) -> ServerAddress {
        format!("{id}:{}", 7000 + 10_000 * self.options.cluster + moves).into()
    }

    /// Creates a server with an empty disk, without starting it.
    pub(super) fn new_server(&self, number: usize) -> SimServer {
        let mut server = SimServer::new(number);
        server.peer.address = self.address(&server.peer.id, 0);
        let spoils = self.options.mutant.is_some_and(crate::mutant::Mutant::spoils_disk);
        if self.options.files && !spoils {
            server.disk.files = Some(Files::new(self.options.segment_bytes));
        }
        server
    }
}
