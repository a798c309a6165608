//! Reads and writes backups outside a cluster, to bring existing data into one.

use std::fs;
use std::io::{self, Seek};
use std::path::Path;

use raft::core::SnapshotMeta;
use raft::{Configuration, EntryId, LogIndex};
use tokio_util::sync::CancellationToken;

use super::archive;
use super::unpack::unpack;
use crate::config::application::Application;
use crate::machine::on_disk::rows;
use crate::machine::store::Header;
use crate::machine::{Durable, Replicated, envelope, in_memory};
use crate::system::scripts::Scripts;

fn in_file(path: &Path, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{}: {error}", path.display()))
}

/// Returns the state in a backup of a [`Replicated`] service. Blocks.
///
/// # Errors
/// The file is no intact backup, or `S` would lose a value of it.
pub fn read_state<S: Replicated>(backup: &Path) -> io::Result<S> {
    let read = || {
        let unpacked = unpack(raft_files::open(backup)?, |_, snapshot| {
            envelope::read_prefix(snapshot)?;
            envelope::copy_sessions(snapshot, &mut io::sink())?;
            Ok(in_memory::decode_state::<S>(
                &crate::machine::codec::Encoded::default().with_content(snapshot)?,
            )?)
        });
        unpacked.map_err(io::Error::other)
    };
    let (_, mut state) = read().map_err(|error| in_file(backup, &error))?;
    state.after_load();
    Ok(state)
}

/// Writes the rows of a database as a backup, which a cluster of the application with this name can restore. `format` is
/// the [format](crate::Builder::format) of the rows. The restore keeps the cluster's autopilot configuration. Blocks.
///
/// # Errors
/// The name is invalid, the export failed, or `to` exists or cannot be written. No file is changed or left behind.
pub fn write_database<D: Durable>(name: &str, format: u32, view: &D::View, to: &Path) -> io::Result<()> {
    let application = Application { checks_snapshots: true, ..Application::new(name) };
    application.validate(false).map_err(io::Error::other)?;
    let write = || {
        if fs::exists(to)? {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the file exists; choose another name"));
        }
        let mut state = tempfile::tempfile_in(to.parent().unwrap_or(to))?;
        envelope::write_bare_head(format, &Scripts::new(D::scripts()), &mut state)?;
        rows::write::<D>(view, Header::INITIALIZED, &mut state, &mut || Ok(()))?;
        let meta = SnapshotMeta {
            last: EntryId::new(1, 1),
            configuration: Configuration::default(),
            configuration_index: LogIndex::ZERO,
            size: state.stream_position()?,
            annex: Default::default(),
        };
        state.rewind()?;
        archive::write(to, (meta, Box::new(state)), &application, &CancellationToken::new())
    };
    write().map(drop).map_err(|error| in_file(to, &error))
}
