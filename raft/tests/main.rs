//! The integration tests share one binary, so that they are compiled and linked once and their waits overlap.
//!
//! Servers run on virtual time in tests with `start_paused`. The other tests are about what only production has: threads,
//! sockets, files, and the shortcuts that the driver takes with threads.
#![allow(clippy::disallowed_methods, reason = "tests may start tasks and read the clock")]

#[allow(dead_code, unused_imports, reason = "the system tier uses the rest")]
mod support;

mod batches;
mod calls;
mod clock_jumps;
mod cluster;
mod cluster_id;
mod compaction;
mod core_restart;
#[cfg(target_os = "linux")]
mod deleted_files;
mod durable;
mod election;
mod embedding;
mod examples;
mod follower_reads;
mod forged_requests;
mod full_disk;
mod fuzz_corpus;
mod group_commit;
mod handle;
mod identify;
mod log_cache;
mod open_files;
mod operations;
mod sessions;
mod shared_lease;
mod snapshot_races;
mod snapshot_streams;
mod stalled_state_machine;
mod storage_repair;
mod stores;
mod stream_layer;
mod tcp_cluster;
mod telemetry;
mod threads;
#[cfg(feature = "tls")]
mod tls;
mod transfer_race;
mod transports;
mod wire_vectors;
