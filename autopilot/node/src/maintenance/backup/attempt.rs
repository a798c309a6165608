//! Takes one scheduled backup and delivers it, that is, passes it to `backup.command`. Dropping the future cancels it.

use std::fs::{DirBuilder, File};
use std::io::{self, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::repair::Backup;
use autopilot_operator::internals::unix_ms;
use raft::Raft;
use raft::core::SnapshotMeta;
use raft::transport::SnapshotState;
use tokio::sync::{Mutex, oneshot};
use tokio_util::sync::CancellationToken;

use super::directory::{Directory, lineage_file_of, marker_of};
use super::lineage::{Lineage, Position};
use super::{Meta, archive, command, unpack};
use crate::cluster::replica::Replica;
use crate::cluster::status::Status;
use crate::system::disk::budget::Backups;
use crate::system::disk::volume;
use crate::system::files;

/// The attempts under one set of settings.
pub(super) struct Attempts {
    replica: Arc<Replica>,
    pub(super) directory: Arc<Directory>,
    /// Held by the thread that uses the directory, so that a hung one blocks only one thread.
    in_use: Arc<Mutex<()>>,
    /// The next attempt within an interval passes this file to the command again.
    undelivered: Option<Backup>,
    /// Set if the last backup found room for fewer than `retain`.
    pub(super) shortage: Option<String>,
}

impl Attempts {
    pub(super) fn new(replica: Arc<Replica>, directory: Arc<Directory>) -> Self {
        Self { replica, directory, in_use: Arc::default(), undelivered: None, shortage: None }
    }

    /// Calls `waits_for` before each blocking stage, so that a timeout can name it.
    pub(super) async fn run(&mut self, waits_for: impl Fn(String)) -> Result<Backup, String> {
        let config = self.directory.config.clone();
        waits_for(config.dir.display().to_string());
        let age = |backup: &Backup| Duration::from_millis(unix_ms().saturating_sub(backup.time_unix_ms));
        let recent = self.undelivered.take().filter(|backup| age(backup) < config.interval);
        let backup = match self.in_directory(|_| Ok(recent.filter(|it| Path::new(&it.file).exists()))).await?
        {
            Some(backup) => backup,
            None => self.take().await?,
        };
        let path = PathBuf::from(&backup.file);
        if let Some(command) = &config.command {
            waits_for("backup.command".to_owned());
            if let Err(error) = command::run(command, &path, &self.replica.config.data_dir).await {
                self.undelivered = Some(backup);
                return Err(format!("backup.command failed for {}: {error}", path.display()));
            }
            waits_for(config.dir.display().to_string());
        }
        update_position(&self.replica.raft, &self.directory).await;
        let budget = Arc::clone(&self.replica.budget);
        let size = backup.size.max(1);
        let prune = move |directory: &Directory| {
            files::remove(&marker_of(&path))?;
            directory.prune(Some(&path))?;
            let free = if directory.is_on_data_disk() { budget.spare() } else { volume::free(&config.dir) };
            Ok(free.ok().and_then(|free| directory.shortage(free / size)))
        };
        self.shortage = self.in_directory(prune).await?;
        Ok(backup)
    }

    /// Uses a thread outside the runtime, so that a hung directory does not keep the server from stopping.
    async fn in_directory<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Directory) -> io::Result<T> + Send + 'static,
    ) -> Result<T, String> {
        let in_use = Arc::clone(&self.in_use).lock_owned().await;
        let directory = Arc::clone(&self.directory);
        let (done, result) = oneshot::channel();
        let run = async {
            std::thread::Builder::new().name("backup".to_owned()).spawn(move || {
                let _in_use = in_use;
                let _ = done.send(work(&directory));
            })?;
            result.await.map_err(io::Error::other)?
        };
        run.await.map_err(|error| {
            let remedy = if is_full(&error) {
                "; free some space, use another disk, or lower backup.retain"
            } else {
                ""
            };
            format!("{}: {error}{remedy}", self.directory.config.dir.display())
        })
    }

    async fn take(&self) -> Result<Backup, String> {
        loop {
            if let Some(backup) = self.try_take().await? {
                return Ok(backup);
            }
        }
    }

    /// Returns `None` if the volume was full and an old backup has given way. Only writing a compressed archive shows
    /// whether it fits.
    async fn try_take(&self) -> Result<Option<Backup>, String> {
        let mut backup = Backup::default();
        let replica = Arc::clone(&self.replica);
        backup.time_unix_ms = unix_ms();
        backup.cluster = self.directory.cluster.clone();
        let snapshot = archive::open_current(&replica.raft).await.map_err(|error| error.to_string())?;
        backup.index = snapshot.0.last.index.0;
        backup.node = replica.config.node_name.clone();
        if !update_position(&replica.raft, &self.directory).await {
            return Err("the server is fenced, or its log conflicts with the leader's".to_owned());
        }
        let cancelled = CancellationToken::new();
        let _cancel_on_drop = cancelled.clone().drop_guard();
        self.in_directory(move |directory| {
            let path = directory.path_of(backup.time_unix_ms, backup.index)?;
            backup.file = path.display().to_string();
            backup.size = match write(&replica, directory, snapshot, &path, &cancelled) {
                // On the data disk, the budget has already deleted what it may.
                Err(error) if is_full(&error) && !directory.is_on_data_disk() && directory.give_way()? => {
                    return Ok(None);
                }
                size => size?,
            };
            Ok(Some(backup))
        })
        .await
    }
}

