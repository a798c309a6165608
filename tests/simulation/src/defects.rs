//! The planted defects of the Raft core, autopilot and its policies, defined in `tests/simulation/defects/*.toml`.
//!
//! Each defect names a piece of product source and its replacement. [`plant`] emits both, and a switch selects one at
//! run time:
//!
//! ```text
//! if granted >= quorum {            (if planted::is(17) { granted + 1 >= quorum } else { granted >= quorum })
//! ```
//!
//! The original text must occur exactly once in its file, or in the named function, so an outdated entry is an error
//! rather than a silent no-op. Several defects may replace the same text; any other overlap is an error.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::LazyLock;

use serde::Deserialize;

/// One defect.
#[derive(Debug, Deserialize)]
pub struct Defect {
    /// The related catalogue ids, followed by a description.
    pub about: String,
    /// What is expected to detect the defect.
    #[serde(default)]
    pub found: Found,
    /// The file to edit, relative to the repository root.
    file: String,
    /// The first edit.
    #[serde(flatten)]
    edit: Edit,
    /// Additional edits.
    #[serde(default)]
    also: Vec<Edit>,
}

impl Defect {
    /// All edits, each with its file.
    fn edits(&self) -> impl Iterator<Item = (&str, &Edit)> {
        let edits = std::iter::once(&self.edit).chain(&self.also);
        edits.map(|edit| (edit.file.as_ref().unwrap_or(&self.file).as_str(), edit))
    }

    /// The files that it changes.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.edits().map(|(file, _)| file)
    }
}

/// What is expected to detect a defect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Found {
    /// Random runs.
    #[default]
    Always,
    /// A scenario. Random runs may miss it within the usual number of seeds.
    Seldom,
    /// Only scenarios: random runs almost never trigger it.
    ByStories,
}

/// A text replacement.
#[derive(Debug, Deserialize)]
struct Edit {
    /// Overrides the defect's file.
    file: Option<String>,
    /// The function to search; `None` for the whole file.
    function: Option<String>,
    /// An expression, or whole statements.
    find: String,
    put: String,
}

/// All defects of one crate by name.
type Defects = BTreeMap<String, Defect>;

static RAFT: LazyLock<Defects> = LazyLock::new(|| read(include_str!("../defects/raft.toml")));
static AUTOPILOT: LazyLock<Defects> = LazyLock::new(|| read(include_str!("../defects/autopilot.toml")));
static POLICIES: LazyLock<Defects> = LazyLock::new(|| read(include_str!("../defects/policies.toml")));

fn read(text: &str) -> Defects {
    toml::from_str(text).unwrap_or_else(|error| panic!("tests/simulation/defects: {error}"))
}

/// The defects of the Raft core.
pub fn of_raft() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    RAFT.iter().map(|(name, defect)| (name.as_str(), defect))
}

/// The defects of autopilot.
pub fn of_autopilot() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    AUTOPILOT.iter().map(|(name, defect)| (name.as_str(), defect))
}

/// The defects of the built-in policies.
pub fn of_policies() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    POLICIES.iter().map(|(name, defect)| (name.as_str(), defect))
}

/// All defects. The switch identifies each by its one-based position in this list.
pub fn all() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    of_raft().chain(of_autopilot()).chain(of_policies())
}

/// The number that identifies a defect to the switch; zero for an unknown name.
#[must_use]
pub fn number(name: &str) -> usize {
    all().position(|(known, _)| known == name).map_or(0, |at| at + 1)
}

/// Returns the source of a file with all its defects planted.
///
/// # Errors
/// If an entry's text does not occur exactly once, or overlaps that of another entry.
pub fn plant(file: &str, text: &str) -> Result<String, String> {
    let mut edits: BTreeMap<(usize, usize), Vec<(usize, &Edit)>> = BTreeMap::new();
    for (place, (name, defect)) in all().enumerate() {
        for (_, edit) in defect.edits().filter(|(its, _)| *its == file) {
            let found = find(text, edit).map_err(|why| format!("{name}: {why} in {file}"))?;
            edits.entry((found.start, found.end)).or_default().push((place + 1, edit));
        }
    }
    let mut planted = String::new();
    let mut written = 0;
    for ((start, end), choices) in edits {
        if start < written {
            let name = all().nth(choices[0].0 - 1).map_or("", |(name, _)| name);
            return Err(format!("{name}: its text overlaps that of another defect in {file}"));
        }
        planted.push_str(&text[written..start]);
        planted.push_str(&chosen(&text[start..end], &choices));
        written = end;
    }
    planted.push_str(&text[written..]);
    Ok(planted)
}

