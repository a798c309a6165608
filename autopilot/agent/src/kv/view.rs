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
    /// The position of the last visited key.
    cursor: Cursor,
}

#[derive(Clone, Debug)]
enum Cursor {
    /// Nothing was visited yet.
    Start,
    /// This key.
    Key(String),
    /// All keys with this prefix.
    Prefix(String),
}

impl Cursor {
    fn has_passed(&self, key: &str) -> bool {
        match self {
            Self::Start => false,
            Self::Key(last) => key <= last.as_str(),
            Self::Prefix(last) => key < last.as_str() || key.starts_with(last),
        }
    }
}

impl View {
    pub(super) fn new(entries: Entries, sessions: Sessions, prefix: &str) -> Self {
        Self { entries, sessions, prefix: prefix.to_owned(), cursor: Cursor::Start }
    }

    /// Returns whether no key has the prefix.
    pub(crate) fn is_empty(&self) -> bool {
        self.entries.with_prefix(&self.prefix).next().is_none()
    }

    /// Passes entries to `visit` in order, resuming at the cursor, until it returns `false`. Returns `false` once there
    /// are no more.
    pub(crate) fn entries(&mut self, mut visit: impl FnMut(&str, &Entry) -> bool) -> bool {
        let Self { entries, prefix, cursor, .. } = self;
        let rest = entries.after(|key| key < prefix.as_str() || cursor.has_passed(key));
        for (key, entry) in rest.take_while(|(key, _)| key.starts_with(prefix.as_str())) {
            if !visit(key, entry) {
                *cursor = Cursor::Key(key.to_owned());
                return true;
            }
        }
        false
    }

    /// Like `entries`, for key names. With a separator, each name is truncated after the first separator that follows
    /// the prefix, and duplicates are skipped.
    pub(crate) fn names(&mut self, separator: Option<&str>, mut visit: impl FnMut(&str) -> bool) -> bool {
        let Some(separator) = separator.filter(|separator| !separator.is_empty()) else {
            return self.entries(|key, _| visit(key));
        };
        let Self { entries, prefix, cursor, .. } = self;
        loop {
            let next = entries.after(|key| key < prefix.as_str() || cursor.has_passed(key)).next();
            let Some((key, _)) = next.filter(|(key, _)| key.starts_with(prefix.as_str())) else {
                return false;
            };
            let name_end = key[prefix.len()..].find(separator).map(|at| prefix.len() + at + separator.len());
            let name = &key[..name_end.unwrap_or(key.len())];
            // Skip all keys that share this name in one step.
            *cursor = if name_end.is_some() {
                Cursor::Prefix(name.to_owned())
            } else {
                Cursor::Key(name.to_owned())
            };
            if !visit(name) {
                return true;
            }
        }
    }
}
