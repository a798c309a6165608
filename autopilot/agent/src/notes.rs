//! The codes that this crate reports to operators. `docs/reference/reasons.md` is generated from their comments.

// Table: etcd

/// Changed files are invalid, so the previous ones stay in use.
/// Remedy: correct the files.
pub(crate) const RELOAD_FAILED: &str = "reload-failed";

// Table: watcher

/// The watcher changes nothing.
/// Remedy: pass `--act` to apply changes.
pub(crate) const WATCHING: &str = "watching";
/// The watcher holds the lock, and applies changes.
pub(crate) const ACTING: &str = "acting";
/// The watcher does not hold the lock, or etcd has no leader.
pub(crate) const WAITING: &str = "waiting";
/// The watcher cannot poll etcd.
/// Remedy: check etcd, `--endpoints` and the credentials.
pub(crate) const UNREACHABLE: &str = "unreachable";
