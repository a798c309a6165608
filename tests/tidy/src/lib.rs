//! Lints for the repository itself: layering, sizes, leftover markers, layout and documentation.

#![cfg(test)]

mod architecture;
mod codes;
mod cycles;
mod guards;
mod layers;
mod order;
mod source;
mod tables;

use source::{Source, block_end, files, repository, words};

/// The line limits of a function (code only) and of a file, unit tests aside.
const FUNCTION_LINES_MAX: usize = 120;
const FILE_LINES_MAX: usize = 700;

/// Functions that may exceed the limit, because they match on one enum and would be harder to read if split. An
/// unneeded entry fails the test.
const LONG_FUNCTIONS: &[&str] =
    &["tests/simulation/src/spec/action.rs fn apply", "tests/simulation/src/spec/action.rs fn enabled"];

const TOP_LEVEL: &[&str] = &[
    "Cargo.toml",
    "Cargo.lock",
    "README.md",
    "raft",
    "autopilot",
    "promoter-plugins",
    "tests",
    "docs",
    "target",
];

fn rust_sources() -> Vec<Source> {
    ["raft", "autopilot", "promoter-plugins", "tests"].iter().flat_map(|dir| files(dir, ".rs")).collect()
}

fn long_functions(source: &Source) -> Vec<String> {
    let code = source.code();
    let mut long = Vec::new();
    for at in words(&code, "fn") {
        let Some(open) = code[at..].find(['{', ';']).map(|p| at + p) else { continue };
        if code[open..].starts_with(';') {
            continue;
        }
        let lines =
            code[open..block_end(&code, open)].lines().skip(1).filter(|l| !l.trim().is_empty()).count();
        if lines > FUNCTION_LINES_MAX {
            let name: String =
                code[at + 3..].chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
            long.push(format!("{} fn {name}: {lines} lines", source.path));
        }
    }
    long
}

fn long_file(source: &Source) -> Option<String> {
    // `code` keeps the lines of unit tests as blanks, so their start is looked up in the text.
    let code = source.code();
    let tests_from = source.text.find("\n#[cfg(test)]\nmod ").map_or(source.text.len(), |p| p + 1);
    let lines = source.text[..tests_from].lines().count().min(code.lines().count());
    (lines > FILE_LINES_MAX).then(|| format!("{}: {lines} lines", source.path))
}

#[test]
fn files_and_functions_stay_short() {
    let mut long = Vec::new();
    for source in &rust_sources() {
        if !source.is_test() {
            long.extend(long_functions(source));
        }
        long.extend(long_file(source));
    }
    let allowed = |entry: &str| LONG_FUNCTIONS.iter().any(|known| entry.starts_with(known));
    let violations: Vec<&String> = long.iter().filter(|entry| !allowed(entry)).collect();
    assert!(violations.is_empty(), "too long:\n{violations:#?}");
    let unneeded: Vec<&&str> =
        LONG_FUNCTIONS.iter().filter(|known| !long.iter().any(|entry| entry.starts_with(**known))).collect();
    assert!(unneeded.is_empty(), "no longer needed in LONG_FUNCTIONS: {unneeded:?}");
}

#[test]
fn long_functions_and_files_are_detected() {
    let body = "    let x = 1;\n".repeat(FUNCTION_LINES_MAX + 1);
    let text = format!("fn short() {{}}\nfn long() {{\n{body}}}\n");
    let source = Source { path: "x.rs".into(), text };
    assert_eq!(long_functions(&source).len(), 1);
    let file = Source { path: "x.rs".into(), text: "//\n".repeat(FILE_LINES_MAX + 1) };
    assert!(long_file(&file).is_some());
}

