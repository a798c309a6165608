//! The promoters of the manual work in a crate of its own, outside this workspace.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

const POLICIES: &str = include_str!("../../docs/guides/promoters.md");
const GUIDE: &str = include_str!("../../docs/guides/library.md");

fn manifest(repository: &Path) -> String {
    let path = |folder: &str| repository.join(folder).display().to_string();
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

/// The blocks of the page, the ready-made policies first, and both together.
fn program() -> String {
    let block = |page: &'static str, with: &str| {
        let mut blocks =
            page.split("```rust\n").skip(1).map(|rest| rest.split("```").next().expect("an end"));
        blocks.find(|block| block.contains(with)).expect(with)
    };
    let (ready_made, own) = (block(POLICIES, "Policies"), block(GUIDE, "OnePerRack"));
    format!(
        "fn ready_made() -> promoter_plugins::Policies {{\n{ready_made}\npolicies\n}}\n\nfn main() {{\n{own}
autopilot::testing::promoter_conformance(&ready_made());
autopilot::testing::promoter_conformance(&promoter_plugins::ReadReplicas::with_inner(OnePerRack));
}}\n"
    )
}

#[test]
#[ignore = "slow"]
fn the_policies_of_the_documentation_work_in_another_workspace() {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the repository");
    let folder = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("outside");
    fs::create_dir_all(folder.join("src")).unwrap();
    fs::write(folder.join("Cargo.toml"), manifest(repository)).unwrap();
    fs::write(folder.join("src/main.rs"), program()).unwrap();
    // The same versions as here, which are on this machine already.
    fs::copy(repository.join("Cargo.lock"), folder.join("Cargo.lock")).unwrap();
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent().expect("the folder of all builds");
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let mut run = Command::new(cargo);
    run.args(["run", "--offline", "--quiet"]).current_dir(&folder).env("CARGO_TARGET_DIR", target);
    assert!(run.status().unwrap().success());
}
