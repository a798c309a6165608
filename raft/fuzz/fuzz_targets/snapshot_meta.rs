//! Fuzzes the parsing of a snapshot's meta.json.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::snapshot_meta(data));
