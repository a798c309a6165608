//! The clock, timeline and report of a run, which all its threads share.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use parking_lot::Mutex;

use crate::report::{Report, Violation};

/// Time on the clock of a run. That clock slows down while the machine is overloaded, and stands still while it does not
/// schedule the run, so that a busy machine does not make the product miss a deadline.
pub(crate) type Seconds = f64;

const TICK: Duration = Duration::from_millis(50);

/// Returns the speed of the clock: below 1 while more than 16 threads per core are runnable.
fn speed(cores: usize) -> f64 {
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    let runnable = load.split([' ', '/']).nth(3).and_then(|count| count.parse().ok()).unwrap_or(1.0);
    (16.0 * cores as f64 / runnable).clamp(0.25, 1.0)
}

pub(crate) struct Journal {
    dir: PathBuf,
    timeline: File,
    started: Instant,
    now: Mutex<Seconds>,
    report: Mutex<Report>,
}

impl Journal {
    pub(crate) fn start(dir: &Path) -> io::Result<Arc<Self>> {
        let journal = Arc::new(Self {
            dir: dir.to_owned(),
            timeline: File::create(dir.join("timeline.txt"))?,
            started: Instant::now(),
            now: Mutex::default(),
            report: Mutex::default(),
        });
        let clock = Arc::clone(&journal);
        let cores = std::thread::available_parallelism()?.get();
        std::thread::spawn(move || {
            loop {
                let before = Instant::now();
                std::thread::sleep(TICK);
                let step = speed(cores) * before.elapsed().min(TICK * 2).as_secs_f64();
                *clock.now.lock() += step;
            }
        });
        Ok(journal)
    }

    /// Returns the directory that outlives the run.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    pub(crate) fn now(&self) -> Seconds {
        *self.now.lock()
    }

    /// Returns the real time since the start, which orders the operations of a history.
    pub(crate) fn micros(&self) -> u64 {
        u64::try_from(self.started.elapsed().as_micros()).expect("a run of less than 500,000 years")
    }

    /// Adds a line to the timeline, with the time of day that the servers' logs use.
    pub(crate) fn note(&self, text: impl Display) {
        let wall = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
        let line = format!("{:6.1} {} {text}\n", self.now(), &wall[11..21]);
        (&self.timeline).write_all(line.as_bytes()).expect("the timeline is writable");
    }

    pub(crate) fn count(&self, label: impl Into<String>) {
        *self.report.lock().counts.entry(label.into()).or_default() += 1;
    }

    pub(crate) fn violation(&self, code: &str, message: impl Display) {
        let mut report = self.report.lock();
        if report.violation(code).is_none() {
            let steps = report.count("run/steps") as usize;
            let violation = Violation { code: code.to_owned(), steps, message: message.to_string() };
            self.note(format_args!("VIOLATION {violation}"));
            report.violations.push(violation);
        }
    }

    pub(crate) fn has_violation(&self, code: &str) -> bool {
        self.report.lock().violation(code).is_some()
    }

    pub(crate) fn has_violation_starting_with(&self, prefix: &str) -> bool {
        self.report.lock().violations.iter().any(|violation| violation.code.starts_with(prefix))
    }

    pub(crate) fn save(&self) -> io::Result<()> {
        let mut report = self.report.lock();
        report.seconds = self.started.elapsed().as_secs_f64();
        report.stalled_seconds = report.seconds - self.now();
        fs::write(self.dir.join("report.json"), serde_json::to_vec_pretty(&*report)?)
    }
}
