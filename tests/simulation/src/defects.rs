//! The planted defects of the simulator and of the robustness search, defined in `tests/simulation/defects/*.toml`.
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
    /// The ids of the related failure modes in `tests/simulation/catalogue.md`, followed by a description.
    pub about: String,
    /// What is expected to detect the defect.
    #[serde(default, rename = "found")]
    pub detection: Detection,
    /// The violations by which the robustness search or the simulation of forks is expected to detect it.
    #[serde(default)]
    pub checks: Vec<String>,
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
pub enum Detection {
    /// Simulation runs with random faults.
    #[default]
    #[serde(rename = "always")]
    ByRandomRuns,
    /// A scripted scenario. Random runs may miss it within the usual number of seeds.
    #[serde(rename = "seldom")]
    RarelyByRandomRuns,
    /// Only scenarios: random runs almost never trigger it.
    #[serde(rename = "by-scenarios")]
    OnlyByScenarios,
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
    /// The replacement.
    put: String,
}

/// All defects of one crate by name.
type Defects = BTreeMap<String, Defect>;

static RAFT: LazyLock<Defects> = LazyLock::new(|| parse(include_str!("../defects/raft.toml")));
static AUTOPILOT: LazyLock<Defects> = LazyLock::new(|| parse(include_str!("../defects/autopilot.toml")));
static POLICIES: LazyLock<Defects> = LazyLock::new(|| parse(include_str!("../defects/policies.toml")));
static PROCESSES: LazyLock<Defects> = LazyLock::new(|| parse(include_str!("../defects/processes.toml")));
static FORKS: LazyLock<Defects> = LazyLock::new(|| parse(include_str!("../defects/forks.toml")));

fn parse(text: &str) -> Defects {
    toml::from_str(text).unwrap_or_else(|error| panic!("tests/simulation/defects: {error}"))
}

/// The defects of the Raft core.
pub fn in_raft() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    RAFT.iter().map(|(name, defect)| (name.as_str(), defect))
}

/// The defects of autopilot.
pub fn in_autopilot() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    AUTOPILOT.iter().map(|(name, defect)| (name.as_str(), defect))
}

/// The defects of the built-in policies.
pub fn in_policies() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    POLICIES.iter().map(|(name, defect)| (name.as_str(), defect))
}

/// The defects for the robustness search, most of which are in code that the simulator does not run.
pub fn in_processes() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    PROCESSES.iter().map(|(name, defect)| (name.as_str(), defect))
}

/// The defects for `raft/tests/system/driver_simulation/forks`.
pub fn in_forks() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    FORKS.iter().map(|(name, defect)| (name.as_str(), defect))
}

/// All defects. The switch identifies each by its one-based position in this list.
pub fn all() -> impl Iterator<Item = (&'static str, &'static Defect)> {
    in_raft().chain(in_autopilot()).chain(in_policies()).chain(in_processes()).chain(in_forks())
}

/// The number that identifies a defect to the switch; zero for an unknown name.
#[must_use]
pub fn number(name: &str) -> usize {
    all().position(|(candidate, _)| candidate == name).map_or(0, |at| at + 1)
}

/// Returns the source of a file with all its defects planted.
///
/// # Errors
/// If an entry's text does not occur exactly once, or overlaps that of another entry.
pub fn plant(file: &str, text: &str) -> Result<String, String> {
    let mut edits: BTreeMap<(usize, usize), Vec<(usize, &Edit)>> = BTreeMap::new();
    for (position, (name, defect)) in all().enumerate() {
        for (_, edit) in defect.edits().filter(|(edit_file, _)| *edit_file == file) {
            let range = find(text, edit).map_err(|error| format!("{name}: {error} in {file}"))?;
            edits.entry((range.start, range.end)).or_default().push((position + 1, edit));
        }
    }
    let mut planted = String::new();
    let mut copied = 0;
    for ((start, end), choices) in edits {
        if start < copied {
            let name = all().nth(choices[0].0 - 1).map_or("", |(name, _)| name);
            return Err(format!("{name}: its text overlaps that of another defect in {file}"));
        }
        planted.push_str(&text[copied..start]);
        planted.push_str(&switch_expression(&text[start..end], &choices));
        copied = end;
    }
    planted.push_str(&text[copied..]);
    Ok(planted)
}