/// Builds an expression that evaluates the enabled replacement, or else the original.
fn chosen(original: &str, choices: &[(usize, &Edit)]) -> String {
    let put = |(number, edit): &(usize, &Edit)| {
        format!("if raft_types::planted::is({number}) {{ {} }} else ", edit.put.trim())
    };
    let all = format!("{}{{ {original} }}", choices.iter().map(put).collect::<String>());
    let is_statement = original.ends_with([';', '}']);
    if is_statement { all } else { format!("({all})") }
}

/// Finds the only occurrence of the edit's text. All runs of whitespace compare equal.
fn find(text: &str, edit: &Edit) -> Result<Range<usize>, String> {
    let Range { start, end } = match &edit.function {
        Some(name) => body(text, name)?,
        None => 0..text.len(),
    };
    let wanted: Vec<&str> = edit.find.split_whitespace().collect();
    let first = *wanted.first().ok_or("the text to find is empty")?;
    let places = text[start..end].match_indices(first).map(|(at, _)| start + at);
    let mut found = places.filter_map(|at| Some(at..end_of(&text[at..end], &wanted)? + at));
    match (found.next(), found.count()) {
        (Some(place), 0) => Ok(place),
        (None, _) => Err(format!("{:?} does not occur", edit.find)),
        (Some(_), more) => Err(format!("{:?} occurs {} times", edit.find, more + 1)),
    }
}

fn end_of(text: &str, wanted: &[&str]) -> Option<usize> {
    let mut rest = text;
    for (place, word) in wanted.iter().enumerate() {
        let trimmed = rest.trim_start();
        if place > 0 && trimmed.len() == rest.len() {
            return None;
        }
        rest = trimmed.strip_prefix(word)?;
    }
    Some(text.len() - rest.len())
}

/// The range of a function, up to the next closing brace at its own indentation.
fn body(text: &str, name: &str) -> Result<Range<usize>, String> {
    let declared = format!("fn {name}");
    let ends =
        |at: &usize| !text[at + declared.len()..].starts_with(|c: char| c.is_alphanumeric() || c == '_');
    let mut places = text.match_indices(&declared).map(|(at, _)| at).filter(ends);
    let (Some(start), None) = (places.next(), places.next()) else {
        return Err(format!("expected exactly one function {name}"));
    };
    let line = text[..start].rfind('\n').map_or(0, |at| at + 1);
    let indent: String = text[line..].chars().take_while(|c| *c == ' ').collect();
    let closes = format!("\n{indent}}}\n");
    let length = text[start..].find(&closes).ok_or_else(|| format!("the function {name} has no end"))?;
    Ok(start..start + length + closes.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "fn a() -> bool {\n    x\n        && y\n}\nfn ab() {\n    z(x, y);\n}\n";

    fn edit(function: Option<&str>, find: &str) -> Edit {
        Edit {
            file: None,
            function: function.map(str::to_owned),
            find: find.to_owned(),
            put: "true".to_owned(),
        }
    }

    #[test]
    fn a_text_is_found_however_its_lines_are_broken_and_only_where_it_is_meant() {
        let found = |function, text| find(TEXT, &edit(function, text)).map(|place| &TEXT[place]);
        assert_eq!(found(None, "x && y"), Ok("x\n        && y"));
        assert_eq!(found(Some("a"), "x"), Ok("x"));
        assert_eq!(found(Some("ab"), "z(x, y);"), Ok("z(x, y);"));
        assert!(found(None, "x").is_err_and(|why| why.contains("2 times")));
        assert!(found(None, "w").is_err_and(|why| why.contains("does not occur")));
        assert!(found(Some("b"), "x").is_err_and(|why| why.contains("function b")));
    }

    #[test]
    fn a_switch_chooses_between_an_expression_and_all_that_replace_it() {
        let (one, other) = (edit(None, "x"), edit(None, "x"));
        assert_eq!(
            chosen("x", &[(1, &one), (7, &other)]),
            "(if raft_types::planted::is(1) { true } else if raft_types::planted::is(7) { true } else { x })"
        );
        assert!(!chosen("x;", &[(1, &one)]).starts_with('('));
    }

    /// Plants every defect in memory, so that an outdated entry fails without building the planted copy.
    #[test]
    fn every_defect_finds_its_place() {
        let root =
            std::path::Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the package is two levels below the repository root");
        for (name, file) in all().flat_map(|(name, defect)| defect.files().map(move |file| (name, file))) {
            let text = std::fs::read_to_string(root.join(file))
                .unwrap_or_else(|error| panic!("{name}: {file}: {error}"));
            if !crate::switch::PLANTED {
                plant(file, &text).unwrap_or_else(|error| panic!("{error}"));
            }
        }
    }
}
