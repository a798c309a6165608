//! The cluster heals without an operator, its replicas are equal, and no sound one is rebuilt.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read;
use std::path::PathBuf;

use super::availability::{RECOVERY, last_error, latency_allowance};
use crate::cluster::{Cluster, Integrity};
use crate::plan::{Command, Policy};

/// Returns why the cluster is not whole: every server serves and is a member, and enough of them vote.
pub(crate) fn deficiency(cluster: &Cluster) -> Option<String> {
    let roles = &cluster.roles;
    let recently = cluster.now() - 8.0 - latency_allowance(cluster);
    if let Some(server) = cluster.servers.iter().find(|server| server.pid().is_none()) {
        return Some(format!("{} does not run: {}", server.name, server.last_complaint()));
    }
    for (index, server) in cluster.servers.iter().enumerate() {
        if cluster.served(index) <= recently.max(server.started) {
            return Some(format!(
                "a server takes no writes; {}; its log says: {}",
                last_error(cluster, index),
                server.last_complaint()
            ));
        }
        let follows = roles.views.get(&index).is_some_and(|view| {
            view.at > recently.max(server.started)
                && (view.term, view.configuration_index)
                    == (roles.latest.term, roles.latest.configuration_index)
        });
        if !follows {
            return Some(format!("{} does not follow the leader: {}", server.name, server.last_complaint()));
        }
    }
    let voters = roles.voters().len();
    let is_whole = voters == roles.latest.voters.len()
        && (voters >= cluster.shape.voters || lacks_only_a_flapping_voter(cluster))
        && voters + roles.nonvoters().len() == cluster.servers.len();
    if !is_whole {
        return Some(format!("members are missing or lost; {}", roles.describe()));
    }
    match cluster.workload.get(cluster.serving(), "operator/autopilot/state") {
        Ok(state) if state["Healthy"] == true => None,
        Ok(state) => {
            let servers = state["Servers"].as_object().into_iter().flat_map(|servers| servers.values());
            let reasons = servers
                .filter(|it| it["Healthy"] != true)
                .map(|it| format!("{} {}", it["Name"], it["Reasons"]));
            Some(format!(
                "it is reported as unhealthy: {}; notes: {}",
                Vec::from_iter(reasons).join(", "),
                state["Notes"]
            ))
        }
        Err(error) => Some(format!("its health is unknown: {error}")),
    }
}

/// Whether the one missing vote would add no tolerance, and a non-voter is flapping. Its promotion can then take minutes.
fn lacks_only_a_flapping_voter(cluster: &Cluster) -> bool {
    let wanted = cluster.shape.voters;
    if !wanted.is_multiple_of(2) || cluster.roles.voters().len() + 1 != wanted {
        return false;
    }
    cluster.roles.nonvoters().into_iter().any(|server| {
        let path = format!("operator/autopilot/explain?server={}", cluster.servers[server].name);
        let explained = cluster.workload.get(cluster.serving(), &path).unwrap_or_default();
        explained[0]["Facts"].as_array().is_some_and(|facts| facts.iter().any(|it| it["Code"] == "flapping"))
    })
}

/// Returns the checksum that all replicas have for a listing, or how they differ. The clients must be paused.
pub(crate) fn common_checksum(cluster: &Cluster, path: &str) -> Result<u32, String> {
    let mut groups: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for server in cluster.all() {
        groups
            .entry(checksum(cluster, server, path).map_err(|error| error.to_string()))
            .or_default()
            .push(server);
    }
    match groups.first_key_value() {
        Some((Ok(checksum), _)) if groups.len() == 1 => Ok(*checksum),
        _ => {
            let groups = groups
                .iter()
                .map(|(checksum, servers)| format!("{checksum:08x?} on {}", cluster.names(servers)));
            Err(format!("the checksum of {path} is {}", Vec::from_iter(groups).join(", and ")))
        }
    }
}

