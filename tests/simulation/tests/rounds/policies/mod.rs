//! Simulated clusters driven by autopilot's real control loop: scripted scenarios and random histories.

mod cluster;
mod random;
mod scripted;
