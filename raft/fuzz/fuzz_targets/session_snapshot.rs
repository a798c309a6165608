//! Fuzzes the snapshot of the client sessions that deduplicate commands.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::session_snapshot(data));
