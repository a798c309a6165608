//! Simulated clusters driven by real rounds: scripted scenarios and random histories.

mod random;
mod scripted;
mod world;
