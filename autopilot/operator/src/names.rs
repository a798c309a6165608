//! Puts the names of servers into messages. Autopilot's reasons and errors know a server only by its id.

use std::collections::BTreeMap;

use crate::api::Reason;
use crate::host::ServerName;

/// A shorter id was chosen by a person, and may also be a word or a number in a message.
const GENERATED_ID_BYTES_MIN: usize = 12;

/// The names that messages use in place of ids. A name is used only if a request with it would find the same server, so a
/// former server keeps its id once another has its name.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Names(BTreeMap<String, String>);

impl Names {
    /// Collects the names. A server may be listed more than once, and is gone if any entry says so.
    pub fn new(servers: impl IntoIterator<Item = ServerName>) -> Self {
        let mut gone_by_name: BTreeMap<String, BTreeMap<String, bool>> = BTreeMap::new();
        for ServerName { id, name, gone } in servers.into_iter().filter(|server| !server.name.is_empty()) {
            *gone_by_name.entry(name).or_default().entry(id.to_string()).or_default() |= gone;
        }
        let mut names = BTreeMap::new();
        for (name, mut servers) in gone_by_name {
            if servers.len() > 1 {
                servers.retain(|_, gone| !*gone);
            }
            if servers.len() == 1 {
                names.extend(servers.into_keys().map(|id| (id, name.clone())));
            }
        }
        Self(names)
    }

    /// Returns a server's name.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<&str> {
        self.0.get(id).map(String::as_str)
    }

    /// Returns a server's name, or else its id.
    #[must_use]
    pub fn of<'a>(&'a self, id: &'a str) -> &'a str {
        self.get(id).unwrap_or(id)
    }

    /// Returns the text with a name in place of each word that is a generated id.
    #[must_use]
    pub fn in_text(&self, text: &str) -> String {
        let is_separator = |it: char| !it.is_alphanumeric() && !matches!(it, '-' | '_');
        let mut named = String::with_capacity(text.len());
        for part in text.split_inclusive(is_separator) {
            let word = part.trim_end_matches(is_separator);
            named += if word.len() < GENERATED_ID_BYTES_MIN { word } else { self.of(word) };
            named += &part[word.len()..];
        }
        named
    }

    pub(crate) fn in_reasons<'a>(&self, reasons: impl IntoIterator<Item = &'a mut Reason>) {
        for reason in reasons {
            reason.text = self.in_text(&reason.text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(servers: &[(&str, &str, bool)]) -> Names {
        Names::new(
            servers.iter().map(|(id, name, gone)| ServerName::new((*id).into(), (*name).into(), *gone)),
        )
    }

    #[test]
    fn only_whole_generated_ids_are_replaced() {
        let names =
            names(&[("4dcbe744-f204", "n1", false), ("2", "n2", false), ("66e76a8d-0db0", "", false)]);
        assert_eq!(
            names.in_text("4dcbe744-f204, 66e76a8d-0db0 and 2 others (4dcbe744-f204) – not 4dcbe744-f204-1"),
            "n1, 66e76a8d-0db0 and 2 others (n1) – not 4dcbe744-f204-1"
        );
        assert_eq!(names.of("2"), "n2");
    }

    #[test]
    fn shared_name_stands_only_for_the_server_that_remains() {
        let rebuilt =
            names(&[("old", "n", false), ("new", "n", false), ("old", "n", true), ("left", "m", true)]);
        assert_eq!(["old", "new", "left"].map(|id| rebuilt.of(id)), ["old", "n", "m"]);
        let twins = names(&[("a", "n", false), ("b", "n", false)]);
        assert_eq!(["a", "b"].map(|id| twins.of(id)), ["a", "b"]);
    }
}
