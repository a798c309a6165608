//! Checks that files have no import cycles, so that each can be understood before those that build on it.
//!
//! A file imports another if its code, unit tests aside, names a path into it. Declaring a child module is not an
//! import.

use std::collections::BTreeMap;

use crate::source::{Source, files, words};

/// The directories that must be free of cycles.
const DIRS: &[&str] = &[
    "autopilot/agent/src",
    "autopilot/node/src",
    "autopilot/sqlite/src",
    "autopilot/operator/src",
    "autopilot/src/core",
    "autopilot/src/driver",
    "raft/src/core",
    "raft/src/driver",
];

pub(crate) type ModulePath = Vec<String>;

/// Returns the module path of a file; `None` for `main.rs`, which is a separate crate.
pub(crate) fn module(file: &str) -> Option<ModulePath> {
    let relative = file.split_once("/src/").map_or(file, |(_, relative)| relative).trim_end_matches(".rs");
    let mut path: ModulePath = relative.split('/').map(str::to_owned).collect();
    path.pop_if(|last| ["mod", "lib"].contains(&last.as_str()));
    (relative != "main").then_some(path)
}

/// Parses the path or `{...}` group at offset `at`, resolves it against the module `path` and adds the results to
/// `found`. Returns the end offset.
pub(crate) fn read_paths(
    code: &str,
    mut at: usize,
    mut path: ModulePath,
    found: &mut Vec<ModulePath>,
) -> usize {
    loop {
        if code[at..].starts_with('{') {
            while let Some(next) =
                code[at..].find(['}', ',', '{']).filter(|n| !code[at + n..].starts_with('}'))
            {
                at += next + 1;
                at += code[at..].len() - code[at..].trim_start().len();
                at = read_paths(code, at, path.clone(), found);
            }
            return at + code[at..].find('}').map_or(0, |end| end + 1);
        }
        let length = code[at..].find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(code.len() - at);
        let name = &code[at..at + length];
        at += length;
        match name {
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            "self" | "" => {}
            name => path.push(name.to_owned()),
        }
        if !code[at..].starts_with("::") {
            found.push(path);
            return at;
        }
        at += 2;
    }
}

/// Returns the paths into its own crate that the code of the module `importer` names.
pub(crate) fn named_paths(code: &str, importer: &ModulePath, children: &[&str]) -> Vec<ModulePath> {
    let mut paths = Vec::new();
    for at in ["crate", "super", "self"].iter().chain(children).flat_map(|name| words(code, name)) {
        let name = code[at..].split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
        let is_nested = [":", ".", "(in "].iter().any(|before| code[..at].ends_with(before));
        if !is_nested && code[at + name.len()..].starts_with("::") {
            read_paths(code, at, importer.clone(), &mut paths);
        }
    }
    paths
}

/// Maps each file to the files that it imports.
fn imports(sources: &[Source]) -> BTreeMap<&str, Vec<&str>> {
    let modules: BTreeMap<ModulePath, &Source> =
        sources.iter().filter_map(|source| Some((module(&source.path)?, source))).collect();
    let mut imports = BTreeMap::new();
    for (importer, source) in &modules {
        let code = source.code();
        let children =
            modules.keys().filter(|path| path.split_last().is_some_and(|(_, parent)| parent == importer));
        let children = children.filter_map(|path| path.last().map(String::as_str));
        let paths = named_paths(&code, importer, &children.collect::<Vec<_>>());
        let mut files: Vec<&str> = paths
            .iter()
            .filter_map(|path| (0..=path.len()).rev().find_map(|length| modules.get(&path[..length])))
            .map(|file| file.path.as_str())
            .filter(|file| *file != source.path)
            .collect();
        files.sort_unstable();
        files.dedup();
        imports.insert(source.path.as_str(), files);
    }
    imports
}

/// Lists the files that are in a cycle or between two cycles, with their imports among those files.
fn cycles(sources: &[Source]) -> Vec<String> {
    nodes_in_cycles(imports(sources))
}

