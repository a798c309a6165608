//! Finds skip guards: early returns that depend on the environment, and make a test count as passed although it did not
//! run. Such a test must instead be marked as ignored, with a reason.

use crate::rust_sources;

/// Substrings of a condition that depends on the environment, the build or an installed tool.
const ENVIRONMENT_MARKERS: [&str; 4] = ["env::var", "PLANTED", "cfg!(", "Command::new"];

/// Returns the numbers of the lines that exit a test because of its environment, or print a skip message.
fn guards(text: &str) -> Vec<usize> {
    let lines: Vec<&str> = text.lines().map(str::trim).collect();
    let before = |at: usize, distance: usize| at.checked_sub(distance).map_or("", |at| lines[at]);
    let is_guard = |at: &usize| {
        let (line, condition) = (lines[*at], before(*at, 1));
        let exits = ["return;", "return Ok(());", "continue;"].contains(&line);
        let conditional = condition.starts_with("if ") || condition.ends_with("else {");
        let environmental = |line: &str| ENVIRONMENT_MARKERS.iter().any(|marker| line.contains(marker));
        let starts_test = before(*at, 2).contains("fn ")
            && [3, 4].iter().any(|distance| {
                before(*at, *distance).contains("::test") || before(*at, *distance) == "#[test]"
            });
        let prints_skip = line.contains("println!(") && line.to_lowercase().contains("(\"skip");
        prints_skip
            || (exits && conditional && (environmental(condition) || starts_test))
            || (line.ends_with("else { return };") && environmental(line))
    };
    (0..lines.len()).filter(is_guard).map(|at| at + 1).collect()
}

#[test]
fn no_test_skips_itself() {
    let mut found = Vec::new();
    for source in rust_sources().iter().filter(|source| source.path != "tests/tidy/src/guards.rs") {
        let unit_tests = source.text.find("#[cfg(test)]").unwrap_or(source.text.len());
        let start = if source.is_test() { 0 } else { source.text[..unit_tests].lines().count() };
        let lines = guards(&source.text).into_iter().filter(|line| *line > start);
        found.extend(lines.map(|line| format!("{}:{line}", source.path)));
    }
    assert!(found.is_empty(), "use #[ignore = \"reason\"] instead of skipping:\n{}", found.join("\n"));
}

/// A slow test belongs to the system tier, whose tests are ignored only if they need more than Cargo.
#[test]
fn no_test_is_ignored_in_the_fast_tier_or_for_its_time() {
    for source in rust_sources() {
        let is_system = source.path.starts_with("tests/") || source.path.contains("/tests/system/");
        for line in source.text.lines().filter(|line| line.trim_start().starts_with("#[ignore")) {
            assert!(is_system && !line.contains("slow"), "{}: {line}; see tests/README.md", source.path);
        }
    }
}

#[test]
fn skip_guards_are_detected() {
    assert_eq!(guards("if std::env::var_os(\"SLOW\").is_none() {\nreturn;\n}"), [2]);
    assert_eq!(guards("#[test]\nfn a() {\nif !has_tool() {\nreturn;\n}\n}"), [4]);
    assert_eq!(guards("let Ok(go) = Command::new(\"go\").output() else { return };"), [1]);
    assert_eq!(guards("return eprintln!(\"SKIPPED: no browser\");"), [1]);
    assert!(guards("loop {\nif finished {\nreturn;\n}\n}").is_empty());
}
