//! Checks the dependency rules between layers: each directory may use only the listed crates and modules.

use crate::cycles::product_sources;
use crate::source::{files, repository, words};

/// The crates and modules that the code under `path` may use.
struct Layer {
    path: &'static str,
    crates: &'static [&'static str],
    /// Modules of its own crate; `*` for all.
    modules: &'static [&'static str],
}

const LAYERS: &[Layer] = &[
    Layer { path: "raft/types/src", crates: &["serde", "rustix"], modules: &["*"] },
    Layer {
        path: "raft/src/core",
        crates: &["raft_types", "bytes", "rand", "thiserror"],
        modules: &["core", "config", "Config", "fence"],
    },
    Layer { path: "raft/src/fence.rs", crates: &["raft_types", "serde"], modules: &[] },
    Layer { path: "raft/src/fence", crates: &["raft_types", "serde"], modules: &[] },
    Layer {
        path: "raft/src/election",
        crates: &["raft_types", "rand", "serde", "thiserror", "tokio", "tokio_util", "tracing"],
        modules: &["config"],
    },
    Layer {
        path: "raft/src/repair",
        crates: &["raft_types", "serde"],
        modules: &["core", "digest", "fence", "recovery", "repair"],
    },
    Layer {
        path: "raft/src/storage",
        crates: &[
            "raft_types",
            "base64",
            "bytes",
            "crc32fast",
            "crc64fast",
            "libc",
            "rustix",
            "serde",
            "serde_json",
            "thiserror",
            "tracing",
        ],
        modules: &["core", "fence", "storage", "testing"],
    },
    Layer {
        path: "raft/src/transport",
        crates: &[
            "raft_types",
            "base64",
            "bytes",
            "crc32fast",
            "p256",
            "raft_files",
            "rcgen",
            "ring",
            "serde",
            "serde_json",
            "thiserror",
            "tracing",
            "tokio",
            "tokio_rustls",
            "tokio_util",
            "rand",
        ],
        modules: &["core", "storage", "transport"],
    },
    Layer {
        path: "autopilot/src/model",
        crates: &["raft_types", "serde", "serde_json", "thiserror", "humantime"],
        modules: &["model", "config", "Config"],
    },
    Layer {
        path: "autopilot/src/promoter",
        crates: &["raft_types", "serde", "serde_ignored", "serde_json", "thiserror"],
        modules: &["model", "promoter", "config", "Config"],
    },
    Layer {
        path: "autopilot/src/core",
        crates: &["raft_types", "serde", "serde_json", "humantime"],
        modules: &["model", "promoter", "config", "core", "notes", "Config"],
    },
    Layer {
        path: "autopilot/src/ports.rs",
        crates: &["raft_types", "async_trait", "thiserror", "serde"],
        modules: &["model", "promoter", "error", "ports", "config"],
    },
    Layer {
        path: "promoter-plugins/src",
        crates: &["autopilot", "humantime", "serde", "serde_json"],
        modules: &["*"],
    },
    Layer {
        path: "tests/simulation/src",
        crates: &[
            "raft",
            "autopilot",
            "promoter_plugins",
            "bytes",
            "humantime",
            "rand",
            "serde",
            "simulation",
            "toml",
        ],
        modules: &["*"],
    },
];

/// Returns the workspace's dependencies, spelled as in code.
fn known_crates() -> Vec<String> {
    let manifest = std::fs::read_to_string(repository().join("Cargo.toml")).expect("the root manifest");
    let section = manifest.split("[workspace.dependencies]").nth(1).expect("shared dependencies");
    let section = section.split("\n[").next().expect("split yields at least one part");
    section
        .lines()
        .filter_map(|line| line.split_once('='))
        .map(|(name, _)| name.trim().replace('-', "_"))
        .filter(|name| !name.is_empty())
        .collect()
}

/// Returns the top-level modules of its own crate that `code` uses: the first segment after `crate::`, or after
/// enough `super::` to reach the crate root.
fn used_modules(code: &str, depth: usize) -> Vec<String> {
    let mut found = Vec::new();
    for at in words(code, "crate") {
        if let Some(rest) = code[at..].strip_prefix("crate::") {
            found.extend(first_segments(rest));
        }
    }
    for at in words(code, "super") {
        let mut rest = &code[at..];
        if code[..at].ends_with("super::") {
            continue;
        }
        let mut levels = 0;
        while let Some(next) = rest.strip_prefix("super::") {
            levels += 1;
            rest = next;
        }
        if levels >= depth && levels > 0 {
            found.extend(first_segments(rest));
        }
    }
    found
}

