//! Backup archives.
//!
//! An archive is a gzipped tar file, as Consul's is, with three files in this order: `meta.json`, `state.bin` (a
//! snapshot) and `SHA256SUMS`. It is written and read as a stream. `meta.json` names the application that made it.

pub(crate) mod archive;
mod attempt;
mod command;
mod convert;
mod database;
pub(crate) mod directory;
pub(crate) mod endpoints;
mod layers;
mod lineage;
mod meta;
mod pack;
pub(crate) mod schedule;
pub(crate) mod unpack;

pub use self::convert::{read_state, write_database};
pub use self::meta::Meta;
pub use self::unpack::ArchiveError;
pub(crate) use self::unpack::unpack;

#[cfg(test)]
mod tests;
