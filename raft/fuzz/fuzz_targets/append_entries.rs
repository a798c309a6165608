//! Fuzzes the decoding of an AppendEntries request.

#![no_main]

libfuzzer_sys::fuzz_target!(|data: &[u8]| raft_fuzz::append_entries(data));
