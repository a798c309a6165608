//! The zones of etcd members, from flags and a file.
//!
//! In the file, pairs are separated by lines or commas. `#`, `;` and `//` begin a comment, and a name with spaces needs
//! quotes.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, anyhow};
use autopilot_operator::internals;
use clap::Args;
use raft_files::Kind;
use raft_files::redact;

#[derive(Debug, Args)]
pub(super) struct ZoneArgs {
    /// Zone of a member, by name or id; may be repeated or separated by commas
    #[arg(long, value_name = "MEMBER=ZONE", value_delimiter = ',', value_parser = pair)]
    zone: Vec<(String, String)>,
    /// File with one MEMBER=ZONE per line, which is read at each poll; flags override it
    #[arg(long, value_name = "FILE")]
    zones_file: Option<PathBuf>,
}

fn pair(text: &str) -> Result<(String, String), String> {
    let pair = text
        .split_once('=')
        .map(|(member, zone)| (internals::plain(member).to_owned(), internals::plain(zone).to_owned()));
    pair.filter(|(member, zone)| !member.is_empty() && !zone.is_empty())
        .ok_or_else(|| format!("{text:?} is not MEMBER=ZONE"))
}

/// Splits a line into entries at the commas, and stops at a comment. Neither is recognized inside quotes.
fn entries(line: &str) -> Vec<&str> {
    let mut entries = Vec::new();
    let mut start = 0;
    let mut end = line.len();
    let mut quote = None;
    for (at, c) in line.char_indices() {
        match (quote, c) {
            (None, '"' | '\'') => quote = Some(c),
            (Some(open), _) if open == c => quote = None,
            (None, ',') => entries.push(&line[std::mem::replace(&mut start, at + 1)..at]),
            (None, _) if matches!(c, '#' | ';') || line[at..].starts_with("//") => {
                end = at;
                break;
            }
            _ => {}
        }
    }
    entries.push(&line[start..end]);
    entries.into_iter().map(str::trim).filter(|entry| !entry.is_empty()).collect()
}

/// Adds an entry. Rejects what may be an unmarked comment or a typo: two spellings of one zone would overstate how many
/// zones may fail.
fn add(zones: &mut BTreeMap<String, String>, entry: &str) -> Result<(), String> {
    let (member, zone) = pair(entry)?;
    for (raw, name) in entry.splitn(2, '=').zip([&member, &zone]) {
        let is_quoted = raw.trim() != name;
        let is_allowed = |c: char| {
            c.is_alphanumeric()
                || "-_./:@+".contains(c)
                || (is_quoted && c.is_ascii_graphic())
                || (is_quoted && c == ' ')
        };
        if let Some(c) = name.chars().find(|c| !is_allowed(*c)) {
            return Err(format!("{name:?} contains {c:?}; begin a remark with #, or put the name in quotes"));
        }
    }
    if let Some(other) =
        zones.values().find(|other| **other != zone && other.to_lowercase() == zone.to_lowercase())
    {
        return Err(format!("the zones {other:?} and {zone:?} differ only in case"));
    }
    match zones.insert(member.clone(), zone.clone()) {
        Some(other) if other != zone => Err(format!("{member} is already in the zone {other:?}")),
        _ => Ok(()),
    }
}

fn parse(text: &str) -> anyhow::Result<BTreeMap<String, String>> {
    let mut zones = BTreeMap::new();
    for (line, number) in text.replace("\r\n", "\n").split(['\n', '\r']).zip(1..) {
        let added = entries(line).into_iter().try_for_each(|entry| add(&mut zones, entry));
        added.map_err(|error| anyhow!("line {number}: {}", redact::text(&error)))?;
    }
    Ok(zones)
}

impl ZoneArgs {
    pub(super) fn load(&self) -> anyhow::Result<BTreeMap<String, String>> {
        let read = |file: &PathBuf| {
            let text = raft_files::read_text(file, Kind::Settings).map_err(anyhow::Error::from);
            let context = || format!("cannot read {}", redact::file(file, "zones file").display());
            text.and_then(|text| parse(&text)).with_context(context)
        };
        let mut zones = self.zones_file.as_ref().map(read).transpose()?.unwrap_or_default();
        zones.extend(self.zone.clone());
        Ok(zones)
    }
}

#[cfg(test)]
mod tests {
    use super::parse;

    #[test]
    fn parser_handles_comments_commas_and_line_endings() {
        for text in [
            "# zones\r\nn1 = \"east\" # rack 4\r\n\r\nn2=west",
            "n1=east ; Ann's rack, row 4\nn2=west // new",
            "n1=east,\nn2=west,\n",
            "n1=east, n2='west'",
            "n1=east\rn2=west\r",
        ] {
            let zones = parse(text).expect(text);
            assert_eq!(
                zones.into_iter().map(|(member, zone)| member + &zone).collect::<Vec<_>>(),
                ["n1east", "n2west"]
            );
        }
        assert_eq!(parse("n1=\"us east #1\"").expect("quoted")["n1"], "us east #1");
    }

    #[test]
    fn ambiguous_entries_are_rejected_with_line_number() {
        for (second, problem) in [
            ("n2", "not MEMBER=ZONE"),
            ("n2=east (rack 4)", "begin a remark with #"),
            ("n2=east n3=west", "contains ' '"),
            ("n2=east\u{200b}", "contains"),
            ("n2=East", "only in case"),
            ("n1=west", "already in the zone"),
        ] {
            let error = parse(&format!("n1=east\n{second}")).expect_err(second).to_string();
            assert!(error.starts_with("line 2: ") && error.contains(problem), "{error}");
        }
    }
}
