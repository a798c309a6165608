//! Replaces SQLite's date and time functions with ones for which "now" is the time of the command.
//!
//! Each substitutes that time in its arguments, and calls the original on another connection.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use rusqlite::functions::FunctionFlags;
use rusqlite::types::{Value, ValueRef};
use rusqlite::{Connection, params_from_iter};

use crate::guard::Guard;

pub(crate) const FUNCTIONS: [&str; 7] =
    ["date", "time", "datetime", "julianday", "unixepoch", "strftime", "timediff"];
const KEYWORDS: [(&str, &str); 3] =
    [("current_date", "date"), ("current_time", "time"), ("current_timestamp", "datetime")];

/// The lock shares the state with the functions.
#[derive(Debug)]
pub(crate) struct Clock(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    originals: Connection,
    guard: Guard,
    unix_seconds: f64,
    used: BTreeSet<&'static str>,
}

impl Clock {
    pub(crate) fn install(db: &Connection, guard: Guard) -> rusqlite::Result<Self> {
        let originals = Connection::open_in_memory()?;
        let used = BTreeSet::new();
        let shared = Arc::new(Mutex::new(State { originals, guard, unix_seconds: 0.0, used }));
        for name in FUNCTIONS {
            let state = Arc::clone(&shared);
            let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_DETERMINISTIC;
            db.create_scalar_function(name, if name == "timediff" { 2 } else { -1 }, flags, move |call| {
                state.lock().call(name, (0..call.len()).map(|index| call.get_raw(index)).collect())
            })?;
        }
        for (keyword, name) in KEYWORDS {
            let state = Arc::clone(&shared);
            db.create_scalar_function(keyword, 0, FunctionFlags::SQLITE_UTF8, move |_| {
                let state = state.lock();
                state.original(name, &[ValueRef::Real(state.unix_seconds), "unixepoch".into()])
            })?;
        }
        Ok(Self(shared))
    }

    pub(crate) fn set(&self, time: SystemTime) {
        let mut state = self.0.lock();
        state.unix_seconds = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        state.used.clear();
    }

    /// Returns the functions that have read the time since it was set.
    pub(crate) fn used(&self) -> BTreeSet<&'static str> {
        self.0.lock().used.clone()
    }
}

impl State {
    fn call(&mut self, name: &'static str, arguments: Vec<ValueRef<'_>>) -> rusqlite::Result<Value> {
        let times = match name {
            "strftime" => 1..2,
            "timediff" => 0..2,
            _ => 0..1,
        };
        let now;
        let mut arguments = arguments;
        if arguments.iter().skip(times.end).any(|modifier| is_one_of(modifier, &["localtime", "utc"])) {
            return Err(self.guard.refuse("the server's time zone ('localtime', 'utc')"));
        }
        if arguments.len() == times.start {
            arguments.push("now".into());
        }
        let is_now = |time: &ValueRef<'_>| is_one_of(time, &["now", "subsec", "subsecond"]);
        if arguments.get(times.clone()).is_some_and(|times| times.iter().any(is_now)) {
            self.used.insert(name);
            now = self.original(
                "datetime",
                &[ValueRef::Real(self.unix_seconds), "unixepoch".into(), "subsec".into()],
            )?;
            if times.len() == 1 && !is_one_of(&arguments[times.start], &["now"]) {
                arguments.push("subsec".into());
            }
            arguments[times].iter_mut().filter(|time| is_now(time)).for_each(|time| *time = (&now).into());
        }
        self.original(name, &arguments)
    }

    fn original(&self, name: &str, arguments: &[ValueRef<'_>]) -> rusqlite::Result<Value> {
        let sql = format!("SELECT {name}({})", vec!["?"; arguments.len()].join(","));
        self.originals.prepare_cached(&sql)?.query_row(params_from_iter(arguments), |row| row.get(0))
    }
}

/// Compares as SQLite does, which also takes a blob, and stops at a zero byte.
fn is_one_of(value: &ValueRef<'_>, words: &[&str]) -> bool {
    let (ValueRef::Text(bytes) | ValueRef::Blob(bytes)) = value else { return false };
    let text = bytes.split(|byte| *byte == 0).next().unwrap_or_default();
    words.iter().any(|word| text.eq_ignore_ascii_case(word.as_bytes()))
}