/// Like [`cycles`], but treats each top-level module of a crate as one node.
fn module_cycles(sources: &[Source]) -> Vec<String> {
    fn top(file: &str) -> &str {
        let relative = file.split_once("/src/").map_or(file, |(_, relative)| relative);
        relative.split(['/', '.']).next().unwrap_or(relative)
    }
    let mut graph: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (file, imports) in imports(sources) {
        let others = imports.into_iter().map(top).filter(|module| *module != top(file));
        graph.entry(top(file)).or_default().extend(others);
    }
    nodes_in_cycles(graph)
}

fn nodes_in_cycles(mut remaining: BTreeMap<&str, Vec<&str>>) -> Vec<String> {
    loop {
        let before = remaining.len();
        let imported = remaining.values().flatten().copied().collect::<Vec<_>>();
        remaining.retain(|file, imports| !imports.is_empty() && imported.contains(file));
        let files: Vec<&str> = remaining.keys().copied().collect();
        remaining.values_mut().for_each(|imports| imports.retain(|file| files.contains(file)));
        if remaining.len() == before {
            return remaining
                .iter()
                .map(|(file, imports)| format!("{file} imports {}", imports.join(", ")))
                .collect();
        }
    }
}

pub(crate) fn product_sources(dir: &str) -> Vec<Source> {
    let mut sources = files(dir, ".rs");
    sources.retain(|source| !source.is_test());
    sources
}

#[test]
fn agent_modules_have_no_import_cycles() {
    let cycles = module_cycles(&product_sources("autopilot/agent/src"));
    assert!(cycles.is_empty(), "import cycle:\n{}", cycles.join("\n"));
}

#[test]
fn cycle_between_modules_is_detected() {
    let sources = [
        ("a/one", "use crate::b::one::B;"),
        ("a/two", ""),
        ("b/one", ""),
        ("b/two", "use crate::a::two::A;"),
    ]
    .map(|(path, text)| Source { path: format!("x/src/{path}.rs"), text: text.to_owned() });
    assert!(cycles(&sources).is_empty());
    assert_eq!(module_cycles(&sources), ["a imports b", "b imports a"]);
}

#[test]
fn files_have_no_import_cycles() {
    for dir in DIRS {
        let sources = product_sources(dir);
        assert!(
            imports(&sources).values().any(|imports| imports.len() > 1),
            "no imports found in {dir}; has it moved?"
        );
        let cycles = cycles(&sources);
        assert!(cycles.is_empty(), "import cycle in {dir}:\n{}", cycles.join("\n"));
    }
}

#[test]
fn cycles_are_detected_through_groups_super_and_children() {
    let file = |path: &str, text: &str| Source { path: format!("x/src/{path}.rs"), text: text.to_owned() };
    let acyclic = vec![
        file("lib", "mod a; mod b; pub use a::A;"),
        file("a/mod", "mod inner; use crate::b::{self, c::{D, E as F}, G};"),
        file("a/inner", "pub(in crate::a) struct A; #[cfg(test)] mod tests { use super::super::A; }"),
        file("b/mod", "pub mod c;"),
        file("b/c", "fn f() { std::fs::read(x) }"),
    ];
    assert_eq!(cycles(&acyclic), Vec::<String>::new());
    for (index, text) in [
        (2, "use super::A; use super::super::b::c;"),
        (3, "use crate::A;"),
        (4, "fn f() { super::super::a::g() }"),
        (4, "use crate::{a::{inner, A}, b};"),
    ] {
        let mut cyclic = acyclic
            .iter()
            .map(|source| Source { path: source.path.clone(), text: source.text.clone() })
            .collect::<Vec<_>>();
        cyclic[1].text += " fn g() { inner::h() }";
        cyclic[index].text = text.to_owned();
        let cycles = cycles(&cyclic);
        assert!(cycles.iter().any(|line| line.starts_with(&cyclic[index].path)), "{text}: {cycles:?}");
    }
}
