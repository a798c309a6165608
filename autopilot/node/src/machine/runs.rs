//! Records which builds have applied the log on this server, in the file `applied-by`. The state itself cannot hold that,
//! because it matters most when the state is lost.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use raft::LogIndex;
use serde::{Deserialize, Serialize};

use crate::system::files;

const FILE: &str = "applied-by";
/// Stands for a release that kept no such file.
const UNKNOWN_BUILD: u32 = 0;
/// The end of a run that is in progress, or has crashed, until the next start knows how far the log reaches.
const OPEN: u64 = u64::MAX;

/// The log indexes that one build has applied, from the end of the previous run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Run {
    build: u32,
    through: u64,
    /// False after a crash: it may have applied fewer, and another build may apply them again.
    is_certain: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Runs {
    /// `None` unless the state is typed.
    state: Mutex<Option<State>>,
    has_begun: AtomicBool,
    has_ended: AtomicBool,
    /// The end of the last certain run of another build. It spares later commands the lock.
    foreign_through: AtomicU64,
}

#[derive(Debug)]
struct State {
    path: PathBuf,
    build: u32,
    /// Without the run of this process.
    earlier: Vec<Run>,
}

impl Runs {
    /// Blocks.
    pub(crate) fn open(&self, data_dir: &Path, build: u32) {
        let path = data_dir.join(FILE);
        let earlier = files::read_record(&path).unwrap_or_default();
        *self.state.lock() = Some(State { path, build, earlier });
        self.update(|_| {});
    }

    /// Takes what the stored state proves: it has this entry, and `is_orderly` says that its last stop was.
    pub(super) fn observe_state(&self, LogIndex(applied): LogIndex, is_orderly: bool) {
        self.update(|runs| match runs.last().copied() {
            Some(last) if last.through == OPEN => {
                runs.pop();
                push(runs, Run { through: applied, is_certain: true, ..last });
                runs.push(last);
            }
            Some(last) if applied <= last.through => {}
            _ => {
                push(runs, Run { build: UNKNOWN_BUILD, through: applied, is_certain: true });
                runs.extend((!is_orderly).then_some(Run::open(UNKNOWN_BUILD)));
            }
        });
    }

    /// A crash excuses the replay of a tail, but not that of all that a lost database held.
    pub(super) fn observe_empty_database(&self) {
        self.update(|runs| {
            for run in runs {
                run.is_certain = true;
            }
        });
    }

    /// No earlier process has applied more than the log had at this start, and nothing compacted is applied again. Blocks.
    pub(crate) fn observe_log(&self, compacted: LogIndex, last: LogIndex) {
        self.update(|runs| {
            let newest = runs.last().copied();
            for run in std::mem::take(runs) {
                if run.through > compacted.0 || Some(run) == newest {
                    push(runs, Run { through: run.through.min(last.0), ..run });
                }
            }
        });
        self.store(None);
    }

    /// Call it before each batch of entries. Blocks the first time.
    pub(super) fn begin(&self) {
        if !self.has_begun.load(Ordering::Relaxed) {
            self.has_begun.store(true, Ordering::Release);
            self.store(None);
        }
    }

    /// Call it once nothing more is acknowledged. Later calls do nothing. Blocks.
    pub(super) fn end(&self, applied: LogIndex) {
        let has_run = applied > LogIndex::ZERO || self.has_begun.load(Ordering::Acquire);
        if has_run && !self.has_ended.swap(true, Ordering::AcqRel) {
            self.store(Some(applied.0));
        }
    }

    /// Lets this build apply again what others have applied.
    pub(super) fn forget(&self) {
        self.update(Vec::clear);
        self.store(None);
    }

    /// Whether another build has certainly applied this entry here.
    pub(super) fn is_foreign(&self, index: LogIndex) -> bool {
        index.0 <= self.foreign_through.load(Ordering::Acquire) && self.first_is_foreign(index, true)
    }

    /// Whether only a release that kept no record can have applied this entry here.
    pub(super) fn is_unrecorded(&self, index: LogIndex) -> bool {
        let Some(State { earlier, .. }) = &*self.state.lock() else { return false };
        earlier.iter().find(|it| index.0 <= it.through).is_some_and(|it| it.build == UNKNOWN_BUILD)
    }

    pub(crate) fn may_be_foreign(&self, index: LogIndex) -> bool {
        self.is_foreign(index) || self.first_is_foreign(index, false)
    }

    /// The last entry that another build may have applied here.
    pub(crate) fn last_foreign(&self) -> LogIndex {
        let Some(State { build, earlier, .. }) = &*self.state.lock() else { return LogIndex::ZERO };
        LogIndex(earlier.iter().filter(|it| it.build != *build).map(|it| it.through).max().unwrap_or(0))
    }

