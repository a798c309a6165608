//! Fuzzes log recovery with arbitrary records behind valid checksums.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::log_records(data));
