//! Checks that the descriptions of the architecture match the code.

use crate::order::ORDERS;
use crate::source::{Source, repository, words};

fn read(path: &str) -> String {
    std::fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the name and the file of each link like ``[`name`](../../file.rs)`` whose text is an identifier. `root` leads from
/// the page to the repository.
fn linked_functions<'a>(page: &'a str, root: &str) -> Vec<(&'a str, &'a str)> {
    let separator = format!("`]({root}");
    let links = page.split("[`").skip(1).filter_map(|link| link.split(')').next()?.split_once(&separator));
    let is_module = |name: &str, path: &str| path.ends_with(&format!("/{name}/mod.rs"));
    links
        .filter(|(name, path)| path.ends_with(".rs") && !name.contains('.') && !is_module(name, path))
        .collect()
}

#[test]
fn traced_functions_exist() {
    for (page, root) in [("docs/design/architecture.md", "../../"), ("tests/README.md", "../")] {
        let page = read(page);
        let functions = linked_functions(&page, root);
        assert!(!functions.is_empty());
        for (name, path) in functions {
            let code = Source { path: path.to_owned(), text: read(path) }.code();
            assert!(
                words(&code, name).any(|at| code[..at].ends_with("fn ")),
                "{path} has no function {name}"
            );
        }
    }
}

#[test]
fn folders_are_listed_in_their_order() {
    for (root, order) in ORDERS {
        let file = read(&format!("{root}/{}", if root.ends_with("/src") { "lib.rs" } else { "mod.rs" }));
        let comments = file.lines().filter(|line| line.starts_with("//"));
        let items: Vec<_> = comments.filter_map(|line| line.split_once("`:")?.0.rsplit('`').next()).collect();
        assert!(items.windows(order.len()).any(|list| list == *order), "{root} does not list {order:?}");
    }
}
