//! The codes that this crate reports to operators. `docs/reference/reasons.md` is generated from their comments.

// Table: servers

/// The running voters with enough disk space are not a quorum, so writes that add data are refused.
/// Remedy: free disk space or delete keys; writes then resume.
pub(crate) const OUT_OF_SPACE: &str = "out-of-space";
/// A server cannot take a snapshot, so its log grows.
/// Remedy: fix the reported error, such as a full disk.
pub(crate) const SNAPSHOTS_FAIL: &str = "snapshots-fail";
/// A server cannot serve proposals, for example because `apply` hangs.
/// Remedy: fix the reported cause, or restart the server.
pub(crate) const APPLICATION_STALLED: &str = "application-stalled";
/// The last snapshot or digest kept a server from applying commands for over 1 s.
/// Remedy: implement `Replicated::read_view`, or keep the state in a database.
pub(crate) const WRITES_PAUSE: &str = "writes-pause";
/// In the last minute, a server has refused requests at a limit on connections, watches, memory or their rate.
/// Remedy: check the named client, spread clients over more servers, or raise `[limits]`, `memory_budget_mib` or the open file limit.
pub(crate) const LIMIT_REACHED: &str = "limit-reached";
/// A server's last scheduled backup failed.
/// Remedy: check `backup.dir` and `backup.command`.
pub(crate) const BACKUP_FAILING: &str = "backup-failing";
/// A scheduled backup is taking unusually long.
/// Remedy: check what it waits for; `autopilot reload` starts it again.
pub(crate) const BACKUP_SLOW: &str = "backup-slow";
/// Backups of a forked history leave room for fewer than `backup.retain`.
/// Remedy: make room for `retain` + 1, by adding space or moving the named file.
pub(crate) const BACKUP_CROWDED: &str = "backup-crowded";
/// No scheduled backup has succeeded for two intervals.
/// Remedy: look for `backup-failing` and `backup-slow`.
pub(crate) const BACKUP_OVERDUE: &str = "backup-overdue";
/// A server's certificate, or a CA in its chain, expires within 30 days.
/// Remedy: replace the files, for example with those from `autopilot tls init ID`.
pub(crate) const CERTIFICATE_ENDS: &str = "certificate-ends";
/// A server rejected its changed TLS files. It keeps the previous ones, but may not start again.
/// Remedy: correct the named file, or put the previous one back.
pub(crate) const CERTIFICATE_REJECTED: &str = "certificate-rejected";
/// The round trip to a voter exceeds 90 % of the election timeout, so elections may fail.
/// Remedy: set `raft.election_timeout` to at least twice the round trip on all servers.
pub(crate) const DISTANT_VOTER: &str = "distant-voter";
/// More than seven servers vote, which slows down writes.
/// Remedy: start the extra ones with `--read-replica`, and run `set-config --read-replicas`.
pub(crate) const MANY_VOTERS: &str = "many-voters";
/// Dead voters were removed or demoted, and have not been replaced. A fourth or sixth voter is not missed.
/// Remedy: restart them, or add servers.
pub(crate) const FEWER_VOTERS: &str = "fewer-voters";
/// Some servers do not support the application's new format, or cannot run its migration, so the old one stays in force.
/// Remedy: upgrade or remove them, or free the disk space that the note names.
pub(crate) const FORMAT_PENDING: &str = "format-pending";
/// A member runs a release before 0.1.6, which cannot be mixed with this one.
/// Remedy: upgrade it to 0.1.6, and then to this release.
pub(crate) const OUTDATED_RELEASE: &str = "outdated-release";
/// A server's build cannot apply an entry. It copies the state of a server that can, or awaits the result of a server or
/// version that is missing.
/// Remedy: if the finding stays, start the previous version on the server that it names, and deploy a build that also handles
/// the format in force. If that server or version is lost, run `operator raft accept-loss`.
pub(crate) const CANNOT_APPLY: &str = "cannot-apply";
/// The data rejects the migration to a new format, so the old one stays in force.
/// Remedy: correct the data, and the migration is tried again; or deploy a corrected migration.
pub(crate) const MIGRATION_REJECTED: &str = "migration-rejected";
/// A server's database is damaged, or its state differs from the majority's, so it is quarantined until it is rebuilt.
/// Remedy: if it stays quarantined, make `apply` deterministic, or replace the server.
pub(crate) const STATE_DIVERGED: &str = "state-diverged";
/// The servers' states differ, and none is rebuilt automatically. The last server with each state may depart only by force.
/// Remedy: choose the state to keep, as `operator raft verify` describes.
pub(crate) const REPLICAS_DIFFER: &str = "replicas-differ";
/// A server cannot compute the digest of its state, or keeps timing out, so it is not compared.
/// Remedy: fix the reported error.
pub(crate) const DIGEST_FAILS: &str = "digest-fails";
/// Servers of this cluster have committed different entries, so each side may lack acknowledged writes.
/// Remedy: choose a side with `operator raft keep`, and move the other servers to it with `operator raft rejoin`.
pub(crate) const LOG_CONFLICT: &str = "log-conflict";
/// A server keeps data from before a repair.
/// Remedy: check the machine, then delete the named files.
pub(crate) const OLD_DATA: &str = "old-data";
/// Servers from the other side of a recovery are running as a separate cluster.
/// Remedy: choose a side with `operator raft keep`, and move the fenced servers to it with `operator raft rejoin`.
pub(crate) const RELATED_CLUSTER: &str = "related-cluster";
/// A server keeps the data that it had before it changed sides, or as the old leader in a deploy, which may exist nowhere else.
/// Remedy: move the named directory to safe storage.
pub(crate) const DATA_SET_ASIDE: &str = "data-set-aside";

