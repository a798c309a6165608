//! Remembers the last term in which this server led with an old build, in the file `old-leader`.
//!
//! If such a leader dies, the others may reject a command that it has acknowledged, and go on without it. Its state is then
//! the only copy of that write.

use std::io;
use std::path::Path;

use raft::Term;

use crate::system::files;

const FILE: &str = "old-leader";

/// Blocks.
pub(crate) fn load(data_dir: &Path) -> Option<Term> {
    files::read_record(&data_dir.join(FILE))
}

/// Blocks.
pub(super) fn store(data_dir: &Path, term: Term) -> io::Result<()> {
    if load(data_dir) == Some(term) { Ok(()) } else { files::write_record(&data_dir.join(FILE), &term) }
}
