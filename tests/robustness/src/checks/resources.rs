//! Disk and memory stay within the manual's bounds, and no process leaks.

use std::collections::BTreeMap;

use live_tests::usage::Usage;

use super::growth::steady_growth;
use crate::cluster::Cluster;
use crate::journal::Seconds;
use crate::plan::{Program, Release};

/// Writes resume about 10 s after space is freed, and a refusal may have waited for 15 s.
const RECLAIM: Seconds = 30.0;
const DATABASE_CACHE_MB: u64 = 67;

#[derive(Default)]
pub(super) struct Resources {
    /// By process id, with the release of that process. A server's release changes while its old process still runs.
    samples: BTreeMap<u32, (Release, Vec<Usage>)>,
}

/// Returns the bound of docs/operations/sizing.md. Clients may overwrite the whole state during a snapshot.
fn memory_limit_mb(cluster: &Cluster) -> u64 {
    // The manual is about release builds. The code of an unoptimized one occupies this much more.
    let code = if cfg!(debug_assertions) { 30 } else { 0 };
    let data =
        if cluster.shape.has_database() { DATABASE_CACHE_MB } else { 2 * (cluster.shape.state_mb + 2) };
    // The allocator holds a typed state's freed copies, and the pages that leave redb's cache while a client writes
    // large values at full speed.
    let allocator = if matches!(cluster.shape.program, Program::Typed | Program::Durable) { 100 } else { 0 };
    let followers = 10 * cluster.shape.servers().saturating_sub(3) as u64;
    code + data + 96 + allocator + followers
}

impl Resources {
    pub(super) fn check(&mut self, cluster: &Cluster) {
        let journal = &cluster.journal;
        let was_filled = cluster.truth.filled.is_some_and(|at| cluster.now() < at + RECLAIM);
        let refusal = cluster.workload.records.lock().out_of_space.take();
        match refusal {
            Some(_) if was_filled => journal.count("state/out-of-space"),
            Some(text) => journal
                .violation("resources/disk", format!("disks of the documented size refused a write: {text}")),
            None => {}
        }
        for server in &cluster.servers {
            let name = &server.name;
            if !was_filled && server.disk.free().is_ok_and(|free| free < 1 << 20) {
                journal.violation("resources/disk", format!("{name} filled a disk of the documented size"));
            }
            let Some((pid, usage)) = server.pid().and_then(|pid| Some((pid, Usage::of(pid)?))) else {
                continue;
            };
            let peak = usage.peak * 1024 / 1_000_000;
            let limit = memory_limit_mb(cluster);
            let (release, samples) = self.samples.entry(pid).or_insert((server.release, Vec::new()));
            if peak > limit && *release == Release::Current {
                journal.violation(
                    "resources/memory",
                    format!("{name} used {peak} MB, and the manual allows {limit} MB"),
                );
            }
            samples.push(usage);
            let check_leak = |unit, metric: fn(&Usage) -> u64, allowed| {
                if let Some(minimums) = steady_growth(&Vec::from_iter(samples.iter().map(metric)), allowed) {
                    journal.violation(
                        "resources/leak",
                        format!("the {unit} of {name} grew steadily: {minimums:?}"),
                    );
                }
            };
            check_leak("open files", |usage| usage.files, 200);
            check_leak("threads", |usage| usage.threads, 10);
        }
    }
}
