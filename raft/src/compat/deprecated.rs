//! Deprecated aliases for items that were renamed or moved; each forwards to its current name. They are hidden from
//! rustdoc.

#[cfg(feature = "tokio")]
use std::ops::RangeInclusive;

use crate::core::{ExpectedPeer, Features, Peer, RaftCore, SnapshotMeta};
#[cfg(feature = "tls")]
use crate::transport::tls::{MutualTls, TlsLayer};
#[cfg(feature = "tokio")]
use crate::transport::{ByteStream, MemoryNetwork};
use crate::{EntryId, ServerId, Term};

pub(crate) mod core {
    #[doc(hidden)]
    #[deprecated = "renamed to `ExpectedPeer`"]
    pub type Regard = crate::core::ExpectedPeer;
}

pub(crate) mod storage {
    #[doc(hidden)]
    #[deprecated = "moved to `raft::testing`"]
    pub use crate::testing::{Always, CrashChoice, Kept, LostPages, MemoryFileSystem, Torn};
}

#[cfg(feature = "tokio")]
pub(crate) mod telemetry {
    #[doc(hidden)]
    #[deprecated = "renamed to `METRICS`"]
    pub use crate::telemetry::METRICS as FIGURES;
    #[doc(hidden)]
    #[deprecated = "renamed to `MetricDescription`"]
    pub type Figure = crate::telemetry::MetricDescription;
}

#[cfg(feature = "tokio")]
pub(crate) mod transport {
    #[doc(hidden)]
    #[deprecated = "renamed to `Handshake`"]
    pub type Opening = crate::transport::Handshake;
    #[doc(hidden)]
    #[deprecated = "renamed to `ResumeOffset`"]
    pub type Wanted = crate::transport::ResumeOffset;
}

#[cfg(feature = "tls")]
pub(crate) mod tls {
    #[doc(hidden)]
    #[deprecated = "renamed to `read_ca_certificates`"]
    pub fn read_authorities(
        path: impl AsRef<std::path::Path>,
    ) -> Result<tokio_rustls::rustls::RootCertStore, crate::transport::tls::TlsError> {
        crate::transport::tls::read_ca_certificates(path)
    }
}

#[cfg(feature = "tokio")]
impl ByteStream {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_authenticated_ids`")]
    #[must_use]
    pub fn with_proven_ids(self, ids: Vec<ServerId>) -> Self {
        self.with_authenticated_ids(ids)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `authenticated_ids`")]
    #[must_use]
    pub fn proven_ids(&self) -> Option<&[ServerId]> {
        self.authenticated_ids()
    }
}

#[cfg(feature = "tokio")]
impl MemoryNetwork {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `inject_faults`")]
    pub fn weather(&self, seed: u64, milliseconds: RangeInclusive<u64>, loss_permille: u32) {
        self.inject_faults(seed, milliseconds, loss_permille);
    }
}

#[cfg(feature = "tls")]
impl TlsLayer {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_reload`")]
    #[must_use]
    pub fn renewed_by(self, current: impl Fn() -> MutualTls + Send + Sync + 'static) -> Self {
        self.with_reload(current)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `allow_plaintext`")]
    #[must_use]
    pub const fn or_plain(self) -> Self {
        self.allow_plaintext()
    }
}

impl SnapshotMeta {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_valid_in`")]
    #[must_use]
    pub fn is_sound_in(&self, term: Term) -> bool {
        self.is_valid_in(term)
    }
}

impl Features {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `DIVERGED`")]
    pub const LEFT_BEHIND: Self = Self::DIVERGED;
}

impl RaftCore {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `accepts_cluster`")]
    #[must_use]
    pub fn listens_to(&self, expected_peer: Option<ExpectedPeer>) -> bool {
        self.accepts_cluster(expected_peer)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `accepts_sender`")]
    #[must_use]
    pub fn hears(&self, from: &ServerId, expected_peer: Option<ExpectedPeer>) -> bool {
        self.accepts_sender(from, expected_peer)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `accepts_peer`")]
    #[must_use]
    pub fn hears_peer(&self, from: &Peer, expected_peer: Option<ExpectedPeer>) -> bool {
        self.accepts_peer(from, expected_peer)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `should_roll_back`")]
    #[must_use]
    pub fn takes_back(&self, last: EntryId) -> bool {
        self.should_roll_back(last)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_abandoning_restore`")]
    #[must_use]
    pub fn is_leaving(&self) -> bool {
        self.is_abandoning_restore()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_transferring_leadership`")]
    #[must_use]
    pub const fn is_handing_over(&self) -> bool {
        self.is_transferring_leadership()
    }
}