/// Builds an expression that evaluates the enabled replacement, or else the original.
fn switch_expression(original: &str, choices: &[(usize, &Edit)]) -> String {
    let branch = |(number, edit): &(usize, &Edit)| {
        format!("if raft_types::planted::is({number}) {{ {} }} else ", edit.put.trim())
    };
    let chain = format!("{}{{ {original} }}", choices.iter().map(branch).collect::<String>());
    let is_statement = original.ends_with([';', '}']);
    if is_statement { chain } else { format!("({chain})") }
}

/// Finds the only occurrence of the edit's text. All runs of whitespace compare equal.
fn find(text: &str, edit: &Edit) -> Result<Range<usize>, String> {
    let Range { start, end } = match &edit.function {
        Some(name) => function_range(text, name)?,
        None => 0..text.len(),
    };
    let words: Vec<&str> = edit.find.split_whitespace().collect();
    let first = *words.first().ok_or("the text to find is empty")?;
    let candidates = text[start..end].match_indices(first).map(|(at, _)| start + at);
    let mut occurrences = candidates.filter_map(|at| Some(at..match_length(&text[at..end], &words)? + at));
    match (occurrences.next(), occurrences.count()) {
        (Some(range), 0) => Ok(range),
        (None, _) => Err(format!("{:?} does not occur", edit.find)),
        (Some(_), more) => Err(format!("{:?} occurs {} times", edit.find, more + 1)),
    }
}

fn match_length(text: &str, words: &[&str]) -> Option<usize> {
    let mut rest = text;
    for (position, word) in words.iter().enumerate() {
        let trimmed = rest.trim_start();
        if position > 0 && trimmed.len() == rest.len() {
            return None;
        }
        rest = trimmed.strip_prefix(word)?;
    }
    Some(text.len() - rest.len())
}

/// The range of a function, up to the next closing brace at its own indentation.
fn function_range(text: &str, name: &str) -> Result<Range<usize>, String> {
    let signature = format!("fn {name}");
    let is_whole_name =
        |at: &usize| !text[at + signature.len()..].starts_with(|c: char| c.is_alphanumeric() || c == '_');
    let mut declarations = text.match_indices(&signature).map(|(at, _)| at).filter(is_whole_name);
    let (Some(start), None) = (declarations.next(), declarations.next()) else {
        return Err(format!("expected exactly one function {name}"));
    };
    let line = text[..start].rfind('\n').map_or(0, |at| at + 1);
    let indent: String = text[line..].chars().take_while(|c| *c == ' ').collect();
    let closing_brace = format!("\n{indent}}}\n");
    let length =
        text[start..].find(&closing_brace).ok_or_else(|| format!("the function {name} has no end"))?;
    Ok(start..start + length + closing_brace.len())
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
    fn find_ignores_whitespace_and_respects_function_scope() {
        let found = |function, text| find(TEXT, &edit(function, text)).map(|place| &TEXT[place]);
        assert_eq!(found(None, "x && y"), Ok("x\n        && y"));
        assert_eq!(found(Some("a"), "x"), Ok("x"));
        assert_eq!(found(Some("ab"), "z(x, y);"), Ok("z(x, y);"));
        assert!(found(None, "x").is_err_and(|error| error.contains("2 times")));
        assert!(found(None, "w").is_err_and(|error| error.contains("does not occur")));
        assert!(found(Some("b"), "x").is_err_and(|error| error.contains("function b")));
    }

    #[test]
    fn switch_selects_original_or_replacement() {
        let (one, other) = (edit(None, "x"), edit(None, "x"));
        assert_eq!(
            switch_expression("x", &[(1, &one), (7, &other)]),
            "(if raft_types::planted::is(1) { true } else if raft_types::planted::is(7) { true } else { x })"
        );
        assert!(!switch_expression("x;", &[(1, &one)]).starts_with('('));
    }

    /// Plants every defect in memory, so that an outdated entry fails without building the planted copy.
    #[test]
    fn every_defect_matches_the_source() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR"))
            .ancestors()
            .nth(2)
            .expect("the package is two levels below the repository root");
        for (name, file) in all().flat_map(|(name, defect)| defect.files().map(move |file| (name, file))) {
            let text = std::fs::read_to_string(root.join(file))
                .unwrap_or_else(|error| panic!("{name}: {file}: {error}"));
            if !crate::switch::PLANTED {
                plant(file, &text).unwrap_or_else(|error| panic!("{error}"));
            }
        }
    }
}
