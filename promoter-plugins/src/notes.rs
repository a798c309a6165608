//! The codes that this crate reports to operators. `docs/reference/reasons.md` is generated from their comments.

// Table: policies

/// No server is eligible to vote, so the current voters are kept.
/// Remedy: add servers that are not read replicas.
pub(crate) const NO_VOTERS: &str = "no-voters";
/// A policy leaves no failure tolerance although the healthy servers could provide it, or an unfinished upgrade limits it.
/// Remedy: raise `--target-voters`, finish the upgrade or add servers, as the message says.
pub(crate) const POLICY_LIMITS_TOLERANCE: &str = "policy-limits-tolerance";
/// Servers are tagged as read replicas, but can be promoted.
/// Remedy: run `set-config --read-replicas`.
pub(crate) const READ_REPLICA_IGNORED: &str = "read-replica-ignored";
/// A voter target of 0 is ignored.
/// Remedy: correct `--target-voters`.
pub(crate) const TARGET_ZERO: &str = "target-zero";
/// The voter target exceeds the number of eligible servers.
/// Remedy: add servers, or lower `--target-voters`.
pub(crate) const TARGET_ABOVE_SERVERS: &str = "target-above-servers";
/// The voter target is even, and is rounded up.
/// Remedy: choose an odd target.
pub(crate) const TARGET_EVEN: &str = "target-even";
/// No server has the zone tag.
/// Remedy: tag the servers, or correct `--redundancy-zone-tag`.
pub(crate) const ZONE_UNKNOWN: &str = "zone-unknown";
/// Some servers have no zone, so each counts as its own.
/// Remedy: tag them.
pub(crate) const ZONE_MISSING: &str = "zone-missing";
/// All servers are in one zone, whose outage stops the cluster.
/// Remedy: use three zones.
pub(crate) const ZONE_SINGLE: &str = "zone-single";
/// The number of zones is even, so one has more voters; with two zones, its outage loses quorum.
/// Remedy: add a zone.
pub(crate) const ZONE_EVEN: &str = "zone-even";
/// The names of two failure domains differ only in case or punctuation.
/// Remedy: if they are one, spell it the same everywhere.
pub(crate) const ZONE_SIMILAR: &str = "zone-similar";
/// No server has one of the tags to spread over.
/// Remedy: tag the servers, or correct `--spread`.
pub(crate) const SPREAD_UNKNOWN: &str = "spread-unknown";
/// The upgrade has halted, because the canary failed.
/// Remedy: roll back with `--upgrade-target-version`, or continue with `--resume-upgrade`.
pub(crate) const UPGRADE_HALTED: &str = "upgrade-halted";
/// No server has the version tag.
/// Remedy: tag the servers, or correct `--upgrade-version-tag`.
pub(crate) const VERSION_UNKNOWN: &str = "version-unknown";
/// Some servers have no version.
/// Remedy: tag them.
pub(crate) const VERSION_MISSING: &str = "version-missing";
/// Some versions cannot be ordered.
/// Remedy: use versions such as 1.4.0, or set `--upgrade-target-version`.
pub(crate) const VERSION_INVALID: &str = "version-invalid";
/// No server runs the target version.
/// Remedy: start some, or change `--upgrade-target-version`.
pub(crate) const VERSION_TARGET_UNKNOWN: &str = "version-target-unknown";
/// Some servers are newer than the target version.
/// Remedy: to upgrade, run `set-config --upgrade-target-version ''`.
pub(crate) const VERSION_PINNED: &str = "version-pinned";
/// A server leads although another is preferred, and not merely because of `--leader-settle`.
/// Remedy: remove the cause in the message.
pub(crate) const LEADER_IGNORED: &str = "leader-ignored";
/// A leader is both preferred and avoided, so both settings are ignored for it.
/// Remedy: remove one of them.
pub(crate) const LEADER_CONTRADICTION: &str = "leader-contradiction";
/// A leader preference matches no eligible server.
/// Remedy: correct `--prefer-leader` or `--avoid-leader`.
pub(crate) const LEADER_UNKNOWN: &str = "leader-unknown";
