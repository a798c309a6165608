//! A list of numbers in each kind of state, and in each build.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use autopilot_node::testing::Comparable;
use autopilot_node::{
    Builder, Context, DatabaseResult, Durable, Node, OnDisk, Rejection, Replicated, TypedState,
};
use autopilot_sqlite::rusqlite::Connection;
use autopilot_sqlite::{Command, Error, Rejected, RejectedKind, Sqlite};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(super) const OLD: u8 = 0;
/// Handles both formats.
pub(super) const CAREFUL: u8 = 1;
/// Knows only format 2, and its command requires that.
pub(super) const NEW_ONLY: u8 = 2;
/// Knows only format 2, and does not say so.
pub(super) const UNDECLARED: u8 = 3;
/// Stays at format 1, and stores another number than the command has.
pub(super) const CORRECTED: u8 = 4;
/// Stays at format 1, and has another meter.
pub(super) const THRIFTY: u8 = 5;

/// Every build rejects it, but the new ones for another reason than the old one.
pub(super) const INVALID: u32 = 1_000_001;
/// Every new build requires format 2 for it.
pub(super) const RARE: u32 = 1_000_002;
/// It is within the budget only of the thrifty build.
pub(super) const EXPENSIVE: u32 = 1_000_003;
/// The old build accepts it at once, and the new ones reject it a little later.
pub(super) const ONLY_OLD: u32 = 1_000_004;
const OVER_BUDGET: &str = "over the budget";
/// From here on, a command takes long, and two thirds of the budget.
pub(super) const LARGE: u32 = 2_000_000;
const BUDGET: u32 = 100_000;

pub(super) trait Build:
    TypedState<Command: From<u32> + Send + Sync, Response = Result<(), Rejected>> + Comparable
{
    fn builder() -> Builder<Self>;

    fn numbers(view: &Self::View) -> Vec<u32>;
}

pub(super) const fn format(build: u8) -> u32 {
    if build == OLD || build == CORRECTED || build == THRIFTY { 1 } else { 2 }
}

const fn required_format(build: u8, number: u32) -> u32 {
    if build == NEW_ONLY || number == RARE { format(build) } else { 1 }
}

