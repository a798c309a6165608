//! Keeps the data of a server that moves to another history. Only an operator deletes it.
//!
//! `set-aside-TIME` is a data directory of its own, because the end of the log may hold acknowledged writes that the
//! server does not know to be committed. `backup.snap` in it has the committed state. The directory of a
//! state that [a deploy has overruled](before_restore) has only that file.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use autopilot_operator::internals::unix_ms;
use raft::EntryId;
use raft::core::SnapshotMeta;

use crate::cluster::old_leader;
use crate::cluster::replica::Replica;
use crate::config::application::{self, Application};
use crate::machine::envelope::BeforeRestore;
use crate::machine::progress::Progress;
use crate::maintenance::backup::archive;
use crate::system::disk::volume;
use crate::system::files;

const PREFIX: &str = "set-aside-";
const BACKUP: &str = "backup.snap";
/// The directory while it is written.
const UNFINISHED: &str = "set-aside.tmp";

pub(super) async fn newest(replica: &Replica) -> Option<PathBuf> {
    let data_dir = replica.config.data_dir.clone();
    files::unblock(move || Ok(children(&data_dir, |name| name.starts_with(PREFIX)).pop())).await.ok()?
}

/// Returns the new directory, which is durable. The log must not grow meanwhile.
pub(super) async fn save(replica: &Replica) -> io::Result<PathBuf> {
    let _alone = replica.progress.results.decide_alone();
    let snapshot = archive::open_current(&replica.raft).await.map_err(io::Error::other)?;
    replica.budget.make_room(snapshot.0.size).await?;
    let data_dir = std::path::absolute(&replica.config.data_dir)?;
    let (application, stopping) = (replica.application.clone(), replica.stopping.clone());
    let fill = move |data_dir: &Path, directory: &Path| {
        copy_raft_data(data_dir, directory, snapshot.0.last)?;
        archive::write(&directory.join(BACKUP), snapshot, &application, &stopping)
    };
    files::unblock(move || create(&data_dir, |directory| fill(&data_dir, directory))).await
}

/// Returns the function that keeps a state before a snapshot replaces it, if that may have the only copy of acknowledged
/// effects: another build has overruled the one that led, or this server is an [old leader](old_leader).
pub(crate) fn before_restore(
    data_dir: &Path,
    application: &Application,
    progress: &Arc<Progress>,
) -> BeforeRestore {
    let (data_dir, application, progress) = (data_dir.to_owned(), application.clone(), Arc::clone(progress));
    // A build that keeps being overruled must not fill the disk.
    let is_kept = AtomicBool::new(false);
    Box::new(move |machine, last| {
        let is_overruled =
            progress.keeps_old_state.load(Ordering::Relaxed) && !is_kept.swap(true, Ordering::Relaxed);
        if !is_overruled && old_leader::load(&data_dir) != Some(last.term) {
            return;
        }
        let fill = |directory: &Path| {
            let mut state = tempfile::tempfile_in(directory)?;
            machine.snapshot()(&mut state)?;
            let meta = SnapshotMeta { last, size: state.stream_position()?, ..SnapshotMeta::default() };
            state.rewind()?;
            archive::write(&directory.join(BACKUP), (meta, Box::new(state)), &application, &progress.stopping)
        };
        let why = "this server's build led during a deploy that changed results, so the others may lack what it acknowledged";
        match create(&data_dir, fill) {
            Ok(path) => tracing::warn!("{why}; its state is in {}", path.display()),
            Err(error) => tracing::error!(%error, "{why}, but its state cannot be kept"),
        }
    })
}

/// Returns the new directory. A failure leaves none.
fn create(data_dir: &Path, fill: impl FnOnce(&Path) -> io::Result<u64>) -> io::Result<PathBuf> {
    let now = unix_ms();
    let path = data_dir.join(format!("{PREFIX}{}-{:03}", files::timestamp(now - now % 1000), now % 1000));
    let unfinished = data_dir.join(UNFINISHED);
    let write = || {
        files::remove(&unfinished)?;
        fs::create_dir(&unfinished)?;
        fill(&unfinished)?;
        File::open(&unfinished)?.sync_all()?;
        files::rename(&unfinished, &path)
    };
    write().inspect_err(|_| drop(files::remove(&unfinished))).map(|()| path)
}

fn copy_raft_data(from: &Path, to: &Path, snapshot: EntryId) -> io::Result<()> {
    copy_files(from, to, |name| ["identity", "fence", application::FILE].contains(&name))?;
    copy_files(&from.join("log"), &to.join("log"), |name| name.ends_with(".log"))?;
    let prefix = format!("{}-{}-", snapshot.term, snapshot.index);
    for directory in
        children(&from.join("snapshots"), |name| name.starts_with(&prefix) && !name.ends_with(".tmp"))
    {
        let target = to.join("snapshots").join(directory.file_name().unwrap_or_default());
        // The copy has no database that would hold the snapshot.
        copy_files(&directory, &target, |name| name != "applied")?;
    }
    File::open(to.join("snapshots"))?.sync_all()
}

fn copy_files(from: &Path, to: &Path, is_wanted: impl Fn(&str) -> bool) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for source in children(from, is_wanted) {
        let target = to.join(source.file_name().unwrap_or_default());
        // A snapshot's state never changes, so a link saves its space.
        if source.ends_with("state.bin") && fs::hard_link(&source, &target).is_ok() {
            continue;
        }
        match fs::copy(&source, &target) {
            // Compaction has deleted a segment. The last one, which is copied later, records that.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            copied => copied.and_then(|_| File::open(&target)?.sync_all())?,
        }
    }
    File::open(to)?.sync_all()
}

fn children(directory: &Path, is_wanted: impl Fn(&str) -> bool) -> Vec<PathBuf> {
    let has_name = |path: &PathBuf| path.file_name().and_then(|name| name.to_str()).is_some_and(&is_wanted);
    let mut paths: Vec<PathBuf> = volume::children(directory).filter(has_name).collect();
    paths.sort();
    paths
}
