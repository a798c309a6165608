//! Generates the manual's tables of codes from the list of reasons and each crate's `notes.rs`. `UPDATE_DOCS=1`
//! rewrites them.

use std::collections::BTreeMap;

use crate::source::{Source, files, repository};

const PAGE: &str = "docs/reference/reasons.md";
const REASONS: &str = "autopilot/src/model/reason/codes.rs";

fn read(path: &str) -> String {
    std::fs::read_to_string(repository().join(path)).expect(path)
}

fn product_sources() -> impl Iterator<Item = Source> {
    ["promoter-plugins", "autopilot"].into_iter().flat_map(|dir| files(dir, ".rs")).filter(|it| !it.is_test())
}

fn row(code: &str, meaning: &str, remedy: &str) -> String {
    assert!(!meaning.is_empty(), "{code} has no meaning");
    let [meaning, remedy] = [meaning, remedy].map(|text| text.trim().trim_end_matches('.'));
    format!("| `{code}` | {}{} | {remedy} |\n", meaning[..1].to_lowercase(), &meaning[1..])
}

/// Returns the rows of each table. In a `notes.rs`, `// Table: NAME` applies to the constants below it.
fn tables() -> BTreeMap<String, Vec<String>> {
    let mut tables: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for entry in read(REASONS).split(" => \"").skip(1) {
        let (entry, _) = entry.split_once("\";").expect("the end of a reason");
        let cells: Vec<&str> = entry.split('"').step_by(2).chain([""]).collect();
        tables.entry("reasons".into()).or_default().push(row(cells[0], cells[1], cells[2]));
    }
    let is_notes = |path: &str| path.ends_with("/src/notes.rs") || path.ends_with("/src/system/notes.rs");
    for source in product_sources().filter(|source| is_notes(&source.path)) {
        let (mut table, mut comment) = ("", String::new());
        for line in source.text.lines() {
            if let Some(name) = line.strip_prefix("// Table: ") {
                table = name;
            } else if let Some(text) = line.strip_prefix("///") {
                comment.push_str(text);
            } else if line.starts_with("pub(crate) const ") {
                let code = line.split('"').nth(1).expect("a code");
                let (meaning, remedy) = comment.split_once("Remedy:").unwrap_or((&comment, ""));
                tables.entry(table.into()).or_default().push(row(code, meaning, remedy));
                comment.clear();
            }
        }
    }
    tables
}

#[test]
fn manual_lists_every_code() {
    let mut page = read(PAGE);
    for (name, mut rows) in tables() {
        rows.sort();
        rows.dedup();
        let [start, end] = ["generated", "end"].map(|marker| {
            page.find(&format!("<!-- {marker}: {name} -->")).unwrap_or_else(|| panic!("no table {name:?}"))
        });
        let header = "| code | meaning | remedy |\n|---|---|---|";
        page.replace_range(
            start..end,
            &format!("<!-- generated: {name} -->\n\n{header}\n{}\n", rows.concat()),
        );
    }
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(repository().join(PAGE), &page).expect(PAGE);
    }
    assert!(read(PAGE) == page, "{PAGE} is outdated; run `UPDATE_DOCS=1 cargo test -p tidy`");
}

/// Returns the string literals that `source` uses as the code of a note.
fn literal_codes(source: &Source) -> Vec<&str> {
    let code = source.code();
    // Such a file collects its codes in pairs or through a helper.
    let is_indirect = code.contains("::new(code,") || code.contains("{ code, text");
    let literals = source.text.match_indices("\",").filter(|(end, _)| code[end + 1..].starts_with(','));
    let raised = literals.filter_map(|(end, _)| {
        let start = source.text[..end].rfind('"')?;
        let before = code[..start].trim_end_matches([' ', '\n', ',']);
        let literal = &source.text[start + 1..end];
        let is_direct = ["Finding::new(", "Reason::new(", " code:"].iter().any(|it| before.ends_with(it));
        let is_passed_on = before.ends_with("faults.set(") || (is_indirect && before.ends_with('('));
        let is_text_or_header = literal.contains(' ') || literal.starts_with("x-");
        (!is_text_or_header && (is_direct || (is_passed_on && literal.contains('-')))).then_some(literal)
    });
    raised.collect()
}

#[test]
fn notes_are_raised_with_constants() {
    let mut found = Vec::new();
    for source in product_sources() {
        found.extend(literal_codes(&source).iter().map(|code| format!("{}: {code}", source.path)));
    }
    assert!(found.is_empty(), "declare these codes in the crate's notes.rs:\n{}", found.join("\n"));
}

#[test]
fn literal_codes_are_detected() {
    let text = r#"Finding::new("a", t); faults.set("key", "b-c", t); ("d-e", t); Reason::new(code, t); // ("f-g", t)"#;
    assert_eq!(literal_codes(&Source { path: "x.rs".into(), text: text.into() }), ["a", "b-c", "d-e"]);
}

#[test]
fn manual_has_every_status_in_order() {
    let (source, page) =
        (read("autopilot/node/src/cluster/status.rs"), read("docs/operations/cluster-down.md"));
    let texts =
        source.lines().filter(|line| line.trim().starts_with("Self::")).filter_map(|it| it.split('"').nth(1));
    let rows: Vec<_> = texts.map(|text| page.find(&format!("| `{text}` |")).expect(text)).collect();
    assert!(rows.len() > 10 && rows.is_sorted(), "{rows:?}");
}
