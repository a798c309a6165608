//! How the binary has set up its allocator.

use std::fs;

use live_tests::{Agent, Cluster, wait_for};

/// Returns a line of the kernel's summary of the agent's memory.
fn kibibytes(agent: &Agent, name: &str) -> u64 {
    let summary = fs::read_to_string(format!("/proc/{}/smaps_rollup", agent.pid().unwrap())).unwrap();
    let value = summary.lines().find_map(|line| line.strip_prefix(name)).unwrap();
    value.trim_end_matches("kB").trim().parse().unwrap()
}

#[test]
fn agent_has_no_huge_pages() {
    let cluster = Cluster::start(1);
    // With this setting, the kernel gives some to the process before it can refuse them.
    let setting = fs::read_to_string("/sys/kernel/mm/transparent_hugepage/enabled").unwrap_or_default();
    let allowed = if setting.contains("[always]") { 16 * 1024 } else { 0 };
    let huge = kibibytes(&cluster.agents[0], "AnonHugePages:");
    assert!(huge <= allowed, "{huge} KiB");
}

#[test]
fn idle_agent_returns_the_memory_of_deleted_keys() {
    let cluster = Cluster::start(1);
    let agent = &cluster.agents[0];
    let value = vec![b'v'; 100_000];
    for key in 0..1000 {
        wait_for("a write", || agent.request("PUT", &format!("/v1/kv/large/{key}"), &value)?.ok());
    }
    let full = kibibytes(agent, "Rss:");
    wait_for("the deletion", || agent.request("DELETE", "/v1/kv/large/?recurse", b"")?.ok());
    wait_for("the return of half their memory", || match kibibytes(agent, "Rss:") {
        resident if resident + 50_000 < full => Ok(()),
        resident => Err(format!("{resident} KiB of {full} are resident")),
    });
}
