//! The integration tests share one binary, so that they are linked once and their waits overlap. Three suites need a
//! process of their own: `bad_input` measures resident memory, `fuzz_corpus` measures peak address space, and
//! `instrumented` installs a global allocator and metrics recorder.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

mod support;

// `propose_all`, which proposes many commands in one call.
mod batches;
mod clock_jumps;
mod cluster;
mod cluster_id;
mod compaction;
mod core_restart;
mod driver_simulation;
mod durable;
mod election;
// Using the server inside an application: borrowed metrics, and calls from the state machine.
mod embedding;
mod examples;
mod follower_reads;
mod forged_requests;
mod full_disk;
mod group_commit;
// The methods of the `Raft` handle: event observers, statistics, config reloads and quorum recovery.
mod handle;
// State machines that never block, and are applied on the server's own task.
mod inline_apply;
// What an operator or an application does to a running server.
mod operations;
mod sessions;
// Lease reads that reuse the result of an earlier one.
mod shared_lease;
mod snapshot_races;
mod snapshot_streams;
mod snapshot_thread;
mod stalled_state_machine;
mod storage_conformance;
mod storage_crash;
mod storage_repair;
// Custom ways to accept and dial connections.
mod stream_layer;
mod tcp_cluster;
#[cfg(feature = "tls")]
mod tls;
mod wire_vectors;
