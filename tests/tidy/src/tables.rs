//! Every row of a Markdown table has as many cells as its header. Renderers drop or pad the difference silently.

use crate::source::files;

/// As in GitHub's Markdown, a pipe separates cells even inside a code span, unless it is escaped.
fn cells(row: &str) -> usize {
    let row = row.replace("\\|", "");
    row[1..].strip_suffix('|').unwrap_or(&row[1..]).split('|').count()
}

fn errors(page: &str) -> Vec<String> {
    let lines: Vec<&str> = page.lines().map(str::trim).collect();
    let is_delimiter = |line: &&str| line.contains('-') && line.chars().all(|c| "|-: ".contains(c));
    let (mut found, mut fenced, mut header) = (Vec::new(), false, None);
    for (at, line) in lines.iter().enumerate() {
        fenced ^= line.starts_with("```");
        if fenced || !line.starts_with('|') {
            header = None;
            continue;
        }
        if header.is_none() && !lines.get(at + 1).is_some_and(is_delimiter) {
            found.push(format!("{}: a table without a header", at + 1));
        }
        let (expected, actual) = (*header.get_or_insert_with(|| cells(line)), cells(line));
        if actual != expected {
            found.push(format!("{}: {actual} cells instead of {expected}", at + 1));
        }
    }
    found
}

#[test]
fn table_rows_match_their_headers() {
    let mut found = Vec::new();
    for page in files("", ".md") {
        found.extend(errors(&page.text).iter().map(|error| format!("{}:{error}", page.path)));
    }
    assert!(found.is_empty(), "{}", found.join("\n"));
}

#[test]
fn malformed_tables_are_detected() {
    assert!(errors("| a | b |\n|---|---|\n| `x\\|y` | |\n\n```\n| not a table\n```").is_empty());
    assert_eq!(errors("| a | b |\n|---|---|\n| 1 | 2 | 3 |"), ["3: 3 cells instead of 2"]);
    assert_eq!(errors("text\n\n| 1 | 2 |"), ["3: a table without a header"]);
}
