//! The integration tests share one binary, so that they are linked once and their waits overlap. Three suites need a
//! process of their own: `bad_input` measures resident memory, `fuzz_corpus` measures peak address space, and
//! `instrumented` installs a global allocator and metrics recorder.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

mod support;

mod batches;
mod clock_jumps;
mod cluster;
mod cluster_id;
mod compaction;
mod core_restart;
mod driver_simulation;
mod durable;
mod election;
mod embedding;
mod examples;
mod follower_reads;
mod forged_requests;
mod full_disk;
mod group_commit;
mod handle;
mod inline_apply;
mod operations;
mod sessions;
mod shared_lease;
mod snapshot_races;
mod snapshot_streams;
mod snapshot_thread;
mod stalled_state_machine;
mod storage_conformance;
mod storage_crash;
mod storage_repair;
mod stream_layer;
mod tcp_cluster;
#[cfg(feature = "tls")]
mod tls;
mod wire_vectors;