/// Returns the number to store.
fn work(build: u8, number: u32) -> Result<u32, Rejected> {
    if number >= LARGE || (number == ONLY_OLD && build != OLD) {
        std::thread::sleep(Duration::from_millis(700));
    }
    let error = match build {
        CORRECTED => return Ok(number + 500_000),
        OLD if number == EXPENSIVE => Error::reject(OVER_BUDGET),
        CAREFUL if number == ONLY_OLD => rusqlite::Error::QueryReturnedNoRows.into(),
        _ if number != INVALID => return Ok(number),
        OLD => Error::reject("no such number"),
        _ => rusqlite::Error::QueryReturnedNoRows.into(),
    };
    let Error::Rejected(rejected) = error else { unreachable!() };
    Err(rejected)
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Memory<const BUILD: u8>(Vec<u32>);

impl<const BUILD: u8> Replicated for Memory<BUILD> {
    type Command = u32;
    type Response = Result<(), Rejected>;

    fn apply_with(&mut self, number: u32, context: &Context) -> Result<(), Rejected> {
        let stored = work(BUILD, number)?;
        self.0.extend((context.format >= required_format(BUILD, number)).then_some(stored));
        Ok(())
    }

    fn required_format(number: &u32) -> u32 {
        required_format(BUILD, *number)
    }
}

impl<const BUILD: u8> Build for Memory<BUILD> {
    fn builder() -> Builder<Self> {
        Node::builder("list", Self::default()).format(format(BUILD))
    }

    fn numbers(view: &Self) -> Vec<u32> {
        view.0.clone()
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Contents {
    /// Each number has the format in which it is stored.
    rows: Vec<(u32, u32)>,
    checkpoint: BTreeMap<Vec<u8>, Vec<u8>>,
}

pub(super) struct File<const BUILD: u8>(PathBuf, Mutex<Contents>);

impl<const BUILD: u8> Durable for File<BUILD> {
    type Command = u32;
    type Response = Result<(), Rejected>;
    type Row = (u32, u32);
    type Transaction = Contents;
    type View = Contents;

    fn begin(&self) -> DatabaseResult<Contents> {
        self.view()
    }

    fn apply(contents: &mut Contents, number: u32, context: &Context) -> DatabaseResult<Self::Response> {
        let format = context.format.max(required_format(BUILD, number));
        Ok(work(BUILD, number).map(|stored| contents.rows.push((stored, format))))
    }

    fn required_format(number: &u32) -> u32 {
        required_format(BUILD, *number)
    }

    fn meter() -> Option<u32> {
        Some(if BUILD == THRIFTY { 2 } else { 1 })
    }

    fn rejection(response: &Self::Response, _: &Context) -> Option<Rejection> {
        match response.as_ref().err()? {
            rejected if rejected.message == OVER_BUDGET => Some(Rejection::Budget),
            Rejected { kind: RejectedKind::Application, .. } => Some(Rejection::Application),
            rejected => Some(Rejection::Data(rejected.to_string())),
        }
    }

    fn migrate(contents: &mut Contents, from: u32, context: &Context) -> DatabaseResult<Result<(), String>> {
        contents.rows.retain_mut(|(_, format)| std::mem::replace(format, context.format) == from);
        Ok(Ok(()))
    }

    fn commit(&self, mut contents: Contents, records: &[(&[u8], Option<&[u8]>)]) -> DatabaseResult<()> {
        contents.checkpoint.retain(|key, _| records.iter().all(|record| record.0 != key));
        contents
            .checkpoint
            .extend(records.iter().filter_map(|(key, value)| Some((key.to_vec(), (*value)?.to_vec()))));
        fs::write(&self.0, rmp_serde::to_vec(&contents)?)?;
        *self.1.lock() = contents;
        Ok(())
    }

    fn view(&self) -> DatabaseResult<Contents> {
        Ok(self.1.lock().clone())
    }

    fn checkpoint(view: &Contents) -> DatabaseResult<Vec<(Vec<u8>, Vec<u8>)>> {
        Ok(view.checkpoint.clone().into_iter().collect())
    }

    fn export(view: &Contents, emit: impl FnMut(Self::Row) -> DatabaseResult<()>) -> DatabaseResult<()> {
        view.rows.iter().copied().try_for_each(emit)
    }

    fn import(contents: &mut Contents, rows: impl Iterator<Item = Self::Row>) -> DatabaseResult<()> {
        contents.rows = rows.collect();
        Ok(())
    }
}

impl<const BUILD: u8> Build for OnDisk<File<BUILD>> {
    fn builder() -> Builder<Self> {
        let open = |directory: &Path| {
            let path = directory.join("list.db");
            let contents =
                if path.exists() { rmp_serde::from_slice(&fs::read(&path)?)? } else { Contents::default() };
            Ok(File(path, Mutex::new(contents)))
        };
        Node::durable_builder("list", open).format(format(BUILD))
    }

    fn numbers(view: &Contents) -> Vec<u32> {
        view.rows.iter().map(|row| row.0).collect()
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct Insert<const BUILD: u8>(u32);

impl<const BUILD: u8> From<u32> for Insert<BUILD> {
    fn from(number: u32) -> Self {
        Self(number)
    }
}

impl<const BUILD: u8> Command for Insert<BUILD> {
    type Response = ();
    const MIGRATIONS: &[&str] =
        ["CREATE TABLE list (old)", "ALTER TABLE list RENAME old TO new"].split_at(format(BUILD) as usize).0;

    fn apply(self, db: &Connection, context: &Context) -> autopilot_sqlite::Result<()> {
        let knows_old = [OLD, CAREFUL, CORRECTED].contains(&BUILD);
        let column = if context.format == 1 && knows_old { "old" } else { "new" };
        if self.0 >= LARGE {
            let rows = "WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 4000)";
            db.query_one(&format!("{rows} SELECT count(*) FROM n"), [], |_| Ok(()))?;
        }
        Ok(db
            .execute(&format!("INSERT INTO list ({column}) VALUES (?)"), [work(BUILD, self.0)?])
            .map(drop)?)
    }

    fn required_format(&self) -> u32 {
        required_format(BUILD, self.0)
    }
}

impl<const BUILD: u8> Build for OnDisk<Sqlite<Insert<BUILD>>> {
    fn builder() -> Builder<Self> {
        autopilot_sqlite::builder("list").command_budget(BUDGET)
    }

    fn numbers(view: &Self::View) -> Vec<u32> {
        let mut all = view.prepare("SELECT * FROM list").unwrap();
        all.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect()
    }
}