/// Gives the directory this server's history. Returns whether the server may take and delete backups.
pub(super) async fn update_position(raft: &Raft, directory: &Directory) -> bool {
    let side = raft.side().await;
    let metrics = raft.current_metrics();
    let side = side.ok().filter(|_| !Status::of_data(&metrics).awaits_choice() && !metrics.awaits_choice);
    let is_undisputed = side.is_some();
    *directory.position.lock() = side.map_or(Position::Disputed, |side| Position::At(Box::new(side.history)));
    is_undisputed
}

fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Writes a backup and reads it back. Returns its size.
fn write(
    replica: &Replica,
    directory: &Directory,
    (snapshot, state): (SnapshotMeta, SnapshotState),
    path: &Path,
    cancelled: &CancellationToken,
) -> io::Result<u64> {
    DirBuilder::new().recursive(true).mode(0o700).create(&directory.config.dir)?;
    let temporary = directory.new_temporary(&replica.cluster.id)?;
    make_room(replica, directory, snapshot.size)?;
    let lineage = Lineage { cluster_name: directory.name.clone(), history: snapshot.history() };
    let meta =
        Meta { lineage: Some(lineage.clone()), ..Meta::new(&snapshot, &replica.application, unix_ms()) };
    let size = archive::write_with(&temporary, &meta, state, cancelled)?;
    let finish = || {
        let file = File::open(&temporary)?;
        // Read the disk, and not the page cache.
        #[cfg(target_os = "linux")]
        let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        unpack(file, |_, state| replica.control.store.stage_backup(state, &mut io::sink()))
            .map_err(|error| io::Error::other(format!("the new backup failed verification: {error}")))?;
        // A backup of the same second and index is the same backup, and may have been delivered.
        if directory.config.command.is_some() && !path.exists() {
            files::create(&marker_of(path))?;
            let mut copy = files::create(&lineage_file_of(path))?;
            copy.write_all(files::encode_record(&lineage).as_bytes())?;
            copy.sync_all()?;
        }
        files::rename(&temporary, path)
    };
    finish().inspect_err(|_| drop(files::remove(&temporary)))?;
    Ok(size)
}

/// The new backup may fail, so it takes the place of undelivered backups only.
fn make_room(Replica { budget, .. }: &Replica, directory: &Directory, bytes: u64) -> io::Result<()> {
    // `retain` may have been lowered. A failure is reported after the backup, which it must not prevent.
    let _ = directory.prune(None);
    let is_on_data_disk = directory.locate(&budget.data_dir);
    loop {
        let free =
            if is_on_data_disk { budget.for_backup(bytes) } else { volume::free(&directory.config.dir) }?;
        if free >= bytes {
            return Ok(());
        }
        if !directory.remove_undelivered()? {
            let text = format!("the data disk has only {} MiB to spare", free >> 20);
            // On another disk it does no harm to try: the archive is compressed.
            return if is_on_data_disk {
                Err(io::Error::new(io::ErrorKind::StorageFull, text))
            } else {
                Ok(())
            };
        }
    }
}