fn first_segments(rest: &str) -> Vec<String> {
    let name = |text: &str| text.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect::<String>();
    let Some(group) = rest.strip_prefix('{') else { return vec![name(rest)] };
    let mut names = Vec::new();
    let mut depth = 0;
    let mut current = String::new();
    for c in group.chars() {
        match c {
            '{' => depth += 1,
            '}' if depth == 0 => break,
            '}' => depth -= 1,
            ',' if depth == 0 => names.push(name(std::mem::take(&mut current).trim())),
            _ if depth == 0 => current.push(c),
            _ => {}
        }
    }
    names.push(name(current.trim()));
    names.retain(|name| !name.is_empty());
    names
}

/// Returns how many modules deep a file is below `src`.
fn depth(path: &str) -> usize {
    let relative = path.split("/src/").nth(1).unwrap_or(path);
    relative.trim_end_matches(".rs").split('/').filter(|part| *part != "mod" && *part != "lib").count()
}

#[test]
fn layers_import_only_lower_layers() {
    let crates = known_crates();
    let mut violations = Vec::new();
    for layer in LAYERS {
        let sources = match layer.path.rsplit_once('/') {
            Some((dir, file)) if file.ends_with(".rs") => files(dir, file),
            _ => files(layer.path, ".rs"),
        };
        for source in sources.iter().filter(|source| !source.is_test() && source.path.starts_with(layer.path))
        {
            let code = source.code();
            for name in &crates {
                let used = words(&code, name).any(|at| {
                    code[at + name.len()..].starts_with("::") && !code[..at].trim_end().ends_with("::")
                });
                if used && !layer.crates.contains(&name.as_str()) {
                    violations.push(format!("{} uses the crate {name}", source.path));
                }
            }
            for module in used_modules(&code, depth(&source.path)) {
                if !layer.modules.contains(&"*") && !layer.modules.contains(&module.as_str()) {
                    violations.push(format!("{} uses crate::{module}", source.path));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

/// The deterministic cores must do no I/O, which also rules out the ports `Cluster` and `ApplicationIntegration`.
#[test]
fn pure_cores_use_no_async_clocks_or_io() {
    let mut violations = Vec::new();
    for dir in ["raft/src/core", "autopilot/src/core", "autopilot/src/promoter", "promoter-plugins/src"] {
        for source in product_sources(dir) {
            // That variant is an error, and not the port of the same name.
            let code = source.code().replace("RequestError::Cluster", "");
            for word in
                ["async", "await", "Cluster", "ApplicationIntegration", "Instant", "SystemTime", "HashMap"]
            {
                if words(&code, word).next().is_some() {
                    violations.push(format!("{} uses {word}", source.path));
                }
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn plugins_and_simulator_enable_no_features() {
    let root = std::fs::read_to_string(repository().join("Cargo.toml")).expect("the root manifest");
    for name in ["raft", "autopilot"] {
        let line =
            root.lines().find(|line| line.starts_with(&format!("{name} = "))).expect("a shared dependency");
        assert!(line.contains("default-features = false"), "{line}");
    }
    for (manifest, package) in [
        ("promoter-plugins/Cargo.toml", "autopilot"),
        ("tests/simulation/Cargo.toml", "autopilot"),
        ("tests/simulation/Cargo.toml", "raft"),
        ("tests/simulation/Cargo.toml", "promoter-plugins"),
    ] {
        let text = std::fs::read_to_string(repository().join(manifest)).expect("a manifest");
        let line = text.lines().find(|line| line.starts_with(package)).expect("a dependency");
        assert!(!line.contains("features"), "{manifest}: {line}");
    }
}

#[test]
fn module_paths_are_parsed_from_groups_and_super() {
    let code =
        "use crate::{a::B, c, d::{e, f}};\nuse super::super::driver::X;\nuse super::log;\ncrate::ports::Y";
    assert_eq!(used_modules(code, 2), ["a", "c", "d", "ports", "driver"]);
    assert_eq!(depth("raft/src/core/election.rs"), 2);
    assert_eq!(depth("raft/src/core/mod.rs"), 1);
}

/// The design page names these files. In any other, such a call would bypass the gate.
#[test]
fn only_known_files_change_the_members_or_the_leader() {
    let changes =
        ["add_voter", "add_nonvoter", "demote_voter", "remove_server", "change_members", "change_membership"];
    let mut callers = Vec::new();
    for source in ["src/driver", "node/src", "agent/src", "operator/src"]
        .iter()
        .flat_map(|dir| files(&format!("autopilot/{dir}"), ".rs"))
    {
        let code: String = source.code().split_whitespace().collect();
        let calls = |method: &str| {
            ["cluster", "raft", "raft()"].iter().any(|it| code.contains(&format!("{it}.{method}(")))
        };
        if !source.is_test()
            && changes.into_iter().chain(["transfer_leadership", "finish_joint_change"]).any(calls)
        {
            callers.push(source.path);
        }
    }
    callers.sort();
    let expected = [
        "autopilot/node/src/cluster/membership/leader.rs",
        "autopilot/node/src/cluster/membership/transfer.rs",
        "autopilot/src/driver/calls/changes.rs",
    ];
    assert_eq!(callers, expected);
}
