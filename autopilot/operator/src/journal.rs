//! An on-disk journal of this server's autopilot rounds, so that they can be replayed under another configuration even
//! after a failover.
//!
//! It is a directory of gzip files with one round per line, each named after its creation time in milliseconds. Rounds
//! are similar, so each takes a few hundred bytes. Nothing is synced: a power failure loses the last seconds.
//!
//! Each leader stores its own rounds. Memory holds at most 1,024 and is lost with the leader. Replicating rounds would make
//! every server write each one, most heavily while the cluster is degraded. Storing only the rounds with changes is not
//! enough, because health depends on consecutive rounds.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use autopilot::core::Record;
use autopilot::{Autopilot, Time};
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Serialize;
use serde_json::Value;
use tokio::sync::watch;

use crate::clock::unix_ms;

/// The journal's subdirectory of the data directory.
const DIRECTORY: &str = "autopilot-rounds";
const SUFFIX: &str = ".jsonl.gz";
/// The file size limit, small enough to read a file at once.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The total size limit. The oldest files are deleted first.
const BYTES_MAX: u64 = 64 << 20;
/// The largest cluster that is journaled. A larger one would cost too much disk I/O and CPU.
const SERVERS_MAX: usize = 500;

/// One round, as a line of JSON.
#[derive(Serialize)]
struct Line<'a> {
    unix_ms: u64,
    #[serde(flatten)]
    record: &'a Record,
    /// Omitted if they are the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    rules: Option<Value>,
}

/// The current time on autopilot's clock and in Unix milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ClockReading {
    now: Time,
    unix_ms: u64,
}

impl ClockReading {
    pub(crate) fn of(autopilot: &Autopilot) -> Self {
        Self { now: autopilot.now(), unix_ms: unix_ms() }
    }

    /// Serializes a round with its date and policy rules, without a newline.
    pub(crate) fn line(self, record: &Record, rules: Option<&str>) -> String {
        let age = u64::try_from(self.now.since(record.inputs.now).as_millis()).unwrap_or(u64::MAX);
        let rules = rules.and_then(|rules| serde_json::from_str(rules).ok());
        let line = Line { unix_ms: self.unix_ms.saturating_sub(age), record, rules };
        serde_json::to_string(&line).expect("a record is serializable as JSON")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct JournalFile {
    /// The creation time in Unix milliseconds, also its name.
    pub(crate) created_unix_ms: u64,
    pub(crate) modified_unix_ms: u64,
    pub(crate) bytes: u64,
}

/// Lists the journal files, oldest first.
pub(crate) fn list(data_dir: &Path) -> io::Result<Vec<JournalFile>> {
    let entries = match fs::read_dir(data_dir.join(DIRECTORY)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        let name = entry.file_name();
        let number = name.to_str().and_then(|name| name.strip_suffix(SUFFIX)?.parse().ok());
        if let Some(created_unix_ms) = number {
            let metadata = entry.metadata()?;
            let modified = metadata.modified()?.duration_since(UNIX_EPOCH).unwrap_or_default();
            let modified_unix_ms = u64::try_from(modified.as_millis()).unwrap_or(u64::MAX);
            files.push(JournalFile { created_unix_ms, modified_unix_ms, bytes: metadata.len() });
        }
    }
    files.sort_by_key(|file| file.created_unix_ms);
    Ok(files)
}

/// Reads a raw file. The newest is unfinished, but ends after a whole line.
pub(crate) fn read(data_dir: &Path, created_unix_ms: u64) -> io::Result<Vec<u8>> {
    fs::read(path(data_dir, created_unix_ms))
}

fn path(data_dir: &Path, created_unix_ms: u64) -> PathBuf {
    data_dir.join(DIRECTORY).join(format!("{created_unix_ms}{SUFFIX}"))
}

/// The journal writer.
#[derive(Debug)]
struct Journal {
    data_dir: PathBuf,
    file: Option<GzEncoder<File>>,
    /// Whether the last write failed, so that it is logged once.
    failed: bool,
}

impl Journal {
    fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), file: None, failed: false }
    }

    /// Appends rounds. A failed write only loses those rounds.
    fn append(&mut self, unix_ms: u64, lines: impl Iterator<Item = String>) {
        let written = self.try_append(unix_ms, lines);
        if let Err(error) = &written {
            // The file may be truncated at any point.
            self.file = None;
            if !self.failed {
                tracing::warn!(%error, "cannot record autopilot rounds for replay");
            }
        }
        self.failed = written.is_err();
    }

    fn try_append(&mut self, unix_ms: u64, lines: impl Iterator<Item = String>) -> io::Result<()> {
        for line in lines {
            let full = |file: &GzEncoder<File>| Ok(file.get_ref().metadata()?.len() >= FILE_BYTES_MAX);
            if self.file.as_ref().map_or(Ok::<_, io::Error>(true), full)? {
                self.file = Some(self.rotate(unix_ms)?);
            }
            let file = self.file.as_mut().expect("a file was created above");
            file.write_all((line + "\n").as_bytes())?;
            // Keep this round readable even if a later write fails.
            file.flush()?;
        }
        Ok(())
    }

    /// Frees space and creates the next file.
    fn rotate(&mut self, unix_ms: u64) -> io::Result<GzEncoder<File>> {
        if let Some(full) = self.file.take() {
            full.finish()?;
        }
        fs::create_dir_all(self.data_dir.join(DIRECTORY))?;
        let mut files = list(&self.data_dir)?;
        let newest = files.last().map_or(0, |file| file.created_unix_ms);
        let mut bytes: u64 = files.iter().map(|file| file.bytes).sum();
        for oldest in files.drain(..) {
            if bytes + FILE_BYTES_MAX <= BYTES_MAX {
                break;
            }
            fs::remove_file(path(&self.data_dir, oldest.created_unix_ms))?;
            bytes -= oldest.bytes;
        }
        // A clock that was set back must not overwrite a file.
        let file = File::create_new(path(&self.data_dir, unix_ms.max(newest + 1)))?;
        Ok(GzEncoder::new(file, Compression::default()))
    }
}

