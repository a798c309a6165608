//! Tests of the simulated disk.

use super::*;

const LOSE_UNSYNCED: Always = Always { kept: Kept::NOTHING, names: false };
const KEEP_UNSYNCED: Always = Always { kept: Kept::ALL, names: true };

fn with_file() -> (MemoryFileSystem, Box<dyn File>) {
    let fs = MemoryFileSystem::new();
    fs.create_dir(Path::new("d")).expect("create directory");
    let file = fs.create(Path::new("d/f")).expect("create file");
    fs.crash(&mut KEEP_UNSYNCED.clone());
    drop(file);
    let file = fs.open(Path::new("d/f")).expect("the file should survive the crash");
    (fs, file)
}

#[test]
fn only_synced_bytes_survive() {
    let (fs, mut file) = with_file();
    file.write_at(0, b"durable").unwrap();
    file.sync_data().unwrap();
    file.write_at(7, b" or not").unwrap();
    file.set_len(3).unwrap();
    assert_eq!(fs.content(Path::new("d/f")).unwrap(), b"dur");
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert_eq!(fs.content(Path::new("d/f")).unwrap(), b"durable");
    file.write_at(0, b"x").expect_err("a crash should invalidate the handle");
}

#[test]
fn directory_entries_need_a_directory_sync() {
    let (fs, _) = with_file();
    fs.create(Path::new("d/g")).unwrap().sync_data().unwrap();
    fs.rename(Path::new("d/f"), Path::new("d/h")).unwrap();
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert_eq!(fs.list(Path::new("d")).unwrap(), ["f"]);
    fs.rename(Path::new("d/f"), Path::new("d/h")).unwrap();
    fs.sync_dir(Path::new("d")).unwrap();
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert_eq!(fs.list(Path::new("d")).unwrap(), ["h"]);
}

#[test]
fn removed_directory_does_not_affect_recreated_one() {
    let fs = MemoryFileSystem::new();
    let (outer, inner) = (Path::new("outer"), Path::new("outer/inner"));
    fs.create_dir_all(outer).unwrap();
    fs.sync_dir(Path::new("")).unwrap();
    for _ in 0..2 {
        fs.create_dir(inner).unwrap();
        fs.create(&inner.join("file")).unwrap().sync_data().unwrap();
        fs.sync_dir(inner).unwrap();
        fs.sync_dir(outer).unwrap();
        fs.remove_dir_all(inner).unwrap();
        fs.sync_dir(outer).unwrap();
    }
    let other = Path::new("outer/other");
    fs.create_dir(other).unwrap();
    fs.create(&other.join("file")).unwrap().sync_data().unwrap();
    fs.sync_dir(other).unwrap();
    fs.rename(other, inner).unwrap();
    fs.sync_dir(outer).unwrap();
    fs.crash(&mut Always { kept: Kept::NOTHING, names: true });
    assert_eq!(fs.list(inner).unwrap(), ["file"]);
}

#[test]
fn removed_files_are_freed_once_removal_is_durable() {
    let (fs, _) = with_file();
    fs.sync_dir(Path::new("d")).unwrap();
    fs.remove_file(Path::new("d/f")).unwrap();
    assert_eq!(fs.disk().inodes.len(), 1);
    fs.sync_dir(Path::new("d")).unwrap();
    assert_eq!(fs.disk().inodes.len(), 0);
}

#[test]
fn torn_sector_matches_crash_choice() {
    for (torn, expected) in [
        (Torn::Cut, vec![7; 3]),
        (Torn::Zeros, vec![7, 7, 7, 0, 0]),
        (Torn::Garbage, vec![7, 7, 7, 248, 248]),
    ] {
        let (fs, mut file) = with_file();
        file.write_at(0, &[7; 5]).unwrap();
        fs.crash(&mut Always { kept: Kept { units: 3, torn, hole: false }, names: false });
        assert_eq!(fs.content(Path::new("d/f")).unwrap(), expected);
    }
    let (fs, mut file) = with_file();
    file.write_at(0, &[7; 600]).unwrap();
    fs.crash(&mut Always { kept: Kept { hole: true, ..Kept::ALL }, names: false });
    let content = fs.content(Path::new("d/f")).unwrap();
    assert_eq!((content[511], content[512], content.len()), (0, 7, 600));
}

