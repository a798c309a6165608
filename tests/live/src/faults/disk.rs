//! An ext4 file system on a loop device, which can fill up and lose power. It needs root.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::fcntl::posix_fallocate;
use nix::sys::statvfs::statvfs;

use super::run_tool;

/// A mounted file system. Unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    path: PathBuf,
}

impl Disk {
    /// Mounts a file system with `bytes` of free space at `path`. Its sparse image is stored beside that.
    ///
    /// # Errors
    /// Without root, loop devices or `mkfs.ext4`.
    pub fn mount(path: &Path, bytes: u64) -> io::Result<Self> {
        let disk = Self { path: path.to_owned() };
        fs::create_dir_all(path)?;
        // The metadata takes less than this surplus, and a file occupies the rest of it.
        File::create(disk.image())?.set_len(bytes + bytes / 32 + (8 << 20))?;
        let options = ["-q", "-b", "4096", "-m", "0", "-N", "4096", "-J", "size=4"];
        run_tool(Command::new("mkfs.ext4").args(options).arg(disk.image()))?;
        disk.attach()?;
        disk.occupy("surplus", bytes)?;
        Ok(disk)
    }

    /// Returns the mount point.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the free bytes.
    ///
    /// # Errors
    /// If the file system has failed.
    pub fn free(&self) -> io::Result<u64> {
        let stats = statvfs(&self.path)?;
        Ok(stats.blocks_available() * stats.fragment_size())
    }

    /// Takes all but `free` bytes, as another program would.
    ///
    /// # Errors
    /// If the file system has failed.
    pub fn fill(&self, free: u64) -> io::Result<()> {
        self.occupy("filler", free)
    }

    /// Undoes [`Disk::fill`].
    ///
    /// # Errors
    /// If the file system has failed.
    pub fn unfill(&self) -> io::Result<()> {
        File::create(self.path.join("filler"))?.sync_all()
    }

    /// Drops all unsynced data, and fails every request until [`Disk::remount`].
    ///
    /// # Errors
    /// Without `xfs_io`, whose shutdown request ext4 also implements.
    pub fn cut_power(&self) -> io::Result<()> {
        run_tool(Command::new("xfs_io").args(["-x", "-c", "shutdown"]).arg(&self.path)).map(drop)
    }

    /// Mounts the file system again, which replays its journal.
    ///
    /// # Errors
    /// If a process still uses it.
    pub fn remount(&self) -> io::Result<()> {
        run_tool(Command::new("umount").arg(&self.path))?;
        self.attach()
    }

    fn image(&self) -> PathBuf {
        self.path.with_extension("img")
    }

    fn attach(&self) -> io::Result<()> {
        // `discard` keeps the image sparse.
        run_tool(Command::new("mount").args(["-o", "loop,discard"]).arg(self.image()).arg(&self.path))
            .map(drop)
    }

    fn occupy(&self, name: &str, free: u64) -> io::Result<()> {
        let mut file = File::options().create(true).append(true).open(self.path.join(name))?;
        let length = file.metadata()?.len() + self.free()?.saturating_sub(free);
        // This fails if a server takes some of the space first, which has the same effect.
        let _ = posix_fallocate(&file, 0, length.cast_signed());
        while free == 0 && file.write_all(&[0; 4096]).is_ok() {}
        file.sync_all()
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A server that was just killed may still hold the mount.
        let _ = run_tool(Command::new("umount").arg("--lazy").arg(&self.path));
    }
}
