//! Slow syncs, I/O errors and a shifted clock, injected by a preloaded library. It needs a C compiler.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

use super::run_tool;

/// The faults of one server's system calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SyscallFaults {
    /// The time that each sync takes. A lower value also ends the syncs in progress.
    pub sync_delay_ms: u32,
    /// Whether writes to files and syncs fail with EIO.
    pub io_errors: bool,
    /// The offset of the wall clock.
    pub clock_offset_s: i64,
}

/// Controls the system calls of one server, across its restarts.
#[derive(Debug)]
pub struct Syscalls {
    library: PathBuf,
    control: PathBuf,
}

impl Syscalls {
    /// Prepares the files for the server `name` in `dir`.
    ///
    /// # Errors
    /// If the library does not compile, or `dir` is not writable.
    pub fn new(dir: &Path, name: &str) -> io::Result<Self> {
        let (source, library) = (dir.join("syscalls.c"), dir.join("syscalls.so"));
        if !library.exists() {
            fs::write(&source, include_str!("syscalls.c"))?;
            run_tool(
                Command::new("cc")
                    .arg(source)
                    .args(["-std=c23", "-shared", "-fPIC", "-ldl", "-o"])
                    .arg(&library),
            )?;
        }
        let syscalls = Self { library, control: dir.join(format!("{name}.syscalls")) };
        syscalls.set(SyscallFaults::default())?;
        Ok(syscalls)
    }

    /// Returns the environment with which the server must start.
    #[must_use]
    pub fn env(&self) -> Vec<(&'static str, PathBuf)> {
        vec![("LD_PRELOAD", self.library.clone()), ("SYSCALL_FAULTS", self.control.clone())]
    }

    /// Replaces the faults, with immediate effect.
    ///
    /// # Errors
    /// If the control file is not writable.
    pub fn set(&self, faults: SyscallFaults) -> io::Result<()> {
        let fields = [faults.sync_delay_ms.into(), faults.io_errors.into(), faults.clock_offset_s];
        // The server maps the file, so truncating it would cause a SIGBUS.
        let mut file = File::options().create(true).write(true).truncate(false).open(&self.control)?;
        file.write_all(fields.map(i64::to_ne_bytes).as_flattened())
    }
}
