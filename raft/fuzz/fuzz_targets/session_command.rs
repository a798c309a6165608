//! Fuzzes the session header of a command.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::session_command(data));
