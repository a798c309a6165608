//! The clients that show whether a server serves, and in which role.

use std::time::Duration;

use serde_json::json;

use super::shared::{View, Workload, Write, is_refusal};
use crate::plan::Program;

/// It sorts after the prefixes of keys that are overwritten, so that a snapshot that lacks its end loses a checked write.
pub(crate) const SET_PREFIX: &str = "set/";

/// Writes new keys, so that every lost write stays visible.
pub(super) fn add_to_set(workload: &Workload, server: usize) {
    for number in 0..u64::MAX {
        workload.think();
        let key = format!("{SET_PREFIX}n{}/{number}", server + 1);
        // Some values exceed a packet and a disk block.
        let value = "x".repeat(if number % 4 == 0 { 5000 } else { 1 });
        let cluster = workload.records.lock().views.get(&server).map(|view| view.cluster.clone());
        let sent = workload.journal.now();
        let result = workload.request(server, "PUT", &format!("kv/{key}"), &value);
        let acknowledged = result.as_ref().is_ok_and(|response| response.body.trim() == "true");
        let returned = workload.journal.now();
        let mut records = workload.records.lock();
        if acknowledged || is_refusal(&result) {
            records.set.push(Write {
                key,
                sent,
                returned,
                acknowledged,
                cluster: cluster.unwrap_or_default(),
            });
        }
        if acknowledged {
            records.acknowledged.insert(server, sent);
        } else {
            let (Ok(error) | Err(error)) = result.and_then(|response| response.ok());
            records.errors.insert(server, error);
        }
    }
}

/// Keeps a server's [`View`] current.
pub(super) fn watch(workload: &Workload, server: usize) {
    loop {
        if let Some(view) = view(workload, server) {
            workload.records.lock().views.insert(server, view);
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

fn view(workload: &Workload, server: usize) -> Option<View> {
    let at = workload.journal.now();
    let own = workload.get(server, "agent/self").ok()?;
    let configuration = workload.get(server, "operator/raft/configuration?stale").ok()?;
    let members = |voter: bool| {
        let servers = configuration["Servers"].as_array().into_iter().flatten();
        servers
            .filter(|it| it["Voter"] == voter)
            .filter_map(|it| Some(it["ID"].as_str()?.to_owned()))
            .collect()
    };
    let text = |pointer| Some(own.pointer(pointer)?.as_str()?.to_owned());
    Some(View {
        at,
        name: text("/Config/NodeName")?,
        id: text("/Config/NodeID")?,
        cluster: text("/Stats/consul/cluster")?,
        term: text("/Stats/raft/term")?.parse().ok()?,
        leads: text("/Stats/raft/state")? == "Leader",
        configuration_index: configuration["Index"].as_u64()?,
        voters: members(true),
        nonvoters: members(false),
        diverged: workload.shape.program != Program::Agent
            && workload.get(server, "kv/sentinel?stale").is_ok_and(|sentinel| sentinel != json!([1, 2, 3])),
    })
}
