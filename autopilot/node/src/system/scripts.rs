//! Compares a build's migration scripts with those that ran on the data. Each is known by a CRC-32 of its text.

use serde::{Deserialize, Serialize};

/// Precedes the checksum of an earlier text of the same script.
const REPLACES: &str = "autopilot: replaces ";

/// For each script of a build: the checksums that it replaces, then its own.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Scripts(Vec<Vec<u32>>);

impl Scripts {
    pub(crate) fn new(scripts: &[&str]) -> Self {
        let replaced = |line: &str| u32::from_str_radix(line.split_once(REPLACES)?.1.get(..8)?, 16).ok();
        let checksums = |script: &&str| {
            let lines = || script.trim_start_matches('\u{feff}').lines();
            let text = lines().filter(|line| replaced(line).is_none()).collect::<Vec<_>>().join("\n");
            lines().filter_map(replaced).chain([crc32fast::hash(text.trim().as_bytes())]).collect()
        };
        Self(scripts.iter().map(checksums).collect())
    }

    /// Returns what data of this format records. A replaced checksum is preferred, because earlier builds know it too.
    pub(crate) fn record(&self, format: u32) -> Vec<u32> {
        self.0.iter().take(format as usize).map(|checksums| checksums[0]).collect()
    }

    /// Fails if a script differs from the one that ran. A missing script shows as an unsupported format.
    pub(crate) fn check(&self, ran: &[u32]) -> Result<(), String> {
        let mut pairs = (1..).zip(self.0.iter().zip(ran));
        let Some((number, (_, ran))) = pairs.find(|(_, (own, ran))| !own.contains(ran)) else {
            return Ok(());
        };
        let advice = match self.0.iter().position(|own| own.contains(ran)) {
            Some(moved) => {
                format!(
                    "that script is now number {}; move it back, and append new ones at the end",
                    moved + 1
                )
            }
            None => format!(
                "put that script back; only if it was edited without changing its effect, add the line \
                 `-- {REPLACES}{ran:08x}` to it instead"
            ),
        };
        Err(format!("migration {number} of this build is not the one that ran on the data: {advice}"))
    }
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
}
