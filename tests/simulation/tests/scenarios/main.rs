//! Scripted scenarios. Every invariant is checked after every event, so most scenarios only need to inject the faults.
//! Test prefixes such as `e02_` are the ids of known failure modes in `tests/simulation/catalogue.md`.

mod autopilot;
mod baseline;
mod bounds;
mod catalogue;
mod clusters;
mod completions;
mod conditions;
mod defects;
mod durability;
mod elections;
mod follower_reads;
mod identity;
mod joint;
mod latency;
mod leases;
mod membership;
mod outliers;
mod overrides;
mod partial;
mod policies;
mod readiness;
mod repairs;
mod replication;
mod resizing;
mod restarts;
mod restores;
mod rounds;
mod snapshots;
mod streams;
mod votes;

use std::time::Duration;

use raft::core::{Features, Outcome, Request, RequestId};
use simulation::world::World;

/// The feature flags of a server that supports no extension to the hashicorp/raft protocol.
const NO_PROTOCOL_EXTENSIONS: Features = Features(0);

const fn seconds(count: u64) -> Duration {
    Duration::from_secs(count)
}

const fn ms(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn id(world: &World, node: usize) -> raft::ServerId {
    world.servers[node].id().clone()
}

fn voters(world: &World) -> usize {
    (0..world.servers.len()).filter(|node| world.is_voter(*node)).count()
}

fn failure_tolerance(world: &World, leader: usize) -> Option<usize> {
    world.autopilot_task(leader).map(|task| task.state.failure_tolerance)
}

fn other_than(world: &World, nodes: &[usize]) -> usize {
    (0..world.servers.len()).find(|node| !nodes.contains(node)).expect("another server")
}

/// Printed when a scenario's setup is complete. The mutation tests in `defects.rs` use it to verify that a planted
/// defect fails the scenario itself, rather than its setup or the final convergence check.
const END_OF_SETUP_MARKER: &str = "setup done";

fn mark_end_of_setup() {
    println!("{END_OF_SETUP_MARKER}");
}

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

fn drop_appends(world: &mut World) {
    world.request_filter = Some(Box::new(|_, _, request| !matches!(request, Request::Append { .. })));
}
