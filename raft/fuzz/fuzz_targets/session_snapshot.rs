//! Fuzzes the snapshot of a session state machine.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::session_snapshot(data));