    fn first_is_foreign(&self, index: LogIndex, must_be_certain: bool) -> bool {
        let Some(State { build, earlier, .. }) = &*self.state.lock() else { return false };
        let first = earlier.iter().find(|it| index.0 <= it.through && (it.is_certain || !must_be_certain));
        first.is_some_and(|it| it.build != *build)
    }

    fn update(&self, change: impl FnOnce(&mut Vec<Run>)) {
        let Some(State { build, earlier, .. }) = &mut *self.state.lock() else { return };
        change(earlier);
        let foreign = earlier.iter().filter(|it| it.is_certain && it.build != *build);
        self.foreign_through.store(foreign.map(|it| it.through).max().unwrap_or(0), Ordering::Release);
    }

    /// Writes the file. `end` is the last entry of this process, once it has stopped.
    fn store(&self, end: Option<u64>) {
        let Some(State { path, build, earlier }) = &*self.state.lock() else { return };
        let mut runs = earlier.clone();
        match end {
            Some(through) => push(&mut runs, Run { build: *build, through, is_certain: true }),
            None if self.has_begun.load(Ordering::Acquire) => push(&mut runs, Run::open(*build)),
            None => {}
        }
        if let Err(error) = files::write_record(path, &runs) {
            tracing::warn!(%error, "cannot record this build; the next start takes this stop for a crash");
            // The old contents would claim that nothing more was applied.
            let _ = files::remove(path);
        }
    }
}

impl Run {
    const fn open(build: u32) -> Self {
        Self { build, through: OPEN, is_certain: false }
    }
}

/// Appends a run in place of those that it includes, so that restarts of one build do not lengthen the list.
fn push(runs: &mut Vec<Run>, run: Run) {
    if run.through == 0 {
        return;
    }
    while let Some(last) = runs.last().filter(|it| it.build == run.build) {
        if last.is_certain && last.through >= run.through {
            return;
        }
        if last.through > run.through || (last.is_certain && !run.is_certain) {
            break;
        }
        runs.pop();
    }
    runs.push(run);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a build on a database at `applied`, whose log ends at `last`.
    fn start(directory: &Path, build: u32, applied: u64, last: u64) -> Runs {
        let runs = Runs::default();
        runs.open(directory, build);
        runs.observe_state(LogIndex(applied), applied > 0);
        if applied == 0 {
            runs.observe_empty_database();
        }
        runs.observe_log(LogIndex::ZERO, LogIndex(last));
        runs.begin();
        runs
    }

    /// The last of the entries that another build has certainly applied, and of those that it may have.
    fn foreign(runs: &Runs) -> [u64; 2] {
        [Runs::is_foreign, Runs::may_be_foreign]
            .map(|test| (1..100).rfind(|index| test(runs, LogIndex(*index))).unwrap_or(0))
    }

    #[test]
    fn orderly_stop_is_certain_and_a_crash_reaches_the_end_of_the_log() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        start(path, 1, 0, 0).end(LogIndex(10));
        assert_eq!(foreign(&start(path, 2, 10, 12)), [10, 10]);
        // Build 2 has crashed with a database at 20.
        let third = start(path, 3, 20, 25);
        assert_eq!(foreign(&third), [20, 25]);
        third.end(LogIndex(30));
        assert_eq!(foreign(&start(path, 3, 0, 30)), [25, 25], "the database is lost");
    }

    #[test]
    fn release_without_the_file_counts_as_another_build() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path();
        let first = start(path, 1, 5, 8);
        assert_eq!(foreign(&first), [5, 5]);
        first.end(LogIndex(10));
        assert_eq!(foreign(&start(path, 1, 15, 18)), [15, 15], "after a rollback");
    }

    #[test]
    fn lost_database_makes_all_of_the_log_count_as_applied() {
        for has_file in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            if has_file {
                start(directory.path(), 1, 0, 0);
            }
            assert_eq!(foreign(&start(directory.path(), 2, 0, 12)), [12, 12]);
        }
    }

    #[test]
    fn restarts_of_one_build_do_not_lengthen_the_file() {
        let directory = tempfile::tempdir().unwrap();
        for round in 0..20 {
            let runs = start(directory.path(), 1, round * 3, round * 3 + round.min(2));
            assert_eq!(foreign(&runs), [0, 0]);
            if round % 3 == 0 {
                runs.end(LogIndex(round * 3 + 3));
            }
        }
        let runs: Vec<Run> = files::read_record(&directory.path().join(FILE)).unwrap();
        assert!(runs.len() <= 3, "{runs:?}");
    }
}
