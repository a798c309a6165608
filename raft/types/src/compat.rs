//! Deprecated aliases for items that were renamed; each forwards to its current name. They are hidden from rustdoc.

use crate::{ClusterId, Configuration, Incarnation, Server};

#[doc(hidden)]
#[deprecated = "renamed to `is_valid_name`"]
#[must_use]
pub fn is_plain_name(text: &str) -> bool {
    crate::is_valid_name(text)
}

impl ClusterId {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `UNKNOWN`")]
    pub const UNLEARNED: Self = Self::UNKNOWN;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `bootstrapped`")]
    #[must_use]
    pub const fn founded(random: u64) -> Self {
        Self::bootstrapped(random)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `assigned`")]
    #[must_use]
    pub const fn given(random: u64) -> Self {
        Self::assigned(random)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_bootstrapped`")]
    #[must_use]
    pub const fn is_founded(self) -> bool {
        self.is_bootstrapped()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_assigned`")]
    #[must_use]
    pub const fn is_given(self) -> bool {
        self.is_assigned()
    }
}

impl Configuration {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `with_raw_cluster_id`")]
    #[must_use]
    pub const fn in_epoch(self, cluster_id: u64) -> Self {
        self.with_raw_cluster_id(cluster_id)
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `raw_cluster_id`")]
    #[must_use]
    pub const fn epoch(&self) -> u64 {
        self.raw_cluster_id()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `leave_joint`")]
    #[must_use]
    pub fn settled(&self) -> Self {
        self.leave_joint()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `for_bootstrap`")]
    #[must_use]
    pub fn as_founders(&self) -> Self {
        self.for_bootstrap()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `all_servers`")]
    pub fn everyone(&self) -> impl Iterator<Item = &Server> {
        self.all_servers()
    }

    #[doc(hidden)]
    #[deprecated(note = "renamed to `quorum_sets`")]
    pub fn electorates(&self) -> impl Iterator<Item = &[Server]> {
        self.quorum_sets()
    }
}

impl Incarnation {
    #[doc(hidden)]
    #[deprecated(note = "renamed to `BOOTSTRAP`")]
    pub const FOUNDER: Self = Self::BOOTSTRAP;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `PENDING`")]
    pub const AWAITED: Self = Self::PENDING;

    #[doc(hidden)]
    #[deprecated(note = "renamed to `is_bootstrap`")]
    #[must_use]
    pub const fn is_founder(&self) -> bool {
        self.is_bootstrap()
    }
}
