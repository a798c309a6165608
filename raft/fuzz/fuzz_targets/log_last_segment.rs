//! Fuzzes log recovery with arbitrary bytes as the last segment file.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::log_last_segment(data));
