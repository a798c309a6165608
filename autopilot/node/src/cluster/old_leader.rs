//! Reads the file `old-leader`, in which release 0.1.6 has stored the last term in which this server led with an old build.
//!
//! That leader acknowledged commands alone, so its state may be the only copy of one that the others have rejected.

use std::path::Path;

use raft::Term;

use crate::system::files;

/// Blocks.
pub(crate) fn load(data_dir: &Path) -> Option<Term> {
    files::read_record(&data_dir.join("old-leader"))
}
