//! What the enumeration and the random histories share: their threads, and their result.

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;

use crate::event::{Event, Gap};
use crate::judge::Verdict;
use crate::setup::Setup;

/// How many failures of each kind are shown as tests.
const SHOWN_MAX: usize = 8;
/// How many failures of each kind get a line as soon as they are found.
const LISTED_MAX: usize = 1_000;

/// The result of a search.
#[derive(Debug, Default)]
pub struct Summary {
    /// By length: how many sequences were played, and in how many the last event had an effect.
    played: BTreeMap<usize, (usize, usize)>,
    histories: usize,
    /// By broken promise: the number of failures, and the shortest ones as tests.
    failures: BTreeMap<String, (usize, Vec<String>)>,
}

impl Summary {
    /// Whether sequences of this length were played, and none broke a promise.
    #[must_use]
    pub fn has_passed(&self, length: usize) -> bool {
        self.played.contains_key(&length) && self.failures.is_empty()
    }

    /// Whether histories were played, and none broke a promise.
    #[must_use]
    pub fn have_histories_passed(&self) -> bool {
        self.histories > 0 && self.failures.is_empty()
    }

    pub(crate) fn count_sequence(&mut self, length: usize, has_effect: bool) {
        let (all, effective) = self.played.entry(length).or_default();
        *all += 1;
        *effective += usize::from(has_effect);
    }

    pub(crate) const fn count_history(&mut self) {
        self.histories += 1;
    }

    pub(crate) fn record<C>(
        &mut self,
        broken: &str,
        setup: Setup,
        events: &[(Gap, Event)],
        seed: Option<u64>,
    ) {
        let cluster = std::any::type_name::<C>().rsplit("::").next().unwrap_or_default();
        let (promise, setup) = (promise(broken), setup.expression());
        let (count, tests) = self.failures.entry(promise.to_owned()).or_default();
        *count += 1;
        // A long search should not keep its first results to itself.
        if *count <= LISTED_MAX {
            let seed = seed.map(|seed| format!(", seed {seed}")).unwrap_or_default();
            eprintln!("{promise}: {setup}, {events:?}{seed}");
        }
        tests.push(format!(
            "// {broken}\n#[test]\nfn found() {{\n    play::<{cluster}>({setup}, &{events:?});\n}}"
        ));
        tests.sort_by_key(String::len);
        tests.truncate(SHOWN_MAX);
    }
}

impl fmt::Display for Summary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for test in self.failures.values().flat_map(|(_, tests)| tests) {
            writeln!(f, "{test}\n")?;
        }
        for (length, (all, effective)) in &self.played {
            writeln!(f, "{all} sequences of length {length}; in {effective}, the last event had an effect")?;
        }
        if self.histories > 0 {
            writeln!(f, "{} random histories", self.histories)?;
        }
        self.failures
            .iter()
            .try_for_each(|(promise, (count, _))| writeln!(f, "FAILED {count} times: {promise}"))
    }
}

/// Returns the promise that a verdict names.
pub(crate) fn promise(broken: &str) -> &str {
    broken.split(':').next().unwrap_or_default()
}

/// Treats a panic as a broken promise.
pub(crate) fn catch_panic<T>(action: impl FnOnce() -> Verdict<T>) -> Verdict<T> {
    catch_unwind(AssertUnwindSafe(action)).unwrap_or_else(|_| Err("a panic: see above".to_owned()))
}

pub(crate) fn on_all_processors<T>(jobs: impl Iterator<Item = T> + Send, work: impl Fn(T) + Sync) {
    let jobs = Mutex::new(jobs);
    let next = || jobs.lock().expect("no thread panics").next();
    std::thread::scope(|scope| {
        for _ in 0..std::thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(|| {
                while let Some(job) = next() {
                    work(job);
                }
            });
        }
    });
}
