//! Fuzzes the snapshot of an apply stream.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::stream_snapshot(data));
