//! Compares a build's migration scripts with those that ran on the data. Each is known by a CRC-32 of its text.
//!
//! The line `autopilot: replaces OLD with NEW` lets the text `NEW` pass as `OLD`. Release 0.1.4 printed a *short* line,
//! without `with NEW`. A server holds that to the first text for which it has accepted it.

use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::system::files;

/// Precedes the checksum of an earlier text of the same script.
const REPLACES: &str = "autopilot: replaces ";
/// Has the short lines that this server has relied on.
const FILE: &str = "edited-scripts";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct Scripts {
    /// For each script of a build: the checksums that it replaces, then its own.
    checksums: Vec<Vec<u32>>,
    #[serde(skip)]
    short_lines: Vec<ShortLine>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct ShortLine {
    /// Of the script, from 1.
    number: usize,
    replaced: u32,
    /// The checksum of the script that has the line.
    text: u32,
}

impl Scripts {
    pub(crate) fn new(scripts: &[&str]) -> Self {
        let mut this = Self::default();
        for (number, script) in (1..).zip(scripts) {
            let lines = script.trim_start_matches('\u{feff}').lines();
            let edits: Vec<_> = lines.clone().filter_map(parse_line).collect();
            let sql: Vec<_> = lines.filter(|line| parse_line(line).is_none()).collect();
            let text = crc32fast::hash(sql.join("\n").trim().as_bytes());
            let mut checksums = Vec::new();
            for &(replaced, with) in &edits {
                // A short line that was left beside its successor must not admit further edits.
                let has_full_line = edits.iter().any(|(old, new)| *old == replaced && new.is_some());
                if !has_full_line {
                    this.short_lines.push(ShortLine { number, replaced, text });
                }
                if !has_full_line || with == Some(text) {
                    checksums.push(replaced);
                }
            }
            checksums.push(text);
            this.checksums.push(checksums);
        }
        this
    }

    /// Returns what data of this format records. A replaced checksum is preferred, because earlier builds know it too.
    pub(crate) fn record(&self, format: u32) -> Vec<u32> {
        self.checksums.iter().take(format as usize).map(|checksums| checksums[0]).collect()
    }

    /// Fails if a script differs from the one that ran. A missing script shows as an unsupported format.
    pub(crate) fn check(&self, ran: &[u32]) -> Result<(), String> {
        for (number, (own, ran)) in (1..).zip(self.checksums.iter().zip(ran)) {
            if own.contains(ran) {
                continue;
            }
            let Some(moved) = self.checksums.iter().position(|other| other.contains(ran)) else {
                return Err(edited(number, *ran, own.last().copied().unwrap_or_default()));
            };
            let advice = format!(
                "that script is now number {}; move it back, and append new ones at the end",
                moved + 1
            );
            return Err(refusal(number, &advice));
        }
        Ok(())
    }

    /// Like [`check`](Self::check), and also fails if this server has accepted a short line for another text. Blocks.
    pub(crate) fn check_and_remember(&self, ran: &[u32], data_dir: &Path) -> Result<(), String> {
        self.check(ran)?;
        let path = data_dir.join(FILE);
        for line in &self.short_lines {
            let is_needed = ran.get(line.number - 1) == Some(&line.replaced) && line.text != line.replaced;
            if !is_needed {
                continue;
            }
            let mut accepted: Vec<ShortLine> = files::read_record(&path).unwrap_or_default();
            if let Some(first) =
                accepted.iter().find(|it| (it.number, it.replaced) == (line.number, line.replaced))
            {
                if first.text != line.text {
                    return Err(edited(line.number, line.replaced, line.text));
                }
                continue;
            }
            accepted.push(*line);
            // A full disk must not keep the server from starting. The next start tries again.
            if let Err(error) = files::write_record(&path, &accepted) {
                tracing::warn!(%error, path = %path.display(), "cannot record an edited script");
            }
        }
        Ok(())
    }
}

/// Returns the replaced checksum, and unless the line is short, that of the text for which it holds.
fn parse_line(line: &str) -> Option<(u32, Option<u32>)> {
    let checksum = |text: &str| u32::from_str_radix(text.get(..8)?, 16).ok();
    let (_, rest) = line.split_once(REPLACES)?;
    let replaced = checksum(rest)?;
    Some((replaced, rest[8..].strip_prefix(" with ").and_then(checksum)))
}

fn edited(number: usize, ran: u32, text: u32) -> String {
    let advice = format!(
        "put that script back; only if it was edited without changing its effect, add the line \
         `-- {REPLACES}{ran:08x} with {text:08x}` to it instead"
    );
    refusal(number, &advice)
}

fn refusal(number: usize, advice: &str) -> String {
    format!("migration {number} of this build is not the one that ran on the data: {advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_must_begin_with_the_scripts_that_ran() {
        let ran = Scripts::new(&["a\nb", "c", "pending"]).record(2);
        let check = |scripts: &[&str]| Scripts::new(scripts).check(&ran);
        assert_eq!(check(&["\u{feff}a\r\nb\r\n", "c", "corrected"]), Ok(()));
        let moved = check(&["a\nb", "new", "c"]).unwrap_err();
        assert!(
            moved.starts_with("migration 2") && moved.contains("now number 3") && !moved.contains(REPLACES)
        );

        let refusal = check(&["a b", "c"]).unwrap_err();
        let edited = Scripts::new(&[&format!("{}\na b", refusal.split('`').nth(1).unwrap()), "c"]);
        assert_eq!(edited.record(2), ran);
        assert_eq!(edited.check(&Scripts::new(&["a b", "c"]).record(2)), Ok(()));
    }

    #[test]
    fn line_counts_only_for_the_text_for_which_it_was_printed() {
        let ran = Scripts::new(&["a"]).record(1);
        let line_for = |script: &str| {
            let refusal = Scripts::new(&[script]).check(&ran).unwrap_err();
            refusal.split('`').nth(1).unwrap().to_owned()
        };
        let first = line_for("b");
        let second = line_for(&format!("{first}\nc"));
        assert_eq!(Scripts::new(&[&format!("{first}\n{second}\nc")]).check(&ran), Ok(()));
        line_for(&format!("{first}\n{second}\nd"));
    }
}
