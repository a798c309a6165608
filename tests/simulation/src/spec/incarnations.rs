//! Maps the simulator's servers to the nodes of the executable Raft specification. Each incarnation is a separate node.
//!
//! A wiped server becomes a new node with an empty log, which is in no configuration. The old node never acts again,
//! but the messages that it sent still count. Adding the server back removes one node and adds another. So the
//! specification needs no rule about incarnations: it is enough that no server mistakes one node for another.

use std::collections::{BTreeMap, BTreeSet};

use raft::{Configuration, Incarnation, Server, ServerId, Suffrage};

use super::{Members, Node, Nodes};

/// The maximum number of nodes in the specification.
pub(super) const NODES_MAX: usize = 64;
/// Node numbers below this are reserved: a server's bootstrap incarnation has the server's own number.
const BOOTSTRAP_NODES: usize = 24;

/// The mapping between servers and nodes.
#[derive(Debug)]
pub(super) struct Incarnations {
    nodes: BTreeMap<(usize, Incarnation), Node>,
    /// The current node of each server, unless it is the bootstrap incarnation.
    current: BTreeMap<usize, Node>,
    /// The server of each node.
    owners: BTreeMap<Node, usize>,
    /// The servers whose bootstrap incarnation was wiped.
    wiped: BTreeSet<usize>,
    next: Node,
}

impl Default for Incarnations {
    fn default() -> Self {
        Self {
            nodes: BTreeMap::new(),
            current: BTreeMap::new(),
            owners: BTreeMap::new(),
            wiped: BTreeSet::new(),
            next: BOOTSTRAP_NODES,
        }
    }
}

/// The number in a server id such as `s0` or `s1`.
pub(super) fn number_of(id: &ServerId) -> usize {
    id.as_str().get(1..).and_then(|number| number.parse().ok()).unwrap_or(BOOTSTRAP_NODES - 1)
}

impl Incarnations {
    /// Whether the node numbers are used up, so that checking cannot continue.
    pub(super) const fn is_full(&self) -> bool {
        self.next >= NODES_MAX
    }

    /// The server's current node.
    pub(super) fn current(&self, server: usize) -> Node {
        self.current.get(&server).copied().unwrap_or(server)
    }

    /// The server that a node belongs to.
    pub(super) fn owner(&self, node: Node) -> usize {
        self.owners.get(&node).copied().unwrap_or(node)
    }

    fn allocate(&mut self, server: usize) -> Node {
        let node = self.next.min(NODES_MAX - 1);
        self.next = (self.next + 1).min(NODES_MAX);
        self.owners.insert(node, server);
        node
    }

    /// The node of a server id and an incarnation.
    pub(super) fn node_of(&mut self, id: &ServerId, incarnation: Incarnation) -> Node {
        let server = number_of(id);
        if incarnation.is_bootstrap() {
            return server;
        }
        if let Some(known) = self.nodes.get(&(server, incarnation)) {
            return *known;
        }
        let node = self.allocate(server);
        self.nodes.insert((server, incarnation), node);
        node
    }

    /// Allocates a node for a server that lost its data. Its incarnation is not known yet.
    pub(super) fn record_wipe(&mut self, server: usize) -> Node {
        let node = self.allocate(server);
        self.wiped.insert(server);
        self.current.insert(server, node);
        node
    }

    /// Records that a server starts a new incarnation. Returns its previous and its new node.
    pub(super) fn record_new_incarnation(&mut self, server: usize, incarnation: Incarnation) -> (Node, Node) {
        let old = self.current(server);
        let is_unassigned = old >= BOOTSTRAP_NODES && !self.nodes.values().any(|node| *node == old);
        let new = if is_unassigned { old } else { self.allocate(server) };
        self.nodes.insert((server, incarnation), new);
        self.current.insert(server, new);
        (old, new)
    }

    /// Records the incarnation that a restarting server finds on its disk; a newer one may not have been durable.
    /// Returns its previous and its new node.
    pub(super) fn record_restart(&mut self, server: usize, incarnation: Incarnation) -> (Node, Node) {
        let old = self.current(server);
        let new = match self.nodes.get(&(server, incarnation)) {
            Some(known) => *known,
            None if incarnation.is_bootstrap() && !self.wiped.contains(&server) => server,
            None => old,
        };
        self.current.insert(server, new);
        (old, new)
    }

    /// Translates a configuration for the specification. Incarnations matter only for voters.
    pub(super) fn members(&mut self, configuration: &Configuration) -> Members {
        let mut voters = |servers: &[Server]| {
            let voters = servers.iter().filter(|server| server.suffrage == Suffrage::Voter);
            Nodes::of(voters.map(|server| self.node_of(&server.id, server.incarnation)))
        };
        let (incoming, outgoing) = (voters(configuration.servers()), voters(configuration.outgoing()));
        let learners = configuration.servers().iter().filter(|server| server.suffrage == Suffrage::Nonvoter);
        Members {
            voters: incoming,
            outgoing,
            learners: Nodes::of(learners.map(|server| number_of(&server.id))),
        }
    }
}
