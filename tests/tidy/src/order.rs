//! Checks the order of the modules in a folder: each may use only itself and earlier ones, unit tests aside.
//!
//! A name that the folder's root file imports or re-exports counts as the module that it comes from. The check reads
//! paths, so it does not see a call of a method that a later module adds to an earlier type.

use crate::cycles::{ModulePath, module, named_paths, product_sources, read_paths};
use crate::source::{Source, words};

/// Each root folder with all the modules directly in it, folders and files alike.
pub(crate) const ORDERS: &[(&str, &[&str])] = &[
    (
        "autopilot/src/core",
        &["input", "safety", "update", "reconcile", "autoscaling", "explain", "control", "requests"],
    ),
    (
        "autopilot/src/driver",
        &["handle", "calls", "state", "task", "requests", "serve", "builder", "supervise"],
    ),
    (
        "autopilot/node/src",
        &[
            "system",
            "network",
            "config",
            "machine",
            "cluster",
            "maintenance",
            "server",
            "node",
            "testing",
            "internals",
        ],
    ),
];

/// The names that the `use` declarations of a root file define, with their targets.
struct Aliases {
    names: Vec<(ModulePath, ModulePath)>,
    /// The module that contains each `*`, and the module that it imports from.
    globs: Vec<(ModulePath, ModulePath)>,
}

impl Aliases {
    fn read(root: &ModulePath, code: &str) -> Self {
        let mut aliases = Self { names: Vec::new(), globs: Vec::new() };
        for at in words(code, "use") {
            let scope = [root.clone(), inline_modules(&code[..at])].concat();
            let tree = code[at + "use".len()..].split(';').next().unwrap_or_default().trim();
            // As segments of the path, these survive `read_paths`. No module can have a keyword as its name.
            let tree = tree.replace(" as ", "::as::").replace('*', "in");
            let mut paths = Vec::new();
            read_paths(&tree, 0, scope.clone(), &mut paths);
            for path in paths {
                let named = |name: &String| [scope.clone(), vec![name.clone()]].concat();
                match path.as_slice() {
                    [target @ .., glob] if glob == "in" => {
                        aliases.globs.push((scope.clone(), target.to_vec()));
                    }
                    [target @ .., keyword, name] if keyword == "as" => {
                        aliases.names.push((named(name), target.to_vec()));
                    }
                    [.., name] => aliases.names.push((named(name), path.clone())),
                    [] => {}
                }
            }
        }
        aliases
    }

    /// Returns what the path may stand for. A name that is not listed may come from any `*` in the innermost scope.
    fn targets(&self, path: &[String]) -> Vec<ModulePath> {
        let replace =
            |(from, to): &(ModulePath, ModulePath)| Some([to, path.strip_prefix(from.as_slice())?].concat());
        if let Some(target) = self.names.iter().find_map(replace) {
            return vec![target];
        }
        // The path may be that of a whole inline module.
        let contents = self.names.iter().filter(|(name, _)| name.starts_with(path)).map(|(_, to)| to.clone());
        let globs = || self.globs.iter().filter(|(scope, _)| path.starts_with(scope));
        let depth = globs().map(|(scope, _)| scope.len()).max();
        globs().filter(|(scope, _)| Some(scope.len()) == depth).filter_map(replace).chain(contents).collect()
    }
}

/// Returns the inline modules that are open at the end of `code`.
fn inline_modules(code: &str) -> ModulePath {
    let mut open = Vec::new();
    for (at, brace) in code.match_indices(['{', '}']) {
        if brace == "}" {
            open.pop();
        } else {
            let mut before = code[..at].split_whitespace().rev();
            open.push(before.next().filter(|_| before.next() == Some("mod")));
        }
    }
    open.into_iter().flatten().map(str::to_owned).collect()
}

fn violations(dir: &str, order: &[&str], sources: &[Source]) -> Vec<String> {
    let root = module(&format!("{dir}/mod.rs")).expect("not a main.rs");
    let modules: Vec<_> = sources.iter().filter_map(|source| Some((module(&source.path)?, source))).collect();
    let (_, root_file) = modules.iter().find(|(path, _)| *path == root).expect("a mod.rs or lib.rs");
    let aliases = Aliases::read(&root, &root_file.code());
    let rank = |path: &[String]| {
        let position = |name: &String| order.iter().position(|listed| listed == name);
        position(path.strip_prefix(root.as_slice())?.first()?)
    };
    let mut found = Vec::new();
    for (position, name) in order.iter().enumerate() {
        if modules.iter().all(|(path, _)| rank(path) != Some(position)) {
            found.push(format!("{dir} has no module {name}"));
        }
    }
    for (path, source) in modules.iter().filter(|(path, _)| *path != root) {
        let Some(own) = rank(path) else {
            found.push(format!("{} is not in the order", source.path));
            continue;
        };
        let mut used = named_paths(&source.code(), path, &[]);
        // An alias may refer to another. One of an external crate refers to itself, hence the bound.
        for _ in 0..4 {
            let resolve =
                |path: ModulePath| if rank(&path).is_some() { vec![path] } else { aliases.targets(&path) };
            used = used.into_iter().flat_map(resolve).collect();
        }
        let later = used.iter().filter(|path| rank(path) > Some(own));
        found.extend(later.map(|path| format!("{} uses {}", source.path, path.join("::"))));
    }
    found
}

#[test]
fn modules_use_only_earlier_ones() {
    let found: Vec<_> =
        ORDERS.iter().flat_map(|(dir, order)| violations(dir, order, &product_sources(dir))).collect();
    assert!(found.is_empty(), "out of order:\n{}", found.join("\n"));
}

fn check(order: &[&str], text: &str) -> Vec<String> {
    let root = "mod low; mod high; pub use {axum, raft}; pub use low::Low; pub use self::high::{High, config, x as renamed};
        pub use config::Setup; pub use high::rest::*;
        pub mod old { pub use crate::high::Old; pub use crate::low::Fine; } pub mod all { pub use crate::low::*; }";
    let sources = [("lib", root), ("low/a", text), ("high", "use crate::{Low, low::a};")]
        .map(|(path, text)| Source { path: format!("x/src/{path}.rs"), text: text.to_owned() });
    violations("x/src", order, &sources)
}

#[test]
fn later_modules_are_detected_through_super_and_reexports() {
    let allowed =
        "use crate::{Low, all::Any, old::Fine, raft::Raft}; #[cfg(test)] mod tests { use crate::High; }";
    assert_eq!(check(&["low", "high"], allowed), Vec::<String>::new());
    for text in [
        "use crate::high::High;",
        "fn f() { super::super::high::g() }",
        "use super::super::High;",
        "use crate::{Low, config::Config};",
        "use crate::renamed;",
        "use crate::Setup;",
        "use crate::FromGlob;",
        "use crate::old::Old;",
        "use crate::old;",
        "use crate::*;",
    ] {
        let found = check(&["low", "high"], text);
        assert!(found.iter().any(|line| line.starts_with("x/src/low/a.rs uses high")), "{text}: {found:?}");
    }
}

#[test]
fn unlisted_and_missing_modules_are_detected() {
    assert_eq!(
        check(&["low", "gone"], ""),
        ["x/src has no module gone", "x/src/high.rs is not in the order"]
    );
}
