//! Real processes that are killed, replaced and given invalid input.

mod bad_input;
mod demo; // The scripted demo scenarios of `autopilot dev`.
#[cfg(target_os = "linux")]
mod full_disk;
mod gossip_keys;
mod kill9;
mod large_responses;
mod leaving; // Servers that leave gracefully, and signals that must not stop one.
mod lifecycle; // A cluster grows, loses its leader and heals.
mod lost_disks;
mod overrides; // An operator's manual exceptions to autopilot's decisions.
mod quorum;
mod rejoin; // Servers that return after their removal.
mod reporting; // Responses, logs and metrics report what happened.
mod tls;
