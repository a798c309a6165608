//! Standalone leader election: `raft::election` on simulated clocks and a simulated network.

mod holster;
mod random;
mod scenarios;
mod world;
