//! An in-memory transport whose traffic a test observes, drops or forges.

use std::sync::{Arc, Mutex};

use raft::core::{ExpectedPeer, Peer, Request, Sequence};
use raft::transport::{Inbox, Incoming, MemoryNetwork, MemoryTransport, SnapshotState, Transport};
use raft::{ServerAddress, ServerId};

use super::address;

type Filter = Box<dyn Fn(&Peer, Sequence, &Request) -> bool + Send>;

/// Clones share their state.
#[derive(Clone)]
pub(crate) struct HookedTransport {
    inner: MemoryTransport,
    inbox: Arc<Mutex<Option<Inbox>>>,
    filter: Arc<Mutex<Filter>>,
    /// The states of the snapshots that the filter dropped.
    pub(crate) dropped_snapshots: Arc<Mutex<Vec<SnapshotState>>>,
}

impl HookedTransport {
    pub(crate) fn new(network: &MemoryNetwork, id: &str) -> Self {
        Self {
            inner: network.transport(address(id)),
            inbox: Arc::default(),
            filter: Arc::new(Mutex::new(Box::new(|_, _, _| true))),
            dropped_snapshots: Arc::default(),
        }
    }

    /// From now on, silently drops the outgoing requests for which `filter` returns false.
    pub(crate) fn set_filter(&self, filter: impl Fn(&Peer, Sequence, &Request) -> bool + Send + 'static) {
        *self.filter.lock().unwrap() = Box::new(filter);
    }

    /// Delivers a message to the server.
    pub(crate) fn inject(&self, incoming: Incoming) {
        let inbox = self.inbox.lock().unwrap().clone().unwrap();
        assert!(inbox.try_send(incoming).is_ok(), "the inbox is full");
    }
}

impl Transport for HookedTransport {
    fn start(&self, local: Peer, inbox: Inbox) {
        *self.inbox.lock().unwrap() = Some(inbox.clone());
        self.inner.start(local, inbox);
    }

    fn local_address(&self) -> ServerAddress {
        self.inner.local_address()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, expected_peer: ExpectedPeer) {
        if self.filter.lock().unwrap()(to, sequence, &request) {
            self.inner.send(to, sequence, request, expected_peer);
        }
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        expected_peer: ExpectedPeer,
        state: SnapshotState,
        checksum: Option<u64>,
    ) {
        if self.filter.lock().unwrap()(to, sequence, &request) {
            self.inner.send_snapshot(to, sequence, request, expected_peer, state, checksum);
        } else {
            self.dropped_snapshots.lock().unwrap().push(state);
        }
    }

    fn retain(&self, members: &[ServerId]) {
        self.inner.retain(members);
    }

    fn shutdown(&self) {
        *self.inbox.lock().unwrap() = None;
        self.inner.shutdown();
    }
}
