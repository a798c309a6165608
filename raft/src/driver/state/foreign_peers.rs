//! The known servers of other clusters, and the requests that wait to learn a server's cluster.

use std::collections::BTreeMap;

use raft_types::{ClusterId, ServerId, Time};
use tokio::sync::oneshot;

use crate::core::{Input, Peer, Sequence};
use crate::error::IdentifyError;

/// Sequence numbers from here on belong to probes and identifications, which the core does not see.
pub(in crate::driver) const PROBE_SEQUENCES: u64 = 1 << 63;

pub(in crate::driver) type IdentifyReply = oneshot::Sender<Result<bool, IdentifyError>>;

/// Known servers of other clusters, and the probes in flight.
#[derive(Default)]
pub(in crate::driver) struct ForeignPeers {
    /// The cluster id of each such server, if it sent one.
    pub(in crate::driver) known: BTreeMap<ServerId, Option<ClusterId>>,
    /// The members that may still be learning the cluster id, and when a request of each was first rejected for lacking
    /// it. A member whose state came from a leader without an id learns the id from that rejection.
    pub(in crate::driver) learning: BTreeMap<ServerId, Time>,
    /// Membership changes that wait for a probe response, by the sequence number of the probe.
    pub(in crate::driver) probes: BTreeMap<Sequence, Probe>,
    /// The calls of `Raft::identify` that wait for a response.
    pub(in crate::driver) identifying: BTreeMap<Sequence, (Peer, IdentifyReply)>,
    /// The servers whose last identification was rejected, least recently called first.
    pub(in crate::driver) rejections: Vec<Rejection>,
}

pub(in crate::driver) struct Rejection {
    pub(in crate::driver) server: Peer,
    /// When the first of the consecutive rejections arrived.
    pub(in crate::driver) since: Time,
    pub(in crate::driver) retry_at: Time,
}

pub(in crate::driver) struct Probe {
    /// The deadline for the response.
    pub(in crate::driver) until: Time,
    /// The membership change that waits for it.
    pub(in crate::driver) change: Input,
    /// The server being probed.
    pub(in crate::driver) to: ServerId,
    /// The servers already probed.
    pub(in crate::driver) probed: Vec<ServerId>,
}

impl ForeignPeers {
    /// The earliest probe deadline.
    pub(in crate::driver) fn next_wake(&self) -> Time {
        self.probes.values().map(|probe| probe.until).min().unwrap_or(Time::NEVER)
    }
}
