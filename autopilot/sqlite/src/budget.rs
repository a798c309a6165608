//! Counts the work of a command, with the same result on every server that has the same [meter](meter_id).
//!
//! Only SQLite's counters of the command's own statements decide, and those can be read only once a statement has ended.
//! The progress handler ends it. That handler also sees parsing and the inner work of FTS5, which depend on caches and on
//! the layout of an index. So a command that it has ended within the budget runs again, and is given longer.
//!
//! Ending a write ends SQLite's transaction, and all its commands must then be applied again. A *probe* avoids that at the
//! limit on values: it runs the command with that limit, and is undone. For as long as the probe ran, values are known
//! to stay small, so the real run need not be ended. That changes when a run ends, but no result.

use autopilot_node::Context;
use rusqlite::trace::StmtRef;
use rusqlite::{Connection, StatementStatus};

use crate::growth::Growth;
use crate::{revisions, schema};

/// Raise it with every change of what is counted, unless that change depends on the [revision](revisions::REVISION).
const COUNTING_VERSION: u32 = 1;
/// The interval of the progress handler.
pub(crate) const STEPS_PER_TICK: u16 = 1000;
/// What running a statement costs besides its steps.
const STEPS_PER_STATEMENT: u64 = 100;
/// A recursive query that extends a path in a cycle takes quadratic time and memory, in few steps. So after this part of
/// the budget, it may only handle values of as many bytes.
const GROWTH_DIVISOR: u32 = 2500;
const VALUE_BYTES_MIN: u32 = 100_000;

/// Returns a checksum of all that decides how many steps a statement takes.
pub(crate) fn meter_id() -> rusqlite::Result<u32> {
    // These say nothing of the programs that SQLite compiles, and would give each toolchain and platform its own meter.
    const IGNORED: [&str; 4] = ["ATOMIC_INTRINSICS", "COMPILER", "MAX_MMAP_SIZE", "MUTEX_"];
    let db = Connection::open_in_memory()?;
    let source: String = db.query_row("SELECT sqlite_source_id()", [], |row| row.get(0))?;
    let mut identity = format!("{COUNTING_VERSION} {} {source}", rusqlite::version());
    for (option,) in schema::select::<(String,)>(&db, "PRAGMA compile_options", [])? {
        if !IGNORED.iter().any(|prefix| option.starts_with(prefix)) {
            identity = format!("{identity} {option}");
        }
    }
    Ok(crc32fast::hash(identity.as_bytes()))
}

/// The limits of one run of a command.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    budget: Option<u32>,
    follows_0_1_4: bool,
    /// How often the progress handler's limits have been doubled.
    doublings: u32,
    pub(crate) value_bytes: Option<i32>,
    is_probe: bool,
    /// How many ticks of growing statements a probe has shown to be harmless.
    harmless_ticks: u64,
    /// Ends the run whatever its budget.
    ticks: Option<u64>,
}

impl Limits {
    pub(crate) fn new(context: &Context) -> Self {
        Self { budget: context.budget, follows_0_1_4: revisions::follows_0_1_4(context), ..Self::default() }
    }

    pub(crate) fn for_probe(self) -> Self {
        Self { is_probe: true, ..self.with_limited_values() }
    }

    /// Returns the limits for the run that follows this probe.
    pub(crate) const fn after_probe(self, probe: &Meter) -> Self {
        let ticks = probe.growing.ticks;
        Self { harmless_ticks: if probe.has_stopped { 0 } else { ticks + ticks / 8 + 4 }, ..self }
    }

    fn with_limited_values(self) -> Self {
        let bytes = self.budget.map(|budget| (budget / GROWTH_DIVISOR).max(VALUE_BYTES_MIN).cast_signed());
        Self { value_bytes: bytes, harmless_ticks: 0, ..self }
    }

    /// Returns the limits for a command that has been accepted with these.
    pub(crate) fn for_replay(self) -> Self {
        Self { value_bytes: self.value_bytes, ..Self::default() }
    }
}

#[derive(Debug, Default)]
struct Count {
    /// Of the statements that have ended.
    steps: u64,
    ticks: u64,
}

impl Count {
    fn seems_above(&self, limit: u32, doublings: u32) -> bool {
        let limit = u64::from(limit);
        self.steps > limit || self.ticks >> doublings > (limit + limit / 64) / u64::from(STEPS_PER_TICK) + 4
    }
}