/// Journals rounds until the server stops.
pub(crate) async fn record(directory: &Path, mut runs: watch::Receiver<Option<Autopilot>>) {
    let mut journal = Journal::new(directory);
    loop {
        let current = runs.borrow_and_update().clone();
        if let Some(autopilot) = current {
            journal = follow(journal, &autopilot).await;
        }
        if runs.changed().await.is_err() {
            return;
        }
    }
}

async fn follow(mut journal: Journal, autopilot: &Autopilot) -> Journal {
    let mut states = autopilot.state_changes();
    let mut last = None;
    loop {
        let mut rounds = autopilot.recorded_rounds().await.unwrap_or_default();
        rounds.retain(|round| last.is_none_or(|last| round.record.inputs.now > last));
        last = rounds.last().map(|round| round.record.inputs.now).or(last);
        rounds.retain(|round| round.record.inputs.view.configuration.servers().len() <= SERVERS_MAX);
        let clock = ClockReading::of(autopilot);
        let write = move || {
            let lines = rounds.iter().map(|round| clock.line(&round.record, round.settings.as_deref()));
            journal.append(clock.unix_ms, lines);
            journal
        };
        journal = tokio::task::spawn_blocking(write).await.expect("writing does not panic");
        if states.changed().await.is_err() {
            return journal;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader};

    use autopilot::StablePromoter;
    use autopilot::core::Round;
    use autopilot::testing::Situation;
    use flate2::read::GzDecoder;

    use super::*;

    fn record() -> Record {
        let inputs = Situation::new("n1").voter("n2").voter("n3").inputs;
        let step = Round::decide(&inputs, &StablePromoter).plan.step;
        Record { inputs, step }
    }

    /// Appends a round one second after it ran.
    fn append(journal: &mut Journal, record: &Record, unix_ms: u64) {
        let clock = ClockReading { now: record.inputs.now + std::time::Duration::from_secs(1), unix_ms };
        journal.append(unix_ms, std::iter::once(clock.line(record, None)));
    }

    fn lines(bytes: &[u8]) -> Vec<String> {
        BufReader::new(GzDecoder::new(bytes)).lines().map_while(Result::ok).collect()
    }

    #[test]
    fn rounds_are_readable_while_file_is_open() {
        let data = tempfile::tempdir().expect("a temporary directory");
        let record = record();
        let mut journal = Journal::new(data.path());
        for n in 1..=3 {
            append(&mut journal, &record, 5_000);
            let files = list(data.path()).expect("a directory");
            assert_eq!(files.len(), 1);
            let lines = lines(&read(data.path(), files[0].created_unix_ms).expect("a file"));
            assert_eq!(lines.len(), n);
            assert!(
                lines[0].starts_with(r#"{"unix_ms":4000,"inputs":{"#),
                "the round is dated one second earlier: {}",
                lines[0]
            );
            assert_eq!(serde_json::from_str::<Record>(&lines[n - 1]).expect("a record"), record);
        }
    }

    #[test]
    fn rotation_deletes_oldest_file_and_tolerates_clock_rollback() {
        let data = tempfile::tempdir().expect("a temporary directory");
        fs::create_dir(data.path().join(DIRECTORY)).expect("a directory");
        let size = 16 << 20;
        for created in [10, 20, 30, 40] {
            File::create(path(data.path(), created)).and_then(|file| file.set_len(size)).expect("a file");
        }
        append(&mut Journal::new(data.path()), &record(), 7);
        let created: Vec<u64> =
            list(data.path()).expect("a directory").iter().map(|file| file.created_unix_ms).collect();
        assert_eq!(created, [20, 30, 40, 41]);
    }

    #[test]
    fn journal_recovers_after_write_failure() {
        let data = tempfile::tempdir().expect("a temporary directory");
        let record = record();
        let mut journal = Journal::new(data.path());
        fs::write(data.path().join(DIRECTORY), "in the way").expect("a file");
        append(&mut journal, &record, 1);
        assert!(journal.failed);
        fs::remove_file(data.path().join(DIRECTORY)).expect("removed");
        append(&mut journal, &record, 1);
        assert!(!journal.failed && list(data.path()).expect("a directory").len() == 1);
    }
}
