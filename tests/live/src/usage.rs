//! The resource usage of a process.

use std::fs;
use std::path::Path;

/// One sample of a process's resource usage.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// Memory (RSS) in KiB.
    pub memory: u64,
    /// Peak memory in KiB.
    pub peak: u64,
    /// Open files, including sockets.
    pub files: u64,
    /// The number of operating system threads.
    pub threads: u64,
}

impl Usage {
    /// Samples a process. Returns `None` if it does not exist, or the system has no Linux-style `/proc`.
    #[must_use]
    pub fn of(pid: u32) -> Option<Self> {
        let dir = Path::new("/proc").join(pid.to_string());
        let status = fs::read_to_string(dir.join("status")).ok()?;
        let number = |name: &str| {
            let value = status.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?;
            value.split_whitespace().next()?.parse().ok()
        };
        Some(Self {
            memory: number("VmRSS")?,
            peak: number("VmHWM")?,
            files: u64::try_from(fs::read_dir(dir.join("fd")).ok()?.count()).ok()?,
            threads: number("Threads")?,
        })
    }
}
