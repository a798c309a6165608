//! Directory entries, and the changes to them that a crash may lose.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::path::PathBuf;

/// What a directory entry points to. A file is identified by a number, like an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Directory,
    File(u64),
}

/// A directory entry change: `path` becomes `node`, and `renamed_from` is removed.
#[derive(Clone, Debug)]
pub(super) struct NameChange {
    pub(super) path: PathBuf,
    pub(super) node: Option<Node>,
    pub(super) renamed_from: Option<PathBuf>,
    /// The sequence number of the change.
    pub(super) order: u64,
}

impl NameChange {
    /// Whether this change is inside a directory that `removal` later deleted, and so has no effect.
    pub(super) fn is_obsolete_after(&self, removal: &Self) -> bool {
        removal.node.is_none() && self.order < removal.order && self.path.starts_with(&removal.path)
    }

    /// Follows a later rename of the directory that this change is inside.
    pub(super) fn move_with(&mut self, rename: &Self) {
        let Some(old) = rename.renamed_from.as_ref().filter(|_| self.order < rename.order) else { return };
        for path in std::iter::once(&mut self.path).chain(&mut self.renamed_from) {
            if let Ok(rest) = path.strip_prefix(old) {
                *path = rename.path.join(rest);
            }
        }
    }
}

/// Applies a change to a table of directory entries.
pub(super) fn apply_name(names: &mut BTreeMap<PathBuf, Node>, change: &NameChange) {
    if let Some(renamed_from) = &change.renamed_from {
        // A directory's contents move with it. They sort directly after it.
        let inside: Vec<PathBuf> = names
            .range::<PathBuf, _>((Bound::Excluded(renamed_from), Bound::Unbounded))
            .map(|(path, _)| path)
            .take_while(|path| path.starts_with(renamed_from))
            .cloned()
            .collect();
        for path in inside {
            if let (Some(node), Ok(rest)) = (names.remove(&path), path.strip_prefix(renamed_from)) {
                names.insert(change.path.join(rest), node);
            }
        }
        names.remove(renamed_from);
    }
    match change.node {
        Some(node) => {
            names.insert(change.path.clone(), node);
        }
        None => {
            names.remove(&change.path);
        }
    }
}
