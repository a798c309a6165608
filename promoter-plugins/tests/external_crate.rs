//! Checks that the promoters in the guides compile and run in a crate outside this workspace.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const POLICIES: &str = include_str!("../../docs/guides/promoters.md");
const GUIDE: &str = include_str!("../../docs/guides/library.md");

fn manifest(repository: &Path) -> String {
    let path = |dir: &str| repository.join(dir).display().to_string();
    format!(
        r#"[package]
name = "outside"
version = "0.0.0"
edition = "2024"

[dependencies]
autopilot = {{ path = {:?}, default-features = false }}
promoter-plugins = {{ path = {:?} }}

[workspace]
"#,
        path("autopilot"),
        path("promoter-plugins")
    )
}

/// Builds a program from the guides' code blocks: the ready-made policies, then the custom promoter.
fn program() -> String {
    let block = |page: &'static str, keyword: &str| {
        let mut blocks = page
            .split("```rust\n")
            .skip(1)
            .map(|rest| rest.split("```").next().expect("the end of the code block"));
        blocks.find(|block| block.contains(keyword)).expect(keyword)
    };
    let (ready_made, custom) = (block(POLICIES, "Policies"), block(GUIDE, "OnePerRack"));
    format!(
        "fn ready_made() -> promoter_plugins::Policies {{\n{ready_made}\npolicies\n}}\n\nfn main() {{\n{custom}
autopilot::testing::promoter_conformance(&ready_made());
autopilot::testing::promoter_conformance(&promoter_plugins::ReadReplicas::with_inner(OnePerRack));
}}\n"
    )
}

#[test]
#[ignore = "slow"]
fn documented_promoters_work_in_another_workspace() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the repository");
    let dir = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("outside");
    fs::create_dir_all(dir.join("src")).unwrap();
    fs::write(dir.join("Cargo.toml"), manifest(repository)).unwrap();
    fs::write(dir.join("src/main.rs"), program()).unwrap();
    // Pin the workspace's versions, which are available offline.
    fs::copy(repository.join("Cargo.lock"), dir.join("Cargo.lock")).unwrap();
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("the target directory");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut run = Command::new(cargo);
    run.args(["run", "--offline", "--quiet"]).current_dir(&dir).env("CARGO_TARGET_DIR", target);
    assert!(run.status().unwrap().success());
}
