//! A container's root file system, whose files the host can read in the upper directory.

use std::fs::{self, File};
use std::io::Read as _;
use std::path::PathBuf;
use std::process::Command;

use raft::storage::StdFileSystem;

struct Mount(PathBuf);

impl Drop for Mount {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
#[ignore = "needs root and overlay mounts"]
fn deleted_file_stays_whole_for_a_reader_of_the_upper_directory() {
    const BYTES: usize = 9 << 20;
    // The system's temporary directory may be so small that files are freed at once.
    let root = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    for name in ["lower", "upper", "work", "merged"] {
        fs::create_dir(root.path().join(name)).unwrap();
    }
    let arguments = "-t overlay -o lowerdir=lower,upperdir=upper,workdir=work overlay merged".split(' ');
    assert!(Command::new("mount").args(arguments).current_dir(&root).status().unwrap().success());
    let merged = Mount(root.path().join("merged"));
    let path = merged.0.join("state.bin");
    fs::write(&path, vec![7; BYTES]).unwrap();
    let mut reader = File::open(root.path().join("upper/state.bin")).unwrap();
    StdFileSystem::remove_and_free(&path).unwrap();
    assert_eq!(reader.read_to_end(&mut Vec::new()).unwrap(), BYTES);
}
