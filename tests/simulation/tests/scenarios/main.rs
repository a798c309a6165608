//! Scripted scenarios. Every invariant is checked after every event, so most scenarios only need to inject the faults.
//! Test prefixes such as `e02_` are the ids of known failure modes in `tests/simulation/catalogue.md`.

mod autopilot; // Membership automation on a running cluster.
mod baseline; // Runs without faults.
mod bounds; // Limits that must hold across leader changes.
mod catalogue; // Checks that every known failure mode has a test.
mod clusters; // Two clusters whose servers, disks and addresses get mixed up.
mod completions; // Disk write completions that arrive merged, late or repeated.
mod conditions;
mod defects; // Mutation tests: the scenarios must detect deliberate bugs.
mod durability; // Autopilot with hung disks.
mod elections; // Terms, votes and elections.
mod follower_reads;
mod identity; // Wiped or rolled-back disks, and changed addresses.
mod joint; // Joint consensus.
mod latency; // Slow disks and distant links.
mod lease_promises; // A voter's promise not to elect another server during a lease.
mod leases; // Which server may serve a read, and until when.
mod membership; // Single-server membership changes.
mod outliers; // Autopilot with servers that are much slower than the rest.
mod overrides; // Operator overrides, such as drains, across a failover.
mod partial; // Partial network partitions.
mod policies; // Autopilot's zone and upgrade policies.
mod readiness; // Autopilot on a leader whose view is out of date.
mod reads; // Lease reads across a process pause.
mod replication; // Replication and commit.
mod resizing; // Clusters that grow and shrink.
mod restarts; // Rebuilding the state machine after a restart.
mod restores; // Restores of a backup that reach only some servers.
mod rounds; // Single iterations of autopilot's control loop, without a cluster.
mod snapshots;
mod streams; // Lost, late and duplicated replication messages.
mod votes; // Votes and pre-votes, step by step.

use std::time::Duration;

use raft::Incarnation;
use raft::core::{Features, Outcome, Request, RequestId};
use simulation::world::World;

/// The disk id (incarnation) that all initial voters share.
const INITIAL_DISK_ID: Incarnation = Incarnation::BOOTSTRAP;
/// The feature flags of a server that supports every extension to the hashicorp/raft protocol.
const ALL_PROTOCOL_EXTENSIONS: Features = Features::OURS;
/// The feature flags of a server that supports none.
const NO_PROTOCOL_EXTENSIONS: Features = Features(0);

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

fn other_than(world: &World, nodes: &[usize]) -> usize {
    (0..world.servers.len()).find(|node| !nodes.contains(node)).expect("another server")
}

/// Printed when a scenario's setup is complete. The mutation tests in `defects.rs` use it to verify that a deliberate
/// bug fails the scenario itself, rather than its setup or the final convergence check.
const END_OF_SETUP_MARKER: &str = "setup done";

fn mark_end_of_setup() {
    println!("{END_OF_SETUP_MARKER}");
}

/// Whether a membership change has completed.
fn change_completed(world: &World, request: RequestId) -> bool {
    matches!(world.workload.outcome(request), Some(Outcome::Changed { .. }))
}

const fn is_vote(request: &Request) -> bool {
    matches!(request, Request::PreVote { .. } | Request::Vote { .. })
}

/// Drops the vote and pre-vote requests of all servers but `node`.
fn allow_only_candidate(world: &mut World, node: usize) {
    world.request_filter = Some(Box::new(move |from, _, request| from == node || !is_vote(request)));
}

/// Commits `count` commands, one at a time.
fn commit(world: &mut World, leader: usize, count: u64) {
    for _ in 0..count {
        let value = world.propose(leader);
        world.wait_for("the write commits", |world| world.acknowledged(value));
    }
}

/// Drops all append requests.
fn drop_appends(world: &mut World) {
    world.request_filter = Some(Box::new(|_, _, request| !matches!(request, Request::Append { .. })));
}