#[derive(Debug)]
struct Running {
    /// The address of its text.
    id: usize,
    steps_before: i32,
    may_grow: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    limits: Limits,
    running: Vec<Running>,
    all: Count,
    /// Of the statements that may extend a value recursively.
    growing: Count,
    pub(crate) has_stopped: bool,
    /// Why this server could not count a statement.
    pub(crate) failure: Option<rusqlite::Error>,
}

impl Meter {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// `traced` is the statement's own text, unless a trigger or a nested statement begins.
    pub(crate) fn begin(&mut self, statement: &StmtRef<'_>, traced: &str, growth: &mut Growth) {
        let id = statement.sql().as_ptr().addr();
        let is_new = id == traced.as_ptr().addr() && self.running.iter().all(|it| it.id != id);
        if is_new && !self.has_stopped && !is_from_full_text(traced) {
            let steps_before = statement.get_status(StatementStatus::VmStep);
            let may_grow = self.may_grow(traced, growth);
            self.running.push(Running { id, steps_before, may_grow });
        }
    }

    fn may_grow(&mut self, sql: &str, growth: &mut Growth) -> bool {
        let Limits { budget, value_bytes, is_probe, follows_0_1_4, .. } = self.limits;
        if budget.is_none() || (value_bytes.is_some() && !is_probe) {
            return false;
        }
        if follows_0_1_4 {
            return revisions::may_grow(sql);
        }
        growth.may_grow(sql).unwrap_or_else(|error| {
            self.failure = Some(error);
            self.has_stopped = true;
            false
        })
    }

    pub(crate) fn end(&mut self, statement: &StmtRef<'_>) {
        let id = statement.sql().as_ptr().addr();
        let Some(position) = self.running.iter().position(|it| it.id == id) else { return };
        let Running { steps_before, may_grow, .. } = self.running.swap_remove(position);
        let steps = statement.get_status(StatementStatus::VmStep).wrapping_sub(steps_before);
        let steps = u64::from(steps.cast_unsigned());
        self.all.steps += steps + STEPS_PER_STATEMENT;
        self.growing.steps += if may_grow { steps } else { 0 };
        self.check();
    }

    /// Returns whether to end the statement.
    pub(crate) fn tick(&mut self) -> bool {
        self.all.ticks += 1;
        self.growing.ticks += u64::from(self.running.iter().any(|it| it.may_grow));
        self.check();
        self.has_stopped
    }

    fn check(&mut self) {
        let Limits { budget, doublings, ticks, is_probe, harmless_ticks, .. } = self.limits;
        let is_harmless = is_probe || self.growing.ticks < harmless_ticks;
        self.has_stopped |= ticks.is_some_and(|limit| self.all.ticks > limit)
            || budget.is_some_and(|budget| {
                self.all.seems_above(budget, doublings)
                    || (!is_harmless && self.growing.seems_above(budget / GROWTH_DIVISOR, doublings))
            });
    }

    /// Whether the result of the run means nothing.
    pub(crate) fn is_void(&self) -> bool {
        self.has_stopped || self.limits.is_probe || self.next_run().is_some()
    }

    /// Returns the limits for another run, if this one does not decide.
    pub(crate) fn next_run(&self) -> Option<Limits> {
        let limits = self.limits;
        let budget = limits.budget?;
        let over_budget = self.all.steps.saturating_sub(budget.into());
        let over_growth = self.growing.steps.saturating_sub((budget / GROWTH_DIVISOR).into());
        // A server without a probe would have stopped earlier, perhaps within the budget.
        if over_budget > 0 && over_growth > 0 && limits.harmless_ticks > 0 {
            return Some(Limits { harmless_ticks: 0, ..limits });
        }
        // Servers stop a statement at different steps. They agree only on which limit it passed first.
        if over_budget > 0 && (over_budget >= over_growth || limits.follows_0_1_4) {
            return None;
        }
        if over_growth > 0 {
            return Some(limits.with_limited_values());
        }
        self.has_stopped.then_some(Limits { doublings: limits.doublings + 1, ..limits })
    }

    /// Returns limits that let the command get a little further than in this run.
    pub(crate) fn limits_to_repeat(&self) -> Limits {
        Limits { ticks: Some(self.all.ticks + self.all.ticks / 8 + 300), ..self.limits.for_replay() }
    }
}

/// FTS5 runs some statements outside those of the command, for example when a connection first uses a table.
fn is_from_full_text(sql: &str) -> bool {
    sql.contains("'main'.")
        && ["_config'", "_data'", "_idx'", ".data_version"].iter().any(|name| sql.contains(name))
}
