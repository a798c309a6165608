//! Point-in-time views of a prefix, iterated in steps without a lock.

use super::entries::{Entries, Entry};
use super::session::Sessions;

/// A point-in-time view of the keys with a prefix, and a cursor into it.
#[derive(Clone, Debug)]
pub(crate) struct View {
    entries: Entries,
    /// The locks at the same point in time.
    pub(crate) sessions: Sessions,
    prefix: String,
    /// The cursor: what was last visited.
    passed: Passed,
}

#[derive(Clone, Debug)]
enum Passed {
    /// Nothing yet.
    Nothing,
    /// This key.
    Key(String),
    /// All keys with this prefix.
    All(String),
}

impl Passed {
    fn has(&self, key: &str) -> bool {
        match self {
            Self::Nothing => false,
            Self::Key(last) => key <= last.as_str(),
            Self::All(last) => key < last.as_str() || key.starts_with(last),
        }
    }
}

impl View {
    pub(super) fn new(entries: Entries, sessions: Sessions, prefix: &str) -> Self {
        Self { entries, sessions, prefix: prefix.to_owned(), passed: Passed::Nothing }
    }

    /// Returns whether no key has the prefix.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.below(&self.prefix).next().is_none()
    }

    /// Passes entries to `take` in order, resuming at the cursor, until it returns `false`. Returns `false` once there
    /// are no more.
    pub(crate) fn entries(&mut self, mut take: impl FnMut(&str, &Entry) -> bool) -> bool {
        let Self { entries, prefix, passed, .. } = self;
        let rest = entries.after(|key| key < prefix.as_str() || passed.has(key));
        for (key, entry) in rest.take_while(|(key, _)| key.starts_with(prefix.as_str())) {
            if !take(key, entry) {
                *passed = Passed::Key(key.to_owned());
                return true;
            }
        }
        false
    }

    /// Like `entries`, for key names. With a separator, each name is truncated after the first separator that follows
    /// the prefix, and duplicates are skipped.
    pub(crate) fn names(&mut self, separator: Option<&str>, mut take: impl FnMut(&str) -> bool) -> bool {
        let Some(separator) = separator.filter(|separator| !separator.is_empty()) else {
            return self.entries(|key, _| take(key));
        };
        let Self { entries, prefix, passed, .. } = self;
        loop {
            let next = entries.after(|key| key < prefix.as_str() || passed.has(key)).next();
            let Some((key, _)) = next.filter(|(key, _)| key.starts_with(prefix.as_str())) else {
                return false;
            };
            let cut = key[prefix.len()..].find(separator).map(|at| prefix.len() + at + separator.len());
            let name = &key[..cut.unwrap_or(key.len())];
            // Skip all keys that share this name in one step.
            *passed = if cut.is_some() { Passed::All(name.to_owned()) } else { Passed::Key(name.to_owned()) };
            if !take(name) {
                return true;
            }
        }
    }
}
