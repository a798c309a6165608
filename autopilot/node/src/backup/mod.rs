//! Backup archives.
//!
//! An archive is a gzipped tar file, as Consul's is, with three files in this order: `meta.json`, `state.bin` (a
//! snapshot) and `SHA256SUMS`. It is written and read as a stream. `meta.json` names the application that made it.

// Writes this server's current state to an archive file.
pub(crate) mod archive;
pub(crate) mod endpoints;
pub(crate) mod schedule;
// The latest known scheduled backup, and when the next one is due.
pub(crate) mod status;

// Runs the operator's command that receives each scheduled backup.
mod command;
// The directory of scheduled backups.
mod directory;
mod meta;
// Streams a snapshot into an archive.
mod pack;
mod unpack;

pub use self::meta::Meta;
pub use self::unpack::{ArchiveError, unpack};

#[cfg(test)]
mod tests;