#[test]
fn sources_have_no_leftover_markers() {
    // Split in two, so that this file does not match.
    let markers =
        [["TO", "DO"], ["FIX", "ME"], ["XX", "X"], ["dbg", "!("], ["todo", "!("], ["unimplemented", "!("]];
    // An ignored test needs a reason.
    let attributes = [["#[ig", "nore]"]];
    let mut found = Vec::new();
    for source in rust_sources() {
        for [a, b] in markers.iter().chain(&attributes) {
            let marker = format!("{a}{b}");
            for (number, line) in source.text.lines().enumerate().filter(|(_, line)| line.contains(&marker)) {
                found.push(format!("{}:{}: {}", source.path, number + 1, line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn files_have_no_machine_specific_paths() {
    let patterns = [["/wo", "rk/"], ["/ho", "me/"], ["/ro", "ot/"], ["/Use", "rs/"], [".int", "ernal/"]];
    let mut sources = rust_sources();
    for suffix in [".md", ".toml", ".yml", ".txt", ".html", ".js", ".css", ".json", "/run"] {
        sources.extend(files("", suffix));
    }
    let mut found = Vec::new();
    for source in sources {
        for [a, b] in patterns {
            let pattern = format!("{a}{b}");
            for (number, line) in source.text.lines().enumerate().filter(|(_, line)| line.contains(&pattern))
            {
                found.push(format!("{}:{}: {}", source.path, number + 1, line.trim()));
            }
        }
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn top_level_has_only_expected_entries() {
    let mut unexpected = Vec::new();
    for entry in std::fs::read_dir(repository()).expect("the repository") {
        let name = entry.expect("readable").file_name().to_string_lossy().into_owned();
        let known =
            TOP_LEVEL.contains(&name.as_str()) || name.starts_with('.') || name.starts_with("LICENSE");
        if !known {
            unexpected.push(name);
        }
    }
    assert!(unexpected.is_empty(), "unexpected top-level entries: {unexpected:?}");
}

/// Returns the anchors that GitHub and mdBook derive from a page's headings.
fn anchors(page: &str) -> Vec<String> {
    let headings = page.lines().filter(|line| line.starts_with('#'));
    let is_kept = |c: char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    headings
        .map(|line| line.trim_start_matches('#').trim().to_lowercase())
        .map(|text| text.replace(|c| !is_kept(c), "").replace(' ', "-"))
        .collect()
}

#[test]
fn links_between_documents_resolve() {
    let mut broken = Vec::new();
    for source in files("", ".md") {
        let dir = repository().join(&source.path).parent().expect("a file has a parent directory").to_owned();
        for part in source.text.split("](").skip(1) {
            let Some(target) = part.split(')').next() else { continue };
            if target.contains("://") || target.contains(' ') || target.starts_with("mailto:") {
                continue;
            }
            let (file, anchor) = target.split_once('#').unwrap_or((target, ""));
            let page = if file.is_empty() { repository().join(&source.path) } else { dir.join(file) };
            let resolves = page.exists()
                && (anchor.is_empty()
                    || std::fs::read_to_string(&page)
                        .is_ok_and(|text| anchors(&text).iter().any(|a| a == anchor)));
            if !resolves {
                broken.push(format!("{}: {target}", source.path));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn every_invariant_checker_is_documented() {
    let page = std::fs::read_to_string(repository().join("tests/simulation/README.md"))
        .expect("tests/simulation/README.md");
    let checks = files("tests/simulation/src/check", ".rs");
    assert!(checks.len() > 5, "the checkers have moved");
    let names = checks.iter().map(|s| s.path.rsplit('/').next().expect("a name").trim_end_matches(".rs"));
    let missing: Vec<&str> =
        names.filter(|name| *name != "mod" && !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "not in tests/simulation/README.md: {missing:?}");
}

#[test]
fn every_endpoint_has_documented_example() {
    let document = std::fs::read_to_string(repository().join("docs/reference/http-api.md"))
        .expect("docs/reference/http-api.md");
    let sources =
        ["agent/src/http", "node/src", "operator/src"].map(|dir| files(&format!("autopilot/{dir}"), ".rs"));
    let code = sources.iter().flatten().filter_map(|source| source.text.split("#[cfg(test)]").next());
    let tables = code.filter(|code| code.contains("Routes::new("));
    let paths: Vec<&str> =
        tables.flat_map(|code| code.split('"')).filter(|part| part.starts_with("/v1/")).collect();
    assert!(paths.len() >= 40, "the router has moved: {paths:?}");
    let transcript = std::fs::read_to_string(repository().join("tests/live/tests/documentation/http-api.md"))
        .expect("the transcript");
    let blocks = [&document, &transcript].into_iter().flat_map(|page| page.split("```sh example").skip(1));
    let examples: Vec<&str> = blocks.filter_map(|part| part.split("```").next()).collect();
    let module = std::fs::read_to_string(repository().join("autopilot/node/src/server/endpoints.rs"))
        .expect("the table of all endpoints");
    let (_, internal) = module.split_once("| internal endpoint |").expect("the table of internal endpoints");
    let internal = internal.split("\n\n").next().unwrap_or(internal);
    let missing: Vec<&&str> = paths
        .iter()
        .filter(|path| {
            let prefix =
                path.split('{').next().expect("split yields at least one part").trim_end_matches('/');
            // `leave` stops the server, and only servers call the internal endpoints. Other tests call them.
            let has_example =
                **path == "/v1/agent/leave" || examples.iter().any(|example| example.contains(prefix));
            !(internal.contains(prefix) || (has_example && document.contains(prefix)))
        })
        .collect();
    assert!(missing.is_empty(), "not in docs/reference/http-api.md, or without an example: {missing:?}");
}

/// On crates.io, `raft` and `autopilot` are unrelated crates. `cargo package` strips `path` and would depend on those,
/// but it refuses to package a path dependency without a version.
#[test]
fn packages_are_unpublished_and_path_dependencies_unversioned() {
    let mut violations = Vec::new();
    for manifest in files("", "Cargo.toml") {
        let text = &manifest.text;
        if text.contains("[package]")
            && !["publish = false", "publish.workspace = true"].iter().any(|setting| text.contains(setting))
        {
            violations.push(format!("{} may be published", manifest.path));
        }
        let versions = text.lines().filter(|line| line.contains("path = ") && line.contains("version"));
        violations.extend(versions.map(|line| format!("{}: {line}", manifest.path)));
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}

#[test]
fn table_of_contents_lists_every_page() {
    let pages = files("docs", ".md");
    let contents = pages.iter().find(|page| page.path == "docs/SUMMARY.md").expect("the table of contents");
    let names = pages.iter().map(|page| page.path.strip_prefix("docs/").expect("a page of docs"));
    let missing: Vec<&str> =
        names.filter(|name| *name != "SUMMARY.md" && !contents.text.contains(&format!("({name})"))).collect();
    assert!(missing.is_empty(), "not in docs/SUMMARY.md: {missing:?}");
}

#[test]
fn reference_lists_every_configuration_key() {
    let read =
        |name| std::fs::read_to_string(repository().join("docs/reference").join(name)).expect("a page");
    let page = read("configuration.md") + &read("settings.md");
    let mut keys = Vec::new();
    for source in files("autopilot/node/src/config", ".rs") {
        // The structs that the file is parsed into.
        for item in source.text.split("Deserialize)]").skip(1) {
            let Some((_, fields)) = item.split("\n}").next().and_then(|body| body.split_once("struct "))
            else {
                continue;
            };
            let lines = fields.lines().skip(1).filter(|line| !line.trim_start().starts_with(['/', '#']));
            let names = lines.filter_map(|line| line.split_once(": ")?.0.split_whitespace().last());
            keys.extend(names.filter(|name| !name.contains('"')).map(str::to_owned));
        }
    }
    assert!(keys.len() >= 50, "the structs have moved: {keys:?}");
    keys.retain(|key| ![format!("`{key}`"), format!("{key}]")].iter().any(|form| page.contains(form)));
    assert!(keys.is_empty(), "not in configuration.md or settings.md: {keys:?}");
}
