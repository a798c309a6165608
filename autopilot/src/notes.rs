//! The codes that this crate reports to operators. `docs/reference/reasons.md` is generated from their comments.

// Table: autopilot

/// Alarm: a membership change is unfinished, so writes need a quorum of both the old and the new voters.
/// Remedy: bring back any voter that is down.
pub(crate) const JOINT_CONFIGURATION: &str = "joint-configuration";
/// The failure tolerance is lower than the running servers could provide.
/// Remedy: follow the advice in the message, which names the server and the cause.
pub(crate) const LOW_TOLERANCE: &str = "low-tolerance";
/// Only two servers vote, or only one although another could, so the cluster tolerates no failure.
/// Remedy: add servers until three can vote.
pub(crate) const FEW_VOTERS: &str = "few-voters";
/// At most one of the founders that `form_or_join` was given is still a member, so a new server may not find the cluster.
/// Remedy: give every server `join_addresses` that reach today's members, such as one DNS name.
#[cfg(feature = "raft")]
pub(crate) const FOUNDERS_GONE: &str = "founders-gone";
/// Ineligible servers keep their votes, because too few others can take them.
/// Remedy: add eligible servers, relax the rule, or `drain` these voters.
pub(crate) const TOO_FEW_ELIGIBLE: &str = "too-few-eligible";
/// A server was removed for silence, and the engine cannot readmit it, or it responds and the application does not. Or it
/// started only after its removal, or was reported as having left and is alive again.
/// Remedy: if it returns, add it again; otherwise replace it.
pub(crate) const NOT_READMITTED: &str = "not-readmitted";
/// A server may hold writes that the cluster lacks, because a recovery dropped it or a member reported so. It is never terminable.
/// Remedy: let it rejoin; or, once its data is saved or lost, run `force-leave`, which is `remove_server` in the library.
pub(crate) const UNIQUE_WRITES: &str = "unique-writes";
/// An approved stop lasts, after the cluster has grown. That may be a refresh or a slow reboot, so no machine is asked for or listed.
/// Remedy: `set-config --wanted-servers N`, which is `CapacityConfig::wanted_servers` in the library; replace a read replica instead.
pub(crate) const SIZE_NOT_STATED: &str = "size-not-stated";
/// The stated size is below the voter target or `min_quorum`, so those decide.
/// Remedy: raise the size, or lower them.
pub(crate) const SIZE_TOO_SMALL: &str = "size-too-small";
/// More servers vote than are wanted, and the promoter keeps them.
/// Remedy: run `leave` on the named server, or raise the number.
pub(crate) const SURPLUS_VOTERS: &str = "surplus-voters";
/// More servers run than the stated size, and none is known to be spare.
/// Remedy: finish the upgrade or refresh; otherwise run `leave` on one, or raise the size.
pub(crate) const SURPLUS_SERVERS: &str = "surplus-servers";
/// This server is a follower, and does not measure health.
/// Remedy: ask the leader.
pub(crate) const HEALTH_UNKNOWN: &str = "health-unknown";
/// A server took more than 1 s to persist an entry.
/// Remedy: check its disk.
pub(crate) const SLOW_DISK: &str = "slow-disk";
/// A server responds, but its round trip makes it unhealthy.
/// Remedy: raise `last_contact_threshold` to the value in the message.
pub(crate) const DISTANT_SERVER: &str = "distant-server";
/// The engine's `heartbeat_interval` is above `last_contact_threshold`, so running servers count as unhealthy.
/// Remedy: raise `last_contact_threshold` to the value in the message.
#[cfg(feature = "tokio")]
pub(crate) const CONFLICTING_SETTINGS: &str = "conflicting-settings";
/// A server has been an outlier for some time.
/// Remedy: check its disk and network.
pub(crate) const OUTLIER: &str = "outlier";
/// One server cannot reach another. If both vote, only one of them counts for the failure tolerance.
/// Remedy: check firewalls, routes and the MTU between them.
pub(crate) const BROKEN_LINK: &str = "broken-link";
/// A server cannot reach the leader, so requests sent to it fail.
/// Remedy: as for `broken-link`.
pub(crate) const LEADER_PARTLY_UNREACHABLE: &str = "leader-partly-unreachable";
/// The leader's failure detector reports servers as failed, although they replicate.
/// Remedy: check its network path, such as the UDP port of gossip.
pub(crate) const FALSE_FAILURE: &str = "false-failure";
/// A server enforces less security than others.
/// Remedy: give it the same security settings.
pub(crate) const LESS_SECURED: &str = "less-secured";
/// The promoter is faulty, so failed voters may not be replaced.
/// Remedy: fix the promoter.
pub(crate) const PROMOTER_FAULT: &str = "promoter-fault";
/// A call to the application failed.
/// Remedy: fix the method that the message names.
#[cfg(feature = "tokio")]
pub(crate) const APPLICATION_ERROR: &str = "application-error";
/// The application's autopilot configuration is invalid, so the previous one, if any, stays in use.
/// Remedy: correct the named setting.
#[cfg(feature = "tokio")]
pub(crate) const INVALID_CONFIG: &str = "invalid-config";
/// Overrides, removed servers and the promoter's memory are forgotten when the leader changes.
/// Remedy: implement `store_ledger` and `load_ledger`, or call `RaftApplication::ledger`.
#[cfg(feature = "tokio")]
pub(crate) const LEDGER_NOT_STORED: &str = "ledger-not-stored";
/// A member has no `LedgerStateMachine`, or a wrapper around it does not forward `snapshot_header`.
/// Remedy: give every server one, as the outermost wrapper or within `InterceptStateMachine`.
#[cfg(feature = "tokio")]
pub(crate) const LEDGER_WRAPPER: &str = "ledger-wrapper";
