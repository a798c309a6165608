//! Server replacement: the operator removes a server that refuses to start on a corrupt disk, and adds a new one.
//!
//! A *lost* server is permanently down.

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
use crate::workload::ClientRequest;

/// How often the operator checks the progress of a replacement.
const POLL_INTERVAL: Duration = Duration::from_millis(300);

impl World {
    /// Marks a server that detected corruption as permanently down, and schedules its replacement.
    pub(super) fn mark_lost(&mut self, node: usize, error: &StorageError) {
        self.trace(|| format!("{} refuses to start: {error}", self.servers[node].peer.id));
        self.record_coverage("servers lost to corruption");
        self.servers[node].permanently_down = true;
        self.schedule(POLL_INTERVAL, Event::ReplaceServer { lost: node, replacement: None });
    }

    /// Whether the cluster is still recovering a server: one has lost its data, or `has_unfinished_repair` holds. No
    /// other server may be removed meanwhile.
    pub(crate) fn is_recovering_server(&self) -> bool {
        self.has_unfinished_repair() || self.servers.iter().any(|server| server.lost_data)
    }

    /// Whether a backup is being restored, a server's new address is not in the configuration yet, a lost server has
    /// not been replaced yet, a member is quarantined, or a corrupt disk will be detected at the next start.
    fn has_unfinished_repair(&self) -> bool {
        let is_corrupted = |disk: &Disk| disk.files.as_ref().is_some_and(Files::is_corrupted);
        self.is_restoring()
            || self.has_quarantined_member()
            || self.servers.iter().any(|server| server.moved && !server.permanently_down)
            || self.servers.iter().any(|server| {
                (server.permanently_down && !server.replaced)
                    || (!server.permanently_down && is_corrupted(&server.disk))
            })
    }

    /// Whether the cluster stays available if these servers never return: the others must be a quorum in every
    /// configuration that any server may still use. Terminated servers count as lost too.
    ///
    /// It is false before the first commit, when only one server may have been bootstrapped, and while a membership
    /// change is in flight, because the change could need a lost server. It is also false while a server is leaving or
    /// being recovered.
    pub(crate) fn can_lose_permanently(&self, nodes: &BTreeSet<usize>) -> bool {
        !self.is_recovering_server() && self.can_lose_during_readmission(nodes)
    }

    /// Like [`World::can_lose_permanently`], but also allows servers that lost their data and are not voters again yet.
    /// The caller must include those in `nodes`.
    pub(super) fn can_lose_during_readmission(&self, nodes: &BTreeSet<usize>) -> bool {
        let nodes = nodes | &self.fleet.terminated;
        let ids: BTreeSet<&ServerId> = nodes.iter().map(|node| &self.servers[*node].peer.id).collect();
        let has_quorum = |configuration: &Configuration| {
            configuration.voters_count() == 0 || is_quorum(configuration, |voter| !ids.contains(voter))
        };
        let all_have_quorum = |disk: &Disk| {
            let mut logged =
                disk.log.entries.iter().chain(disk.queue.iter().flat_map(|write| &write.entries));
            logged.all(|entry| match &entry.kind {
                EntryKind::Configuration(configuration) => has_quorum(configuration),
                EntryKind::Command | EntryKind::Noop | EntryKind::Barrier => true,
            }) && disk.newest_snapshot().is_none_or(|snapshot| has_quorum(&snapshot.meta.configuration))
        };
        let has_committed = !self.checks.committed_log.is_empty();
        let changing =
            self.workload.pending().values().any(|(_, operation)| *operation == ClientRequest::Change);
        has_committed
            && !changing
            && self.fleet.leaving.is_empty()
            && self.leader_has_quorum_without(&nodes)
            && !self.has_unfinished_repair()
            && self.servers.iter().filter(|server| !server.permanently_down).all(|s| all_have_quorum(&s.disk))
    }

    /// Takes the next step of a replacement: removes the lost server, then adds a new one.
    pub(super) fn replace_server(&mut self, lost: usize, mut replacement: Option<usize>) {
        let Some(leader) = liveness::established_leader(&self.servers) else {
            return self.schedule(POLL_INTERVAL, Event::ReplaceServer { lost, replacement });
        };
        let Some(core) = &self.servers[leader].core else { return };
        let committed = core.configuration_index() <= core.commit_index();
        let id = self.servers[lost].peer.id.clone();
        if core.configuration().server(&id).is_some() {
            self.change_membership(leader, ConfigurationChange::RemoveServer { id });
        } else if committed {
            let node = *replacement.get_or_insert(self.servers.len());
            if node == self.servers.len() {
                self.servers.push(self.new_server(node));
                self.start(node);
            }
            let peer = self.servers[node].peer.clone();
            let Some(core) = &self.servers[leader].core else { return };
            let suffrage = core.configuration().server(&peer.id).map(|server| server.suffrage);
            if suffrage == Some(Suffrage::Voter) {
                self.servers[lost].replaced = true;
                return self.record_coverage("servers replaced");
            }
            self.change_membership(
                leader,
                ConfigurationChange::AddVoter { id: peer.id, address: peer.address },
            );
        }
        self.schedule(POLL_INTERVAL, Event::ReplaceServer { lost, replacement });
    }

    /// A server's address after `moves` address changes. Each cluster has its own port range.
    pub(super) fn address(&self, id: &ServerId, moves: u64) -> ServerAddress {
        format!("{id}:{}", 7000 + 10_000 * self.options.cluster + moves).into()
    }

    /// Creates a server with an empty disk, without starting it.
    pub(super) fn new_server(&self, node: usize) -> SimServer {
        let mut server = SimServer::new(node);
        server.peer.address = self.address(&server.peer.id, 0);
        // A planted defect that alters the disk needs the in-memory disk model instead of simulated files.
        let needs_model = self.options.mutant.is_some_and(crate::mutant::Mutant::alters_disk);
        if self.options.real_storage && !needs_model {
            server.disk.files = Some(Files::new(self.options.segment_bytes));
        }
        server
    }
}