fn checksum(cluster: &Cluster, server: usize, path: &str) -> anyhow::Result<u32> {
    let response = cluster.workload.listing.send("GET", &cluster.workload.url(server, path), b"")?;
    anyhow::ensure!(response.status() == 200, "status {}", response.status());
    let mut body = response.into_body().into_reader();
    let mut buffer = vec![0; 1 << 16];
    let mut hasher = crc32fast::Hasher::new();
    loop {
        match body.read(&mut buffer)? {
            0 => return Ok(hasher.finalize()),
            length => hasher.update(&buffer[..length]),
        }
    }
}

/// A standby, or a server that has joined meanwhile, replaces the only dead voter within the documented time.
pub(super) fn check_replacement(cluster: &Cluster) {
    let Cluster { shape, truth, roles, .. } = cluster;
    let since = cluster.now() - RECOVERY - latency_allowance(cluster);
    let (dead, others): (Vec<usize>, Vec<usize>) =
        roles.voters().iter().partition(|it| truth.servers[**it].up < since);
    let [dead] = dead[..] else { return };
    if !truth.commands.is_empty()
        || !roles.is_quorum(&others)
        || cluster.now() > cluster.workload.last_commit() + 5.0
    {
        return;
    }
    let can_replace = |standby: &usize| {
        let is_allowed = shape.policy != Policy::ReadReplicas || *standby < shape.voters;
        let gossips =
            |it: &usize| truth.gossip_broken[*it][*standby].max(truth.gossip_broken[*standby][*it]) < since;
        is_allowed
            && others.iter().any(gossips)
            && truth.working_since(&[&others[..], &[*standby]].concat()) < since
    };
    if let Some(standby) = roles.nonvoters().into_iter().find(can_replace) {
        let [dead, standby] = [dead, standby].map(|server| &cluster.servers[server].name);
        let message =
            format!("{dead} has been down for over a minute and still votes, although {standby} stands by");
        cluster.journal.violation("healing/voter-not-replaced", message);
    }
}

/// A server without a fault does not keep exiting.
pub(super) fn check_servers_run(cluster: &Cluster) {
    for (index, server) in cluster.servers.iter().enumerate() {
        let is_sound = server.started > cluster.truth.servers[index].impaired + 3.0;
        if is_sound
            && server.pid().is_none()
            && server.failed_exits >= 3
            && !cluster.roles.left_behind().contains(&index)
        {
            let message =
                format!("{} has no fault, but keeps exiting: {}", server.name, server.last_complaint());
            cluster.journal.violation("healing/crash-loop", message);
        }
    }
}

/// Detects rebuilds by the old data that they set aside.
#[derive(Default)]
pub(super) struct Rebuilds {
    seen: BTreeSet<PathBuf>,
}

impl Rebuilds {
    pub(super) fn check(&mut self, cluster: &Cluster) {
        for (server, truth) in cluster.servers.iter().zip(&cluster.truth.servers) {
            for entry in fs::read_dir(server.data()).into_iter().flatten().flatten() {
                let name = entry.file_name().to_string_lossy().into_owned();
                let (is_damage, is_state) = (name.contains(".damaged-"), name.contains(".replaced-"));
                if !(is_damage || is_state) || !self.seen.insert(entry.path()) {
                    continue;
                }
                cluster.journal.count(if is_damage { "state/file-repair" } else { "state/rebuild" });
                cluster.journal.note(format_args!("{} set aside {name}", server.name));
                let may_differ = truth.diverged
                    || cluster.truth.commands.contains(&Command::Recover)
                    || cluster.roles.clusters.len() > 1;
                // The passes over a server's files skip its database.
                let may_be_late = name.starts_with("database.") && truth.was_damaged;
                if truth.integrity == Integrity::Intact && !(is_state && may_differ) && !may_be_late {
                    let (code, why) = if is_damage && truth.was_damaged {
                        ("healing/damage-unnoticed", "it should have repaired its files long before")
                    } else {
                        ("healing/sound-server-rebuilt", "its data was sound")
                    };
                    cluster
                        .journal
                        .violation(code, format!("{} set aside {name}, although {why}", server.name));
                }
            }
        }
    }
}
