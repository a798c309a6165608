//! The known servers of other clusters, and the membership changes that wait to learn a new server's cluster.

use std::collections::BTreeMap;

use raft_types::{ClusterId, ServerId, Time};

use crate::core::{Input, Sequence};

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
