//! How servers become members of the Raft configuration, stay members and leave. Servers discover each other by gossip.

// Resolves Raft addresses through gossip.
pub(crate) mod addresses;
// Forms a new cluster once the expected number of servers see each other.
pub(crate) mod bootstrap;
pub(crate) mod builds;
// Tracks how far this server has got in leaving; `leave` performs the steps.
pub(crate) mod departure;
// Detects another running server with this server's id.
pub(crate) mod duplicate_id;
// Protects servers of earlier releases from a log entry that they cannot decode: the voter selection policy.
pub(crate) mod earlier_version;
pub(crate) mod endpoints;
// Activates the newest version of the application's commands that all members support.
pub(crate) mod format;
// Passes the cluster id and the members from Raft to gossip.
pub(crate) mod gossip_sync;
// The leader's loop, which adds new servers, updates changed addresses and reports lost voters.
pub(crate) mod leader;
// Asks the leader to remove this server, for a graceful leave.
pub(crate) mod leave;
// Warns when so many servers vote that writes slow down.
pub(crate) mod many_voters;
// The `/livez` and `/readyz` probes.
pub(crate) mod readiness;
// Detects that this server was removed from the cluster.
pub(crate) mod removed;
// Delays a shutdown until the cluster can do without this server.
pub(crate) mod shutdown;
// Voluntary leadership transfer.
pub(crate) mod transfer;
// Detects that this server is stalled.
pub(crate) mod watchdog;

// Orders the address updates for members that have moved.
mod address_changes;
// Adds the live servers in gossip to the Raft configuration.
mod admission;
// Decides which server bootstraps a new cluster.
mod bootstrap_agreement;
// The RPC that `bootstrap_agreement` uses.
mod bootstrap_rpc;
// Reports that the cluster has fewer voters than when it was healthy.
mod missing_voters;
// Explains to clients why there is no leader.
mod no_leader;
// The membership requests that this server sends to the leader on its own behalf.
mod requests;
// `Membership`, the state and handles that the tasks of one server share.
mod state;
mod statuses;

pub(crate) use state::Membership;
