//! Fuzzes the header with which a client session deduplicates a command.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::session_command(data));