/// As on Linux, the dirty pages of a failed sync stay in the cache, and no later sync writes them.
#[test]
fn lost_pages_are_readable_but_never_durable() {
    let (fs, mut file) = with_file();
    file.write_at(0, b"ab").unwrap();
    fs.fail_syncs(1, LostPages::Lost);
    file.sync_data().expect_err("the injected fault should fail the sync");
    file.write_at(2, b"cd").unwrap();
    file.sync_data().expect("the next sync should succeed");
    assert_eq!(fs.content(Path::new("d/f")).unwrap(), b"abcd");
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert_eq!(fs.content(Path::new("d/f")).unwrap(), b"\0\0cd");
}

#[test]
fn locks_are_released_on_drop_or_kill() {
    let (fs, _) = with_file();
    let path = Path::new("d/lock");
    let guard = fs.try_lock(path).unwrap().expect("the lock should be free");
    assert!(fs.try_lock(path).unwrap().is_none());
    drop(guard);
    let guard = fs.try_lock(path).unwrap().expect("dropping the guard should release the lock");
    fs.kill();
    let other = fs.try_lock(path).unwrap().expect("a kill should release the lock");
    drop(guard);
    assert!(fs.try_lock(path).unwrap().is_none(), "a stale guard must not release the new lock");
    drop(other);
}

#[test]
fn torn_write_ends_with_its_sector_and_spares_durable_bytes() {
    let (fs, mut file) = with_file();
    file.write_at(0, &[1; 610]).and_then(|()| file.sync_data()).unwrap();
    file.write_at(600, &[7; 2000]).unwrap();
    fs.crash(&mut Always { kept: Kept { units: 3, torn: Torn::Zeros, hole: false }, names: false });
    assert_eq!(fs.content(Path::new("d/f")).unwrap(), [&[1; 600][..], &[7; 3], &[1; 7], &[0; 414]].concat());
}

#[test]
fn crash_keeps_bit_rot_but_not_an_unsynced_truncation() {
    let (fs, mut file) = with_file();
    file.write_at(0, &[0b011]).and_then(|()| file.sync_data()).unwrap();
    fs.flip(Path::new("d/f"), 0, 0b110);
    file.set_len(0).unwrap();
    fs.crash(&mut LOSE_UNSYNCED.clone());
    assert_eq!(fs.content(Path::new("d/f")).unwrap(), [0b101]);
}

#[test]
fn unsynced_entry_follows_its_directory_and_outlives_other_changes() {
    let (fs, _) = with_file();
    fs.create(Path::new("d/g")).unwrap();
    fs.create(Path::new("other")).and_then(|_| fs.remove_file(Path::new("other"))).unwrap();
    fs.rename(Path::new("d"), Path::new("e")).unwrap();
    fs.sync_dir(Path::new("")).unwrap();
    fs.crash(&mut KEEP_UNSYNCED.clone());
    assert_eq!(fs.list(Path::new("e")).unwrap(), ["f", "g"]);
}

#[test]
fn invalid_operations_fail_as_on_a_real_disk() {
    use io::ErrorKind::{AlreadyExists, InvalidInput, IsADirectory, NotFound};
    let (fs, mut file) = with_file();
    let [directory, missing] = ["d", "missing/f"].map(Path::new);
    for (result, expected) in [
        (file.write_at(1, b"x"), InvalidInput),
        (fs.rename(directory, missing), InvalidInput),
        (fs.create_dir(directory), AlreadyExists),
        (fs.open(directory).map(drop), IsADirectory),
        (fs.remove_file(directory), IsADirectory),
        (fs.create_dir(missing), NotFound),
        (fs.try_lock(missing).map(drop), NotFound),
        (fs.sync_dir(missing), NotFound),
        (fs.remove_dir_all(missing), NotFound),
    ] {
        assert_eq!(result.map_err(|error| error.kind()), Err(expected));
    }
}

#[test]
fn stopped_disk_refuses_every_change() {
    let (fs, mut file) = with_file();
    let [directory, old, new] = ["d", "d/f", "d/g"].map(Path::new);
    fs.fail_syncs(1, LostPages::Kept);
    fs.sync_dir(directory).unwrap_err();
    fs.stop_after(Some(0));
    let results = [
        file.write_at(0, b"x"),
        file.set_len(1),
        file.sync_data(),
        fs.sync_dir(directory),
        fs.create_dir(new),
        fs.create(new).map(drop),
        fs.rename(old, new),
        fs.remove_file(old),
        fs.remove_dir_all(directory),
    ];
    assert!(results.iter().all(Result::is_err), "{results:?}");
}
