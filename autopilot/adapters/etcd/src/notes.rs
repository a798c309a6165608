//! The codes that this crate reports to operators. `docs/reference/reasons.md` is generated from their comments.

// Table: etcd

/// Alarm: etcd refuses writes.
/// Remedy: for `NOSPACE`, compact and defragment; otherwise repair or replace the member. Then run
/// `etcdctl alarm disarm`.
pub(crate) const ALARM: &str = "alarm";
/// Alarm: the members follow different leaders (split brain).
/// Remedy: stop the side whose data you give up.
pub(crate) const TWO_LEADERS: &str = "two-leaders";
/// No leader with a quorum responds, so the watcher takes no step.
/// Remedy: bring the voters back, or check the watcher's connection to them.
pub(crate) const NO_QUORUM: &str = "no-quorum";
/// A member does not respond.
/// Remedy: restart or replace it.
pub(crate) const NO_ANSWER: &str = "no-answer";
/// A member does not respond, but does not count as dead, because the leader may still reach it.
/// Remedy: check the watcher's connection to its client URL.
pub(crate) const OUT_OF_REACH: &str = "out-of-reach";
/// The leader's metrics are unavailable, so no member counts as dead.
/// Remedy: make `/metrics` reachable on its client URL.
pub(crate) const NO_METRICS: &str = "no-metrics";
/// A database uses 80 % of its quota.
/// Remedy: compact and defragment it, or raise the quota.
pub(crate) const NEAR_QUOTA: &str = "near-quota";
/// Learners wait, because `--voters` is reached.
pub(crate) const STANDBY: &str = "standby";
/// A dead voter stays until a learner replaces it.
/// Remedy: add a learner; if etcd refuses, run `etcdctl member remove` first.
pub(crate) const NO_STANDBY: &str = "no-standby";
/// An unhealthy or dead voter lowers the failure tolerance.
/// Remedy: repair it, or stop it and permit its removal with `--autopilot-min-quorum`.
pub(crate) const LOW_TOLERANCE: &str = "low-tolerance";
/// A member's version of etcd cannot promote learners safely, so none is promoted.
/// Remedy: upgrade to the version in the message.
pub(crate) const VERSION_REFUSED: &str = "version-refused";
/// A member's version of etcd is unsupported, or has a known defect.
/// Remedy: avoid what the message describes, or change the version.
pub(crate) const VERSION_WARNING: &str = "version-warning";
/// A preferred leader is not a member.
/// Remedy: correct `--prefer-leader`.
pub(crate) const UNKNOWN_MEMBER: &str = "unknown-member";
/// A member has no zone.
/// Remedy: add it to `--zone` or `--zones-file`.
pub(crate) const NO_ZONE: &str = "no-zone";
/// Planning failed, so no steps are shown.
/// Remedy: fix the reported error if it persists.
pub(crate) const NO_PLAN: &str = "no-plan";
/// Changed files are invalid, so the previous ones stay in use.
/// Remedy: correct the files.
pub(crate) const RELOAD_FAILED: &str = "reload-failed";
