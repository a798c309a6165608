//! The settings of a leader election without a log, and their validation.

use std::time::Duration;

use thiserror::Error;

use crate::config::ConfigError;

/// The upper limit for timeouts, so that time arithmetic cannot overflow.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The lower limit for timeouts. The timer ticks at a tenth of the heartbeat timeout.
const HEARTBEAT_TIMEOUT_MIN: Duration = Duration::from_millis(10);

/// One server's election settings. Timeouts range from 10 ms to 365 days and should be the same on all
/// servers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ElectionConfig {
    /// The name of this server among the peers, usually the address at which it takes requests.
    pub id: String,
    /// All servers in the election, including this one.
    pub peers: Vec<String>,
    /// No leader is elected with fewer peers than this. Default 0. It keeps a partitioned server whose peer
    /// list has shrunk from electing itself.
    pub minimum_quorum: usize,
    /// A follower becomes a candidate after this long without a heartbeat, times a random factor of 1 to 2.
    /// Default 6 s. A leader sends three heartbeats per timeout.
    pub heartbeat_timeout: Duration,
    /// A candidate retries after this long, times a random factor of 1 to 2. Default 6 s.
    pub election_timeout: Duration,
    /// A leader steps down after this long without responses from a majority. Zero, the default, stands for
    /// `heartbeat_timeout`. It cannot be shorter, and with a longer one, two leaders may overlap by the difference.
    pub leader_quorum_timeout: Duration,
    /// The request timeout. Default 3 s.
    pub network_timeout: Duration,
}

/// An invalid election configuration.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ElectionError {
    /// The list of peers is empty.
    #[error("the peer list is empty; it must name every server, including {id}")]
    NoPeers {
        /// This server.
        id: String,
    },
    /// The list of peers lacks this server.
    #[error("{id} is not among its peers; to leave the election, stop it")]
    NotAPeer {
        /// This server.
        id: String,
    },
    /// A peer has no name.
    #[error("a peer has an empty name")]
    EmptyName,
    /// The peer list contains a duplicate.
    #[error("{peer} is among the peers twice")]
    PeerTwice {
        /// The name that is listed twice.
        peer: String,
    },
    /// A timeout is out of bounds.
    #[error(transparent)]
    Timeout(#[from] ConfigError),
}

impl ElectionConfig {
    /// Creates a configuration with the defaults of the Go library mailgun/holster, except that leaders do not overlap.
    pub fn new(id: impl Into<String>, peers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self {
            id: id.into(),
            peers: peers.into_iter().map(Into::into).collect(),
            minimum_quorum: 0,
            heartbeat_timeout: Duration::from_secs(6),
            election_timeout: Duration::from_secs(6),
            leader_quorum_timeout: Duration::ZERO,
            network_timeout: Duration::from_secs(3),
        }
    }

    pub(super) const fn quorum_timeout(&self) -> Duration {
        if self.leader_quorum_timeout.is_zero() { self.heartbeat_timeout } else { self.leader_quorum_timeout }
    }

    pub(super) fn validate(&self) -> Result<(), ElectionError> {
        check_peers(&self.id, &self.peers)?;
        let timeouts = [
            ("heartbeat_timeout", self.heartbeat_timeout),
            ("election_timeout", self.election_timeout),
            ("leader_quorum_timeout", self.quorum_timeout()),
            ("network_timeout", self.network_timeout),
        ];
        for (name, timeout) in timeouts {
            if !(HEARTBEAT_TIMEOUT_MIN..=DURATION_MAX).contains(&timeout) {
                return Err(ConfigError { name, bound: "10 ms to 365 days" }.into());
            }
        }
        if self.quorum_timeout() < self.heartbeat_timeout {
            let bound = "at least heartbeat_timeout";
            return Err(ConfigError { name: "leader_quorum_timeout", bound }.into());
        }
        Ok(())
    }
}

/// Validates the peer list of server `id`.
pub(super) fn check_peers(id: &str, peers: &[String]) -> Result<(), ElectionError> {
    if peers.is_empty() {
        return Err(ElectionError::NoPeers { id: id.to_owned() });
    }
    if peers.iter().any(String::is_empty) {
        return Err(ElectionError::EmptyName);
    }
    if let Some(duplicate) = (1..peers.len()).find(|at| peers[..*at].contains(&peers[*at])) {
        return Err(ElectionError::PeerTwice { peer: peers[duplicate].clone() });
    }
    if !peers.iter().any(|peer| peer == id) {
        return Err(ElectionError::NotAPeer { id: id.to_owned() });
    }
    Ok(())
}
