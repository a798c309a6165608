//! Fuzzes the progress file from which an interrupted snapshot transfer resumes.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::snapshot_part(data));
