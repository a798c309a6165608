//! Fuzzes log recovery with arbitrary bytes as the second of three segment files.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::log_middle_segment(data));
