//! The codes that this crate reports to operators. `docs/reference/reasons.md` is generated from their comments.

// Table: autopilot

/// Alarm: the openraft leader has stopped completing quorum reads and applying entries.
/// Remedy: check its network, its storage and the other voters.
pub(crate) const LEADER_UNCONFIRMED: &str = "leader-unconfirmed";
