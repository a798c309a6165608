//! No file imports another in a circle: each can be read and understood before those that build on it.
//!
//! A file imports another where its code, unit tests aside, names a path into it. That a module declares its children is no import.

use std::collections::BTreeMap;

use crate::source::{Source, files, words};

/// Folders without circles.
const FOLDERS: &[&str] =
    &["autopilot/agent/src", "autopilot/node/src", "autopilot/operator/src", "autopilot/src/core"];

type Path = Vec<String>;

/// The module that a file is; `None` for the file of a binary, which is a crate of its own.
fn module(file: &str) -> Option<Path> {
    let inside = file.split_once("/src/").map_or(file, |(_, inside)| inside).trim_end_matches(".rs");
    let mut path: Path = inside.split('/').map(str::to_owned).collect();
    path.pop_if(|last| ["mod", "lib"].contains(&last.as_str()));
    (inside != "main").then_some(path)
}

/// Adds each path that begins at `at`, a group of them too, as seen from the module `path`. Gives the end.
fn read_paths(code: &str, mut at: usize, mut path: Path, found: &mut Vec<Path>) -> usize {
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

/// Each file with those that it imports.
fn imports(sources: &[Source]) -> BTreeMap<&str, Vec<&str>> {
    let modules: BTreeMap<Path, &Source> =
        sources.iter().filter_map(|source| Some((module(&source.path)?, source))).collect();
    let mut imports = BTreeMap::new();
    for (own, source) in &modules {
        let code = source.code();
        let children = modules.keys().filter(|path| path.split_last().is_some_and(|(_, above)| above == own));
        let children = children.filter_map(|path| path.last().map(String::as_str));
        let mut paths = Vec::new();
        for at in ["crate", "super", "self"].into_iter().chain(children).flat_map(|name| words(&code, name)) {
            let name =
                code[at..].split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap_or_default();
            let inside = [":", ".", "(in "].iter().any(|before| code[..at].ends_with(before));
            if !inside && code[at + name.len()..].starts_with("::") {
                read_paths(&code, at, own.clone(), &mut paths);
            }
        }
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

/// The files in circles, or between two of them, with what they import there.
fn circles(sources: &[Source]) -> Vec<String> {
    let mut left = imports(sources);
    loop {
        let (before, imported) = (left.len(), left.values().flatten().copied().collect::<Vec<_>>());
        left.retain(|file, imports| !imports.is_empty() && imported.contains(file));
        let files: Vec<&str> = left.keys().copied().collect();
        left.values_mut().for_each(|imports| imports.retain(|file| files.contains(file)));
        if left.len() == before {
            return left
                .iter()
                .map(|(file, imports)| format!("{file} imports {}", imports.join(", ")))
                .collect();
        }
    }
}

#[test]
fn no_file_imports_another_in_a_circle() {
    for folder in FOLDERS {
        let mut sources = files(folder, ".rs");
        sources.retain(|source| !source.is_test());
        // It only gives earlier names to the items of the modules that re-export it.
        sources.iter_mut().filter(|it| it.path.ends_with("/deprecated.rs")).for_each(|it| it.text.clear());
        assert!(imports(&sources).values().any(|imports| imports.len() > 1), "{folder} has moved");
        let circles = circles(&sources);
        assert!(circles.is_empty(), "a circle in {folder}:\n{}", circles.join("\n"));
    }
}

#[test]
fn a_circle_is_found_in_groups_climbs_and_uses_of_children() {
    let file = |path: &str, text: &str| Source { path: format!("x/src/{path}.rs"), text: text.to_owned() };
    let line = vec![
        file("lib", "mod a; mod b; pub use a::A;"),
        file("a/mod", "mod inner; use crate::b::{self, c::{D, E as F}, G};"),
        file("a/inner", "pub(in crate::a) struct A; #[cfg(test)] mod tests { use super::super::A; }"),
        file("b/mod", "pub mod c;"),
        file("b/c", "fn f() { std::fs::read(x) }"),
    ];
    assert_eq!(circles(&line), Vec::<String>::new());
    for (at, text) in [
        (2, "use super::A; use super::super::b::c;"),
        (3, "use crate::A;"),
        (4, "fn f() { super::super::a::g() }"),
        (4, "use crate::{a::{inner, A}, b};"),
    ] {
        let mut round =
            line.iter().map(|s| Source { path: s.path.clone(), text: s.text.clone() }).collect::<Vec<_>>();
        round[1].text += " fn g() { inner::h() }";
        round[at].text = text.to_owned();
        let circles = circles(&round);
        assert!(circles.iter().any(|line| line.starts_with(&round[at].path)), "{text}: {circles:?}");
    }
}
