//! Counts the work of a command, with the same result on every server of one build.
//!
//! Only SQLite's counters of the command's own statements decide, and those can be read only once a statement has ended.
//! The progress handler ends it. That handler also sees parsing and the inner work of FTS5, which depend on caches and on
//! the layout of an index. So a command that it has ended within the budget runs again, and is given longer.

use rusqlite::StatementStatus;
use rusqlite::trace::StmtRef;

use crate::schema::mentions;

/// The interval of the progress handler.
pub(crate) const STEPS_PER_TICK: u16 = 1000;
/// What running a statement costs besides its steps.
const STEPS_PER_STATEMENT: u64 = 100;
/// A recursive query that extends a path in a cycle takes quadratic time and memory, in few steps. So after this part of
/// the budget, it may only handle values of as many bytes.
const GROWTH_DIVISOR: u32 = 2500;
const VALUE_BYTES_MIN: u32 = 100_000;

/// The limits of one run of a command.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    budget: Option<u32>,
    /// How often the progress handler's limits have been doubled.
    doublings: u32,
    pub(crate) value_bytes: Option<i32>,
    /// Ends the run whatever its budget.
    ticks: Option<u64>,
}

impl Limits {
    pub(crate) fn new(budget: Option<u32>) -> Self {
        Self { budget, ..Self::default() }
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
}

impl Meter {
    pub(crate) fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    /// `traced` is the statement's own text, unless a trigger or a nested statement begins.
    pub(crate) fn begin(&mut self, statement: &StmtRef<'_>, traced: &str) {
        let id = statement.sql().as_ptr().addr();
        let is_new = id == traced.as_ptr().addr() && self.running.iter().all(|it| it.id != id);
        if is_new && !self.has_stopped && !is_from_full_text(traced) {
            let steps_before = statement.get_status(StatementStatus::VmStep);
            let may_grow = self.limits.value_bytes.is_none() && may_grow(traced);
            self.running.push(Running { id, steps_before, may_grow });
        }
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
        let Limits { budget, doublings, ticks, .. } = self.limits;
        self.has_stopped |= ticks.is_some_and(|limit| self.all.ticks > limit)
            || budget.is_some_and(|budget| {
                self.all.seems_above(budget, doublings)
                    || self.growing.seems_above(budget / GROWTH_DIVISOR, doublings)
            });
    }

    /// Returns the limits for another run, if the command was stopped within its budget.
    pub(crate) fn next_run(&self) -> Option<Limits> {
        let limits = self.limits;
        match limits.budget {
            Some(budget) if self.all.steps > budget.into() => None,
            Some(budget) if self.growing.steps > (budget / GROWTH_DIVISOR).into() => {
                let value_bytes = Some((budget / GROWTH_DIVISOR).max(VALUE_BYTES_MIN).cast_signed());
                Some(Limits { value_bytes, ..limits })
            }
            _ if self.has_stopped => Some(Limits { doublings: limits.doublings + 1, ..limits }),
            _ => None,
        }
    }

    /// Returns limits that let the command get a little further than in this run.
    pub(crate) fn limits_to_repeat(&self) -> Limits {
        Limits { ticks: Some(self.all.ticks + self.all.ticks / 8 + 300), ..self.limits.for_replay() }
    }
}

fn may_grow(sql: &str) -> bool {
    mentions(sql, "union")
        && mentions(sql, "with")
        && ["||", "concat", "format", "printf", "replace", "json"].iter().any(|word| mentions(sql, word))
}

/// FTS5 runs some statements outside those of the command, for example when a connection first uses a table.
fn is_from_full_text(sql: &str) -> bool {
    sql.contains("'main'.")
        && ["_config'", "_data'", "_idx'", ".data_version"].iter().any(|name| sql.contains(name))
}
