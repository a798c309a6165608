//! Which backups are kept, and which give way.

use std::time::Duration;

use raft::core::SnapshotMeta;
use raft::{Configuration, LogIndex};

use super::*;
use crate::config::application::Application;
use crate::maintenance::backup::Meta;
use crate::maintenance::backup::pack::Packer;

/// Creates the files `app-none-NAME`. A name may end in `(undelivered)`.
fn directory(retain: usize, command: Option<&str>, names: &str) -> (tempfile::TempDir, Arc<Directory>) {
    let dir = tempfile::tempdir().unwrap();
    for name in names.split_whitespace() {
        let path = dir.path().join(format!("app-none-{}", name.trim_end_matches("(undelivered)")));
        files::create(&path).unwrap();
        if name.ends_with("(undelivered)") {
            files::create(&marker_of(&path)).unwrap();
        }
    }
    let command = command.map(str::to_owned);
    let config = BackupConfig { interval: Duration::ZERO, dir: dir.path().to_owned(), retain, command };
    let directory = Directory::new(config, "app", None, None);
    move_to(&directory, History::new(None, EntryId::new(1, 1000)));
    (dir, directory)
}

fn names(paths: Vec<PathBuf>) -> String {
    let name = |path: PathBuf| Some(path.file_name()?.to_str()?.strip_prefix("app-none-")?.to_owned());
    Vec::from_iter(paths.into_iter().filter_map(name)).join(" ")
}

fn remaining(directory: &Directory) -> String {
    let mut paths: Vec<_> = volume::children(&directory.config.dir).collect();
    paths.sort();
    names(paths)
}

fn pruned(retain: usize, command: Option<&str>, names: &str) -> String {
    let (dir, directory) = directory(retain, command, names);
    let foreign = dir.path().join("app-other-T-0.snap");
    files::create(&foreign).unwrap();
    directory.prune(None).unwrap();
    assert!(foreign.exists());
    remaining(&directory)
}

#[test]
fn retention_is_per_cluster_and_by_index() {
    assert_eq!(
        pruned(2, None, "B-100.snap C-101.snap Z-9.snap A-99.snap notes.txt"),
        "B-100.snap C-101.snap notes.txt"
    );
}

#[cfg(target_os = "linux")]
#[test]
fn expired_backup_is_not_shortened() {
    use rustix::fs::{Mode, OFlags};

    const BYTES: u64 = 9 << 20;
    let (dir, directory) = directory(1, None, "A-1.snap B-2.snap");
    assert!(directory.locate(dir.path()));
    let path = dir.path().join("app-none-A-1.snap");
    files::create(&path).unwrap().set_len(BYTES).unwrap();
    // Like a bind mount, this handle keeps the file, but is neither a link nor a reader.
    let mounted = File::from(rustix::fs::open(&path, OFlags::PATH, Mode::empty()).unwrap());
    directory.prune(None).unwrap();
    assert_eq!((path.exists(), mounted.metadata().unwrap().len()), (false, BYTES));
}

#[test]
fn undelivered_backups_displace_only_each_other() {
    let after = pruned(
        2,
        Some("upload"),
        "T-1.snap T-2.snap T-3.snap(undelivered) T-4.snap(undelivered) T-5.snap(undelivered)",
    );
    assert_eq!(after, "T-1.snap T-2.snap T-4.snap T-5.snap");
    assert_eq!(pruned(1, Some("upload"), "T-1.snap T-2.snap(undelivered) T-3.snap"), "T-3.snap");
}

#[test]
fn retention_covers_files_that_the_command_renames() {
    let files = "T-1.enc T-2.snap.gz T-2.snap.sha256 T-3.snap.gz T-3.snap.sha256";
    assert_eq!(pruned(1, Some("encrypt"), files), "T-3.snap.gz T-3.snap.sha256");
    assert_eq!(pruned(1, None, files), files);
}

#[test]
fn backup_that_is_restored_does_not_give_way() {
    let (_dir, directory) = directory(3, None, "T-1.snap T-2.snap T-3.snap");
    directory.pin(Some(1));
    assert_eq!(names(directory.expendable()), "T-2.snap");
}

#[test]
fn simultaneous_backups_keep_the_newest() {
    let (dir, directory) = directory(1, None, "T-9.snap T-10.snap");
    for added in ["app-none-T-9.snap", "app-none-T-10.snap"] {
        directory.prune(Some(&dir.path().join(added))).unwrap();
    }
    assert_eq!(remaining(&directory), "T-10.snap");
}

#[test]
fn newest_delivered_backup_never_gives_way() {
    let (_dir, directory) =
        directory(9, Some("upload"), "T-1.snap T-2.snap T-3.snap(undelivered) T-4.snap(undelivered)");
    assert_eq!(names(directory.expendable()), "T-3.snap T-1.snap");
    while directory.remove_undelivered().unwrap() {}
    assert_eq!(remaining(&directory), "T-1.snap T-2.snap");
}

#[test]
fn only_backup_is_kept_even_if_undelivered() {
    let (_dir, directory) = directory(9, Some("upload"), "T-1.snap(undelivered)");
    assert!(directory.expendable().is_empty() && !directory.remove_undelivered().unwrap());
}

const ORIGIN: ClusterId = ClusterId::bootstrapped(7 << 32);

fn move_to(directory: &Directory, history: History) {
    *directory.position.lock() = Position::At(Box::new(history));
}

