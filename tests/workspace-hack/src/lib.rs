//! Makes `cargo run` and `cargo test --workspace` use the same features, so that no dependency is compiled twice.
//!
//! Cargo unifies features across the selected packages, and this one is a default member of the workspace. No package
//! depends on it, so `cargo install` and `cargo build -p autopilot-agent` build without the test features.
