//! Simulated clusters driven by real rounds: scripted scenarios and random histories.

mod histories;
mod stories;
mod world;