/// All of these share the entries up to 10. The mark identifies the branch after that.
fn branch(mark: u32, last: u64) -> History {
    let mut history = History::default().in_cluster(Some(ORIGIN));
    for index in 1..=last {
        let (term, mark) = if index <= 10 { (1, 99) } else { (2, mark) };
        history.append(EntryId::new(term, index), mark);
    }
    history
}

fn add(directory: &Directory, history: History, cluster_name: Option<&str>) {
    let path = add_old(directory, history.cluster().unwrap(), history.last().index.0);
    let configuration = Configuration::default();
    let snapshot = SnapshotMeta {
        last: history.last(),
        configuration,
        configuration_index: LogIndex(1),
        size: 0,
        annex: Default::default(),
    };
    let lineage = Some(Lineage { cluster_name: cluster_name.map(str::to_owned), history });
    let meta = Meta { lineage, ..Meta::new(&snapshot, &Application::new("app"), 0) };
    let mut archive = Vec::new();
    Packer::new(&meta, io::empty(), 0).unwrap().write(&mut archive).unwrap();
    std::fs::write(path, archive).unwrap();
}

/// Adds a backup without a lineage.
fn add_old(directory: &Directory, cluster: ClusterId, index: u64) -> PathBuf {
    let path = directory.config.dir.join(format!("app-{cluster}-T-{index}.snap"));
    files::create(&path).unwrap();
    path
}

fn indexes(directory: &Directory) -> Vec<u64> {
    directory.scan().iter().map(|backup| backup.key.index).collect()
}

/// The cluster is on branch 1, and was rolled back from branches 2 and 3.
fn rolled_back(retain: usize) -> (tempfile::TempDir, Arc<Directory>) {
    let (dir, directory) = directory(retain, None, "");
    for (mark, last) in [(1, 5), (1, 11), (1, 12), (2, 13), (2, 14), (3, 30), (3, 31)] {
        add(&directory, branch(mark, last), None);
    }
    move_to(&directory, branch(1, 20));
    (dir, directory)
}

#[test]
fn forked_backups_give_way_only_to_a_full_volume() {
    let (_dir, directory) = rolled_back(2);
    directory.prune(None).unwrap();
    assert_eq!(indexes(&directory), [11, 12, 13, 14, 30, 31]);
    assert_eq!(directory.expendable().len(), 3);
    for remaining in [&[11, 12, 14, 30, 31][..], &[11, 12, 14, 31], &[12, 14, 31]] {
        assert_eq!(directory.shortage(0), None);
        assert!(directory.give_way().unwrap());
        assert_eq!(indexes(&directory), remaining);
    }
    assert!(!directory.give_way().unwrap());
    assert!(directory.shortage(0).is_some() && directory.shortage(1).is_none());
}

#[test]
fn recovered_cluster_prunes_its_past_up_to_the_fork() {
    let (_dir, directory) = directory(1, None, "");
    let mut own = branch(1, 15);
    own.recover(EntryId::new(100, 16), Vec::new(), false);
    own.append(EntryId::new(100, 30), 0);
    let own = own.in_cluster(Some(ORIGIN.successor(0)));
    for history in [branch(1, 15), branch(1, 17), own.clone()] {
        add(&directory, history, None);
    }
    for index in [14, 18] {
        add_old(&directory, ORIGIN, index);
    }
    move_to(&directory, own);
    directory.prune(None).unwrap();
    assert_eq!(indexes(&directory), [17, 18, 30]);
}

#[test]
fn old_backups_beyond_the_position_do_not_displace_new_ones() {
    assert_eq!(
        pruned(1, None, "A-2000.snap A-2001.snap B-5.snap B-6.snap"),
        "A-2000.snap A-2001.snap B-6.snap"
    );
}

#[test]
fn backups_of_other_clusters_and_of_servers_that_are_ahead_stay() {
    let (_dir, directory) = directory(1, None, "");
    let unrelated = ClusterId::bootstrapped(8 << 32);
    for index in [1, 2] {
        add(&directory, branch(1, index).in_cluster(Some(unrelated)), None);
        add_old(&directory, ORIGIN.successor(0), index);
        add(&directory, branch(1, 20 + index), None);
    }
    add(&directory, branch(1, 20), None);
    move_to(&directory, branch(1, 20));
    directory.prune(None).unwrap();
    assert!(directory.expendable().is_empty() && !directory.give_way().unwrap());
    assert_eq!(indexes(&directory).len(), 7);
}

#[test]
fn backups_from_before_a_rename_are_pruned() {
    let (_dir, directory) = directory(1, None, "");
    add(&directory, branch(1, 1), Some("earlier"));
    add(&directory, branch(1, 20), None);
    move_to(&directory, branch(1, 20));
    directory.prune(None).unwrap();
    assert_eq!(indexes(&directory), [20]);
}

#[test]
fn server_that_does_not_know_its_branch_prunes_nothing() {
    let (_dir, running) = rolled_back(1);
    let directory = Directory::new(running.config.clone(), "app", Some(ORIGIN), None);
    for (position, expendable) in [(Position::Starting, 4), (Position::Disputed, 0)] {
        *directory.position.lock() = position;
        directory.prune(None).unwrap();
        assert_eq!((indexes(&directory).len(), directory.expendable().len()), (7, expendable));
    }
}

#[test]
fn lineage_of_a_backup_that_the_command_removed_is_pruned() {
    let (dir, directory) = directory(1, Some("move"), "T-1.snap");
    for name in ["app-none-T-2.snap", "app-none-T-3.snap"] {
        files::create(&lineage_file_of(&dir.path().join(name))).unwrap();
    }
    directory.prune(None).unwrap();
    assert_eq!(indexes(&directory), [1, 3]);
}
