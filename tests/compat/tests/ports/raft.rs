//! Custom implementations of the Raft library's storage, transport and state machine traits, written against the
//! names in the library's published release. They show that code which uses those names still compiles and works.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use raft::core::{Entry, Peer, Regard, Request, Response, Sequence, SnapshotMeta, Write};
use raft::storage::{LogStore, Recovered, SnapshotSink, SnapshotStore, StorageError};
use raft::transport::{Inbox, Incoming, Responder, SendError, SnapshotState, Transport};
use raft::{Configuration, EntryId, LogIndex, ServerAddress, ServerId, SnapshotWriter, StateMachine};
use tokio::sync::mpsc;

/// Adds up the numbers that are proposed.
#[derive(Debug, Default)]
pub(super) struct Sum(u64);

impl StateMachine for Sum {
    fn apply(&mut self, commands: &[Entry]) -> Vec<Bytes> {
        let mut add = |entry: &Entry| {
            self.0 += String::from_utf8_lossy(&entry.data).parse::<u64>().expect("a number");
            Bytes::from(self.0.to_string())
        };
        commands.iter().map(&mut add).collect()
    }

    fn snapshot(&self) -> SnapshotWriter {
        let sum = self.0;
        Box::new(move |out| write!(out, "{sum}"))
    }

    fn restore(&mut self, state: &mut dyn Read) -> io::Result<()> {
        self.0 = io::read_to_string(state)?.parse().map_err(io::Error::other)?;
        Ok(())
    }

    fn needs_restore(&self) -> bool {
        true
    }

    fn configuration_committed(&mut self, index: LogIndex, configuration: &Configuration) {
        assert!(index > LogIndex::ZERO && configuration.voters_count() > 0);
    }
}

#[derive(Debug, Default)]
pub(super) struct VecLog(Recovered);

impl LogStore for VecLog {
    fn recover(&mut self) -> Result<Recovered, StorageError> {
        Ok(self.0.clone())
    }

    fn write(&mut self, writes: &[Write]) -> Result<(), StorageError> {
        let Recovered { hard_state, base, entries, commit } = &mut self.0;
        for write in writes {
            let Write {
                id: _,
                hard_state: vote,
                reset_to,
                truncate_from,
                entries: new,
                compact_through,
                commit: new_commit,
            } = write.clone();
            *hard_state = vote.unwrap_or_else(|| hard_state.clone());
            if let Some(last) = reset_to {
                (*base, *commit) = (last, LogIndex::ZERO);
                entries.clear();
            }
            entries.retain(|entry| truncate_from.is_none_or(|from| entry.id.index < from));
            entries.extend(new);
            if let Some(through) = compact_through.filter(|through| through.index > base.index) {
                *base = through;
                entries.retain(|entry| entry.id.index > through.index);
            }
            *commit = new_commit.unwrap_or_default().max(*commit);
        }
        Ok(())
    }
}

type Snapshots = BTreeMap<EntryId, (SnapshotMeta, Vec<u8>)>;

/// Keeps every snapshot.
#[derive(Clone, Debug, Default)]
pub(super) struct MapSnapshots(Arc<Mutex<Snapshots>>);

#[derive(Debug)]
struct Sink {
    store: MapSnapshots,
    meta: SnapshotMeta,
    state: Vec<u8>,
}

impl SnapshotStore for MapSnapshots {
    fn create(&self, meta: &SnapshotMeta) -> Result<Box<dyn SnapshotSink>, StorageError> {
        Ok(Box::new(Sink { store: self.clone(), meta: meta.clone(), state: Vec::new() }))
    }

    fn latest(&self) -> Result<Option<SnapshotMeta>, StorageError> {
        Ok(self.0.lock().expect("a poisoned lock").last_key_value().map(|(_, (meta, _))| meta.clone()))
    }

    fn open(&self, last: EntryId) -> Result<(SnapshotMeta, Box<dyn Read + Send>), StorageError> {
        let snapshot = self.0.lock().expect("a poisoned lock").get(&last).cloned();
        let (meta, state) = snapshot.ok_or(StorageError::NoSnapshot { last })?;
        Ok((meta, Box::new(io::Cursor::new(state))))
    }

