//! `coverage.txt` says which tests exercise which call of the libraries. Calls and tests must exist, and every call that
//! `docs/from-hashicorp.md` names must be among them.

use crate::source::files;

const LIST: &str = include_str!("coverage.txt");
const PAGE: &str = include_str!("../../docs/from-hashicorp.md");

fn source(folders: &[&str]) -> String {
    folders.iter().flat_map(|folder| files(folder, ".rs")).map(|file| file.text).collect()
}

fn ticked(line: &str) -> impl Iterator<Item = &str> {
    line.split('`').skip(1).step_by(2)
}

/// Whether something of this name is declared: a type, a function, a field, a constant, a module or a variant.
fn declared(source: &str, name: &str) -> bool {
    let items = ["fn ", "struct ", "enum ", "trait ", "mod ", "const ", "type "]
        .iter()
        .map(|kind| (*kind, " (<;{:=\n"));
    // A public field, and a variant at the beginning of its line.
    let others = [("pub ", ":"), ("    ", ",("), ("    ", " ")];
    items.chain(others).any(|(before, after)| {
        let text = format!("{before}{name}");
        source.match_indices(&text).any(|(at, _)| {
            let rest = &source[at + text.len()..];
            if before == "    " && after == " " {
                rest.starts_with(" {\n")
            } else {
                rest.starts_with(|c| after.contains(c))
            }
        })
    })
}

/// Whether there is a function of this name with a test's attribute above it.
fn is_test(source: &str, name: &str) -> bool {
    source.find(&format!("fn {name}()")).is_some_and(|at| {
        let mut above = source[..at].lines().rev().take(4);
        above.any(|line| line.contains("test]") || line.contains("test(") || line.contains("proptest"))
    })
}

#[test]
#[ignore = "slow"]
fn every_call_and_every_test_of_the_list_exists() {
    let libraries = source(&["raft/src", "raft/types/src", "autopilot/src"]);
    let tests = source(&["raft", "autopilot", "tests"]);
    let mut wrong = Vec::new();
    for block in LIST.split("\n\n").skip(1) {
        let (calls, names): (Vec<&str>, Vec<&str>) = block.lines().partition(|line| !line.starts_with(' '));
        assert!(!names.is_empty(), "no test for {calls:?}");
        let parts = calls.iter().flat_map(|line| ticked(line)).flat_map(|call| call.split("::"));
        wrong.extend(parts.filter(|part| !declared(&libraries, part)));
        wrong.extend(names.iter().map(|name| name.trim()).filter(|name| !is_test(&tests, name)));
    }
    assert!(wrong.is_empty(), "these do not exist: {wrong:#?}");
}

#[test]
fn every_call_that_the_page_for_newcomers_names_is_in_the_list() {
    let covered: Vec<&str> = LIST.lines().flat_map(ticked).collect();
    // The second cell of a table with calls; the one with questions has none.
    let cells =
        PAGE.lines().filter(|line| line.starts_with("| `")).filter_map(|line| line.split(" | ").nth(1));
    let calls: Vec<&str> = cells.flat_map(ticked).collect();
    assert!(calls.len() > 50, "{calls:?}");
    let missing: Vec<_> = calls.iter().filter(|call| !covered.contains(call)).collect();
    assert!(missing.is_empty(), "{missing:?}");
}

#[test]
fn what_does_not_exist_is_noticed() {
    let source = "pub struct Known {\n    pub field: u8,\n}\npub enum Choice {\n    One,\n    Two(u8),\n}\n";
    for name in ["Known", "field", "One", "Two"] {
        assert!(declared(source, name), "{name}");
    }
    for name in ["Unknown", "fields", "Three", "Kn", "u8"] {
        assert!(!declared(source, name), "{name}");
    }
    assert!(is_test("#[test]\nfn holds() {}", "holds") && !is_test("fn holds() {}", "holds"));
    assert_eq!(ticked("`a` and `b::c`").collect::<Vec<_>>(), ["a", "b::c"]);
}
