//! Checks that the architecture page matches the code.

use crate::order::ORDERS;
use crate::source::{Source, repository, words};

fn read(path: &str) -> String {
    std::fs::read_to_string(repository().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// Returns the name and the file of each link like ``[`name`](../../file.rs)`` whose text is an identifier.
fn linked_functions(page: &str) -> Vec<(&str, &str)> {
    let links = page.split("[`").skip(1).filter_map(|link| link.split(')').next()?.split_once("`](../../"));
    links.filter(|(name, path)| path.ends_with(".rs") && !name.contains('.')).collect()
}

#[test]
fn traced_functions_exist() {
    for page in ["docs/design/architecture.md", "docs/design/autopilot.md"].map(read) {
        let functions = linked_functions(&page);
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
    let page = read("docs/design/architecture.md");
    let rows: Vec<_> = page.lines().filter_map(|line| line.strip_prefix("| `")?.split('`').next()).collect();
    for (root, order) in ORDERS {
        assert!(rows.windows(order.len()).any(|table| table == *order), "no table lists {root}: {order:?}");
    }
}
