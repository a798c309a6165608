//! Tries a backup in a scratch database, before any server restores it.

use std::io::{self, Read, Write};
use std::time::SystemTime;

use super::database::Database;
use super::rows;
use crate::machine::codec;
use crate::machine::durable::{self, Durable, Failure};
use crate::machine::replicated::Context;
use crate::system::disk::volume;

pub(crate) struct Tried {
    /// The disk space that the import took.
    pub(crate) bytes: u64,
    pub(crate) is_migrated: bool,
}

pub(crate) trait RestoreTrial: Send + Sync {
    /// Imports and commits rows of the format `from`. If they must be migrated to the format `to`, it writes the result
    /// to `out`. Returns `None` if there is no scratch database. Blocks.
    fn run(&self, rows: &mut dyn Read, from: u32, to: u32, out: &mut dyn Write) -> io::Result<Option<Tried>>;
}

impl<D: Durable> RestoreTrial for Database<D> {
    fn run(&self, rows: &mut dyn Read, from: u32, to: u32, out: &mut dyn Write) -> io::Result<Option<Tried>> {
        self.with_scratch(|scratch, directory| {
            let failed = Failure::of::<D>;
            let mut operation = self.progress.work.begin("trial restore", &self.data_dir);
            let mut transaction = scratch.begin().map_err(failed)?;
            let decode = |row: &[u8]| operation.step().and_then(|()| codec::decode(row));
            let header = rows::import::<D>(&mut transaction, rows, decode)?;
            scratch.commit(transaction, &[]).map_err(failed)?;
            let mut tried = Tried { bytes: volume::size_of(directory), is_migrated: false };
            if from >= to {
                return Ok(tried);
            }
            let mut transaction = scratch.begin().map_err(failed)?;
            let context = Context { format: to, time: SystemTime::now(), ..Context::default() };
            if let Some(outcome) = durable::migrate::<D>(&mut transaction, from, &context)? {
                outcome.map_err(|reason| {
                    io::Error::other(format!("it cannot be migrated from format {from} to {to}: {reason}"))
                })?;
                scratch.commit(transaction, &[]).map_err(failed)?;
                rows::write::<D>(&scratch.view().map_err(failed)?, header, out, &mut || operation.step())?;
                tried.is_migrated = true;
            }
            Ok(tried)
        })
    }
}