    fn remove(&self, last: EntryId) -> Result<(), StorageError> {
        self.0.lock().expect("a poisoned lock").remove(&last);
        Ok(())
    }
}

impl io::Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.state.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl SnapshotSink for Sink {
    fn finish(self: Box<Self>) -> Result<SnapshotMeta, StorageError> {
        let Self { store, meta, state } = *self;
        let meta = SnapshotMeta { size: state.len() as u64, ..meta };
        store.0.lock().expect("a poisoned lock").insert(meta.last, (meta.clone(), state));
        Ok(meta)
    }
}

/// The servers of this process, by address.
#[derive(Clone, Debug, Default)]
pub(super) struct Network(Arc<Mutex<BTreeMap<ServerAddress, (Peer, Inbox)>>>);

/// One server's endpoint in the network.
#[derive(Debug)]
pub(super) struct ChannelTransport {
    network: Network,
    address: ServerAddress,
}

impl Network {
    pub(super) fn transport(&self, id: &str) -> ChannelTransport {
        ChannelTransport { network: self.clone(), address: format!("{id}:1").into() }
    }

    fn find(&self, address: &ServerAddress) -> Option<(Peer, Inbox)> {
        self.0.lock().expect("a poisoned lock").get(address).cloned()
    }
}

impl ChannelTransport {
    fn deliver(&self, to: &Peer, sequence: Sequence, wrap: impl FnOnce(Peer, Responder) -> Incoming) {
        let Some((local, inbox)) = self.network.find(&self.address) else { return };
        let (responder, reply) = Responder::new();
        let target = self.network.find(&to.address).filter(|(peer, _)| peer.id == to.id);
        let sent = target.is_some_and(|(_, inbox)| inbox.try_send(wrap(local, responder)).is_ok());
        let from = to.id.clone();
        tokio::spawn(async move {
            let reply = tokio::time::timeout(Duration::from_secs(2), reply).await;
            let _ =
                inbox.send(incoming(from, sequence, reply.ok().and_then(Result::ok).filter(|_| sent))).await;
        });
    }
}

fn incoming(from: ServerId, sequence: Sequence, reply: Option<Response>) -> Incoming {
    match reply {
        Some(response) => Incoming::Response { from, sequence, response },
        None => Incoming::SendFailed { to: from, sequence, reason: SendError::TimedOut },
    }
}

impl Transport for ChannelTransport {
    fn start(&self, local: Peer, inbox: Inbox) {
        self.network.0.lock().expect("a poisoned lock").insert(self.address.clone(), (local, inbox));
    }

    fn local_address(&self) -> ServerAddress {
        self.address.clone()
    }

    fn send(&self, to: &Peer, sequence: Sequence, request: Request, regard: Regard) {
        let regard = Some(regard);
        self.deliver(to, sequence, |from, responder| Incoming::Request { from, request, regard, responder });
    }

    fn send_snapshot(
        &self,
        to: &Peer,
        sequence: Sequence,
        request: Request,
        regard: Regard,
        mut state: SnapshotState,
        _checksum: Option<u64>,
    ) {
        let Request::InstallSnapshot { meta, .. } = request.clone() else { return };
        let (chunks, received) = mpsc::channel(1);
        tokio::task::spawn_blocking(move || {
            let mut bytes = Vec::new();
            let read = state.read_to_end(&mut bytes).map(|_| Bytes::from(bytes));
            let _ = chunks.blocking_send(read);
        });
        self.deliver(to, sequence, |from, responder| Incoming::Snapshot {
            from,
            request,
            regard: Some(regard),
            meta,
            state: received,
            // This transport cannot resume an interrupted transfer.
            wanted: None,
            responder,
        });
    }

    fn retain(&self, _members: &[ServerId]) {}

    fn shutdown(&self) {
        self.network.0.lock().expect("a poisoned lock").remove(&self.address);
    }
}
