//! Directory entries, and the changes to them that a crash may lose.

use std::collections::BTreeMap;
use std::path::PathBuf;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Node {
    Directory,
    File(u64),
}

/// A directory entry change: `path` becomes `node`, and `gone` is removed.
#[derive(Clone, Debug)]
pub(super) struct NameChange {
    pub(super) path: PathBuf,
    pub(super) node: Option<Node>,
    pub(super) gone: Option<PathBuf>,
    /// The sequence number of the change.
    pub(super) order: u64,
}

impl NameChange {
    /// Whether this change is inside a directory that `removal` later deleted, and so has no effect.
    pub(super) fn is_void_after(&self, removal: &Self) -> bool {
        removal.node.is_none() && self.order < removal.order && self.path.starts_with(&removal.path)
    }

    /// Follows a later rename of the directory that this change is inside.
    pub(super) fn move_with(&mut self, rename: &Self) {
        let Some(old) = rename.gone.as_ref().filter(|_| self.order < rename.order) else { return };
        for path in std::iter::once(&mut self.path).chain(&mut self.gone) {
            if let Ok(rest) = path.strip_prefix(old) {
                *path = rename.path.join(rest);
            }
        }
    }
}

pub(super) fn apply_name(names: &mut BTreeMap<PathBuf, Node>, change: &NameChange) {
    if let Some(gone) = &change.gone {
        // A directory's contents move with it.
        let inside: Vec<PathBuf> =
            names.keys().filter(|path| path.starts_with(gone) && *path != gone).cloned().collect();
        for path in inside {
            if let (Some(node), Ok(rest)) = (names.remove(&path), path.strip_prefix(gone)) {
                names.insert(change.path.join(rest), node);
            }
        }
        names.remove(gone);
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
