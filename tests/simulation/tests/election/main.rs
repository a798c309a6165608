//! Standalone leader election: `raft::election` on simulated clocks and a simulated network. `holster` models
//! mailgun/holster, a Go library with which it interoperates.

mod holster;
mod random; // Seeded runs under random faults.
mod scenarios; // Scripted scenarios.
mod world; // The simulator.
