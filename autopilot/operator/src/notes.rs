//! The codes that this crate reports to operators. `docs/reference/reasons.md` is generated from their comments.

// Table: policies

/// A canary is configured, but upgrades are not.
/// Remedy: run `set-config` with `--upgrade-version-tag` or `--upgrade-mode`.
pub(crate) const CANARY_IGNORED: &str = "canary-ignored";

// Table: preview

/// The settings would lower the failure tolerance.
/// Remedy: review the listed steps first.
pub(crate) const TOLERANCE_DROPS: &str = "tolerance-drops";
/// The settings would make a healthy server unhealthy.
/// Remedy: choose a higher threshold.
pub(crate) const BECOMES_UNHEALTHY: &str = "becomes-unhealthy";
/// The program has its own promoter, so the policies would have no effect.
/// Remedy: use `--promoter-settings`.
pub(crate) const POLICY_IGNORED: &str = "policy-ignored";
/// Autopilot is paused, so the steps would wait.
/// Remedy: run `resume`.
pub(crate) const PAUSED: &str = "paused";

// Table: reasons

/// The message is the promoter's own explanation of why the server does not vote.
pub(crate) const NO_VOTE: &str = "no-vote";
/// A stop cannot be approved, because this instance of autopilot may not write a probe.
/// Remedy: ask the watcher that runs with `--act` and holds the lock.
pub(crate) const READ_ONLY: &str = "read-only";