// Table: policies

/// The program has its own promoter, so the configured policies have no effect.
/// Remedy: clear them with `set-config`.
pub(crate) const POLICY_IGNORED: &str = "policy-ignored";
/// The program's promoter does not accept a stored setting.
/// Remedy: correct it with `set-config --promoter-settings`.
pub(crate) const PROMOTER_SETTING_IGNORED: &str = "promoter-setting-ignored";

// Table: verify

/// All members have the same state.
pub(crate) const AGREE: &str = "agree";
/// A digest is missing, and the others are equal.
/// Remedy: verify again when all members respond.
pub(crate) const INCOMPLETE: &str = "incomplete";
/// The named servers are quarantined and rebuilt.
pub(crate) const DIVERGED: &str = "diverged";
/// The states differ, and a missing digest prevents a decision.
/// Remedy: bring that member back, and verify again.
pub(crate) const DIFFER_INCOMPLETE: &str = "differ-incomplete";
/// The states differ, but so do the executables.
/// Remedy: choose the state to keep. If the build that stays has all the data, finish the deploy; otherwise run `operator raft verify --keep NAME`.
pub(crate) const DIFFER_ACROSS_VERSIONS: &str = "differ-across-versions";
/// The states differ, and no majority agrees, or a build has changed since the last agreement.
/// Remedy: make `apply` deterministic, then name the sound replica with `operator raft verify --keep NAME`.
pub(crate) const NO_MAJORITY: &str = "no-majority";

// Table: reasons

/// A server repaired or replaced damaged files.
/// Remedy: check its disk.
pub(crate) const DATA_DAMAGED: &str = "data-damaged";
/// A quarantined server agrees with the majority again, without a rebuild.
pub(crate) const STATE_AGREES: &str = "state-agrees";
/// An operator recovered the cluster from quorum loss.
pub(crate) const QUORUM_LOST: &str = "quorum-lost";
/// An operator chose between two histories of the cluster, or moved a server from one to the other.
pub(crate) const HISTORY_FORKED: &str = "history-forked";
