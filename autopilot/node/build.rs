//! Stops a build for another system with one error, instead of one for each use of a Unix API.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var_os("CARGO_CFG_UNIX").is_none() {
        println!(
            "cargo::error=autopilot-node, autopilot-sqlite and the agent need Unix; on Windows, use WSL, or only the \
             libraries: cargo test -p raft -p autopilot -p promoter-plugins"
        );
    }
}
