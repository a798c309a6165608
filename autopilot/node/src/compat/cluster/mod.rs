//! Works with members of earlier releases during an upgrade.

pub(crate) mod policy_support;
pub(crate) mod pushed;
pub(crate) mod reports;
pub(crate) mod responses;

/// The limit for a received batch of proposals. Release 0.1.0 sends longer ones than this release.
pub(crate) const RECEIVED_ENTRIES_MAX: usize = 1024;

/// Speaks for a candidate that cannot be asked to agree to a bootstrap. It bootstraps with exactly the expected servers.
pub(crate) fn bootstrap_objection(candidates: usize, expected: usize) -> Option<&'static str> {
    (candidates != expected)
        .then_some("its version bootstraps only with exactly the expected number of servers")
}
