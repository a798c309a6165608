//! Fuzzes the snapshot of the state machine that delivers commands through a channel.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::stream_snapshot(data));
