//! Bootstraps a cluster once the expected number of servers see each other.
//!
//! The candidate with the smallest id writes the first configuration once all agree (see `bootstrap_agreement`). The
//! configuration lists the expected number of servers, by smallest id. They receive it through the log, and any others
//! join as new servers. A server that has Raft state, or has seen a member of a cluster since it started, never
//! initiates a bootstrap or agrees to one. Nor does one with a join address that has not responded.
//!
//! In Consul, every server writes the first configuration itself. Servers with different views then write different entries
//! at the same index and term, which Raft takes to be equal. A single writer avoids that.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::Method;
use raft::{Configuration, Raft, Server};
use tokio::task::JoinSet;

use super::Membership;
use super::bootstrap_agreement::{BootstrapRequest, candidates};
use super::bootstrap_rpc::{BootstrapResponse, agree, send_to_candidates};
use crate::cluster::client::ClusterClient;
use crate::network::discovery::Found;
use crate::network::gossip::{JoinError, Liveness, MemberView};

/// How long the same candidates must be seen, so that a late one is not left out. It also covers two calls of a
/// cluster to its lost members, in case the candidates are those, with empty disks.
const SETTLE_TIME: Duration = Duration::from_secs(1);
/// The settle time of a server that would bootstrap alone. It may have lost its disk while its old cluster still runs, and
/// the members of that cluster, which keep calling it, need time to reach it.
const LONG_SETTLE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a candidate objects.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The timeout and interval for contacting the join addresses.
const CONTACT_INTERVAL: Duration = Duration::from_millis(500);
/// How often to log what is missing.
const LOG_INTERVAL: Duration = Duration::from_secs(5);

/// Whether the known members allow a bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum BootstrapStatus {
    /// This member already belongs to a cluster.
    ClusterExists { name: String },
    /// This member belonged to a cluster, of which no member is reachable now. Its data may still exist.
    ClusterUnreachable { name: String },
    /// Enough candidates are present. The first of these sorted ids form the cluster.
    Ready(Vec<String>),
    /// Too few candidates: their names, and those of servers without an expected cluster size.
    Waiting { present: Vec<String>, without_expect: Vec<String> },
    /// This server would be alone, and no join address has responded yet.
    AwaitingJoin,
    /// A member expects a different size.
    ExpectMismatch { name: String, expect: u32 },
}

pub(crate) fn bootstrap_status(
    members: &[MemberView],
    own_id: &str,
    expect: u32,
    joined: bool,
) -> BootstrapStatus {
    let others = || members.iter().filter(|m| m.liveness == Liveness::Alive && m.profile.id != own_id);
    if let Some(member) = others().find(|member| member.profile.bootstrapped) {
        return BootstrapStatus::ClusterExists { name: member.profile.name.clone() };
    }
    if let Some(other) = candidates(members).find(|member| member.profile.expect != expect) {
        return BootstrapStatus::ExpectMismatch {
            name: other.profile.name.clone(),
            expect: other.profile.expect,
        };
    }
    let mut ids: Vec<String> = candidates(members).map(|member| member.profile.id.clone()).collect();
    ids.sort();
    if ids.len() < expect as usize {
        let name = |member: &MemberView| member.profile.name.clone();
        let alive = members.iter().filter(|member| member.liveness == Liveness::Alive);
        let without_expect =
            alive.filter(|member| member.profile.expect == 0 && !member.profile.read_replica);
        return BootstrapStatus::Waiting {
            present: candidates(members).map(name).collect(),
            without_expect: without_expect.map(name).collect(),
        };
    }
    if ids.len() == 1 && !joined { BootstrapStatus::AwaitingJoin } else { BootstrapStatus::Ready(ids) }
}

impl BootstrapStatus {
    /// Describes what is missing and how to fix it.
    pub(crate) fn text(&self, expect: u32) -> String {
        match self {
            Self::ClusterExists { name } => {
                format!(
                    "{name} is part of a cluster; this server is waiting to be added to it. If that cluster is new, its \
                     first election waits for every server that formed it"
                )
            }
            Self::ClusterUnreachable { name } => format!(
                "this server does not bootstrap a cluster, because it has seen {name} in an existing one, which it \
                 can no longer reach: start or reconnect the servers of that cluster. Only if all of them are \
                 permanently lost, disks included, restart each server that reports this, so that they bootstrap an \
                 empty cluster, and then restore a backup"
            ),
            Self::Ready(ids) => format!(
                "{} servers are ready to bootstrap a cluster: {}; the first of them initiates it, so if none forms, \
                 that server's log says why",
                ids.len(),
                ids.join(", ")
            ),
            Self::Waiting { present, without_expect } => {
                let summary = format!(
                    "bootstrap needs {expect} servers started with --bootstrap-expect {expect}, and only {} present",
                    names_with_verb(present, "is", "are")
                );
                let missing = (expect as usize).saturating_sub(present.len());
                let to_restart = missing.min(without_expect.len());
                let to_start = match missing - to_restart {
                    0 => String::new(),
                    to_start if to_restart == 0 => format!(
                        "; start {to_start} more with --bootstrap-expect {expect}, and --join with the \
                         gossip address of one of them"
                    ),
                    to_start => format!(", and {to_start} more"),
                };
                match to_restart {
                    0 => format!("{summary}{to_start}"),
                    _ => format!(
                        "{summary}; {} started without it: restart {to_restart} of them with --bootstrap-expect \
                         {expect}{to_start}",
                        names_with_verb(without_expect, "was", "were")
                    ),
                }
            }
            Self::AwaitingJoin => {
                "bootstrap is waiting for a response from a join address, because those servers may \
                 already be in a cluster; to bootstrap alone, start without --join"
                    .to_owned()
            }
            Self::ExpectMismatch { name, expect: other } => format!(
                "this server was started with --bootstrap-expect {expect} and {name} with {other}; bootstrap requires \
                 the same value on all servers"
            ),
        }
    }
}

/// `n1 is`, or `n1, n2 are`.
fn names_with_verb(names: &[String], singular: &str, plural: &str) -> String {
    format!("{} {}", names.join(", "), if names.len() == 1 { singular } else { plural })
}

/// Returns the status of a server with an expected cluster size, and remembers any cluster that it sees.
fn observe(Membership { cluster, replica, diagnostics, .. }: &Membership) -> BootstrapStatus {
    let members = &cluster.members;
    let expect = replica.config.bootstrap_expect;
    let status = bootstrap_status(&members.list(), cluster.id.as_str(), expect, members.is_joined());
    let mut seen = diagnostics.seen_in_cluster.lock();
    if let BootstrapStatus::ClusterExists { name } = &status {
        *seen = Some(name.clone());
        return status;
    }
    seen.clone().map_or(status, |name| BootstrapStatus::ClusterUnreachable { name })
}

/// Explains why this server is in no cluster, and what to do.
pub(super) fn explain(membership: &Membership) -> String {
    let members = &membership.cluster.members;
    let list = members.list();
    let is_alone = list.iter().all(|it| it.liveness != Liveness::Alive || it.profile.id == members.own_id());
    // A cluster may exist, so advice on how to bootstrap one would be unsafe.
    if let Some(failure) = members.discovery.failure().filter(|_| is_alone) {
        return format!(
            "this server has found no other, because {failure}; fix that, and it joins at its next retry"
        );
    }
    let objection = membership.diagnostics.bootstrap_objection.lock().clone();
    match membership.replica.config.bootstrap_expect {
        0 => explain_no_cluster(&list, members.own_id()),
        expect => objection.unwrap_or_else(|| observe(membership).text(expect)),
    }
}

/// Explains why a server without an expected cluster size is in no cluster.
fn explain_no_cluster(members: &[MemberView], own_id: &str) -> String {
    const ONLY_JOINS: &str = "this server was started without --bootstrap-expect, so it only joins";
    let waiting = candidates(members).find(|member| member.profile.id != own_id);
    match (bootstrap_status(members, own_id, 0, true), waiting) {
        (exists @ BootstrapStatus::ClusterExists { .. }, _) => exists.text(0),
        (_, Some(member)) => {
            let expect = member.profile.expect;
            format!("{ONLY_JOINS}; {}", bootstrap_status(members, own_id, expect, true).text(expect))
        }
        _ => format!(
            "{ONLY_JOINS}, and it sees no cluster member; join a cluster with: autopilot join ADDRESS; to bootstrap a \
             new cluster of N servers, start each with --bootstrap-expect N and --join"
        ),
    }
}

/// Contacts every join address, and records those that have never responded.
///
/// Gossip alone stops at the first contact. Servers that start together with different join addresses could then split
/// into groups that never meet.
async fn contact_join_addresses(Membership { cluster, replica, diagnostics, .. }: &Membership) {
    let mut responded = BTreeSet::new();
    loop {
        let Found { addresses: names, is_complete } = cluster.members.discovery.lookup().await;
        let (mut silent, mut contacts) = (BTreeSet::new(), JoinSet::new());
        for name in names {
            let Some(addresses) = possible_peers(&name, replica.addresses.gossip).await else {
                silent.insert(name);
                continue;
            };
            for address in addresses {
                let (members, name) = (cluster.members.clone(), name.clone());
                contacts.spawn(async move {
                    let joined =
                        tokio::time::timeout(CONTACT_INTERVAL, members.join(&address.to_string())).await;
                    (name, address, matches!(joined, Ok(Ok(_) | Err(JoinError::Own { .. }))))
                });
            }
        }
        let mut listed = BTreeSet::new();
        for (name, address, has_responded) in contacts.join_all().await {
            if has_responded || responded.contains(&address) {
                listed.insert(address);
            } else if name == address.to_string() {
                silent.insert(name);
            } else {
                silent.insert(format!("{name} at {}", address.ip()));
            }
        }
        responded = listed;
        *diagnostics.silent_addresses.lock() = is_complete.then_some(silent);
        tokio::time::sleep(CONTACT_INTERVAL).await;
    }
}

/// Returns the addresses of a name at which another server may be, or `None` if it has none that this server can reach.
async fn possible_peers(name: &str, own: SocketAddr) -> Option<Vec<SocketAddr>> {
    let addresses = tokio::net::lookup_host(name).await.ok()?;
    let mut addresses: Vec<SocketAddr> = addresses.filter(|it| it.is_ipv4() == own.is_ipv4()).collect();
    if addresses.is_empty() {
        return None;
    }
    // Many systems resolve their own host name to a loopback address.
    addresses.retain(|it| own.ip().is_loopback() || !it.ip().is_loopback());
    Some(addresses)
}

/// Logs what is missing until a cluster exists.
async fn log_while_waiting(cluster: &ClusterClient) {
    let mut last_logged: Option<(String, Instant)> = None;
    loop {
        tokio::time::sleep(SETTLE_TIME).await;
        let message = explain_no_cluster(&cluster.members.list(), cluster.id.as_str());
        if last_logged
            .as_ref()
            .is_none_or(|(previous, logged_at)| *previous != message || logged_at.elapsed() >= LOG_INTERVAL)
        {
            tracing::info!("{message}");
            last_logged = Some((message, Instant::now()));
        }
    }
}

/// Runs until this server belongs to a cluster.
pub(crate) async fn run(membership: Arc<Membership>) {
    let expect = membership.replica.config.bootstrap_expect;
    if !membership.cluster.raft.has_state() {
        let joins = !membership.cluster.members.discovery.is_empty();
        let initial_voters = tokio::select! {
            ids = wait_for_candidates(&membership, expect), if expect > 0 => Some(ids),
            () = contact_join_addresses(&membership), if joins => None,
            () = log_while_waiting(&membership.cluster), if expect == 0 => None,
            () = wait_for_membership(&membership.cluster.raft) => None,
            () = membership.replica.stopping.cancelled() => return,
        };
        if let Some(ids) = initial_voters {
            write_first_configuration(&membership.cluster, &ids).await;
        }
    }
    tokio::select! {
        () = wait_for_membership(&membership.cluster.raft) => {}
        () = membership.replica.stopping.cancelled() => return,
    }
    // Gossip may drop the `bootstrapped` flag under load, so set it until it is visible.
    while !membership.replica.stopping.is_cancelled()
        && membership
            .cluster
            .members
            .member(membership.cluster.id.as_str())
            .is_some_and(|own| !own.profile.bootstrapped)
    {
        membership.cluster.members.set_bootstrapped();
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn wait_for_membership(raft: &Raft) {
    let mut metrics = raft.metrics();
    // An error means that Raft has stopped; the caller finds out shortly.
    if metrics.wait_for(|metrics| !metrics.configuration.is_empty()).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Waits until this server must bootstrap with the returned ids.
async fn wait_for_candidates(membership: &Membership, expect: u32) -> Vec<String> {
    let mut observed: Option<(BootstrapStatus, Instant)> = None;
    let mut last_logged: Option<(BootstrapStatus, Instant)> = None;
    loop {
        let status = observe(membership);
        let since = match &observed {
            Some((previous, since)) if *previous == status => *since,
            _ => {
                *membership.diagnostics.bootstrap_objection.lock() = None;
                Instant::now()
            }
        };
        observed = Some((status.clone(), since));
        if last_logged
            .as_ref()
            .is_none_or(|(previous, logged_at)| *previous != status || logged_at.elapsed() >= LOG_INTERVAL)
        {
            match status {
                BootstrapStatus::ExpectMismatch { .. } => tracing::error!("{}", status.text(expect)),
                BootstrapStatus::AwaitingJoin | BootstrapStatus::ClusterUnreachable { .. } => {
                    tracing::warn!("{}", status.text(expect));
                }
                _ => tracing::info!("{}", status.text(expect)),
            }
            last_logged = Some((status.clone(), Instant::now()));
        }
        let settle = if expect == 1 { LONG_SETTLE_TIME } else { SETTLE_TIME };
        if let BootstrapStatus::Ready(mut ids) = status
            && since.elapsed() >= settle
        {
            if let Err(objection) = membership.check_join_addresses() {
                report(membership, &format!("this server cannot bootstrap a cluster: {objection}"));
            } else if ids[0] != membership.cluster.id.as_str() {
                *membership.diagnostics.bootstrap_objection.lock() = None;
            } else if all_agree(membership, expect, &ids).await {
                ids.truncate(expect as usize);
                return ids;
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Keeps the objection for the errors that clients get, and logs it once.
fn report(membership: &Membership, objection: &str) {
    let previous = membership.diagnostics.bootstrap_objection.lock().replace(objection.to_owned());
    if previous.as_deref() != Some(objection) {
        tracing::warn!("{objection}");
    }
}

/// Asks all candidates whether this server may bootstrap, and withdraws the request unless all agree.
async fn all_agree(membership: &Membership, expect: u32, candidate_ids: &[String]) -> bool {
    let list = membership.cluster.members.list();
    let Some(own) = list.iter().find(|member| member.profile.id == membership.cluster.id.as_str()) else {
        return false;
    };
    let request = BootstrapRequest {
        initiator: membership.cluster.id.to_string(),
        generation: own.generation(),
        expect,
        candidates: candidate_ids.to_vec(),
    };
    if let Err(objection) = agree(membership, &request) {
        report(membership, &format!("this server cannot bootstrap a cluster: {objection}"));
        return false;
    }
    let others: Vec<MemberView> =
        candidates(&list).filter(|member| member.profile.id != own.profile.id).cloned().collect();
    let mut agreed = true;
    let responses = send_to_candidates(&membership.cluster.peers, Method::PUT, &request, &others).await;
    for other in &others {
        let objection = match responses.get(&other.profile.id).cloned() {
            Some(BootstrapResponse::Agrees) => continue,
            Some(BootstrapResponse::Objects(why)) => why,
            None => "it does not respond over HTTP; check its HTTP port and TLS settings".to_owned(),
        };
        report(
            membership,
            &format!("cannot bootstrap yet because {} does not agree: {objection}", other.profile.name),
        );
        agreed = false;
    }
    // A server that misses the withdrawal keeps refusing other initiators, so retry until all have received it.
    let mut pending = if agreed { Vec::new() } else { others };
    while !pending.is_empty() {
        let acknowledged =
            send_to_candidates(&membership.cluster.peers, Method::DELETE, &request, &pending).await;
        pending.retain(|other| {
            let alive = membership
                .cluster
                .members
                .member(&other.profile.id)
                .is_some_and(|m| m.liveness == Liveness::Alive);
            alive && !acknowledged.contains_key(&other.profile.id)
        });
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
    if !agreed {
        membership.bootstrap_promise.lock().release(&request.initiator, request.generation);
    }
    agreed
}

async fn write_first_configuration(cluster: &ClusterClient, ids: &[String]) {
    let list = cluster.members.list();
    let servers = ids.iter().filter_map(|id| {
        let member = list.iter().find(|member| member.profile.id == *id)?;
        Some(Server::voter(id.as_str(), member.profile.raft?.to_string()))
    });
    let configuration = Configuration::new(servers.collect());
    match cluster.raft.bootstrap(configuration).await {
        Ok(()) => tracing::info!(servers = ?ids, "bootstrapped a new cluster"),
        Err(error) => tracing::error!(%error, "cannot bootstrap a cluster"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::network::gossip::Profile;

    fn member(id: &str, expect: u32) -> MemberView {
        MemberView {
            gossip: "127.0.0.1:1".parse().expect("address"),
            life: 1,
            liveness: Liveness::Alive,
            since: Instant::now(),
            profile: Profile {
                id: id.into(),
                name: id.into(),
                expect,
                raft: "127.0.0.1:2".parse().ok(),
                ..Profile::default()
            },
        }
    }

    #[test]
    fn bootstrap_is_ready_with_enough_candidates() {
        let (a, b, c) = (member("a", 3), member("b", 3), member("c", 3));
        let status_of = |members: &[MemberView]| bootstrap_status(members, "a", 3, true);
        let ready = |ids: &[&str]| BootstrapStatus::Ready(ids.iter().map(|id| (*id).to_owned()).collect());
        let waiting =
            BootstrapStatus::Waiting { present: vec!["a".into(), "b".into()], without_expect: vec![] };
        assert_eq!(status_of(&[a.clone(), b.clone()]), waiting);
        let three = [c.clone(), a.clone(), b.clone()];
        assert_eq!(status_of(&three), ready(&["a", "b", "c"]));
        let more = [three.as_slice(), &[member("d", 3)]].concat();
        assert_eq!(status_of(&more), ready(&["a", "b", "c", "d"]), "all candidates must agree");
        let joiner = [three.as_slice(), &[member("d", 0)]].concat();
        assert_eq!(status_of(&joiner), ready(&["a", "b", "c"]), "a joiner does not count");
        let other = BootstrapStatus::ExpectMismatch { name: "d".into(), expect: 5 };
        assert_eq!(status_of(&[three.as_slice(), &[member("d", 5)]].concat()), other);
        let mut failed = c;
        failed.liveness = Liveness::Failed;
        assert_eq!(status_of(&[a, b, failed]), waiting);
    }

    #[test]
    fn status_text_names_what_is_missing() {
        let members = [member("a", 3), member("b", 0), member("c", 0)];
        let missing = "b, c were started without it: restart 2 of them with --bootstrap-expect 3";
        let candidate = bootstrap_status(&members, "a", 3, true).text(3);
        assert!(candidate.contains("and only a is present; ") && candidate.ends_with(missing), "{candidate}");
        let joiner = explain_no_cluster(&members, "b");
        assert!(
            joiner.starts_with("this server was started without") && joiner.ends_with(missing),
            "{joiner}"
        );
        let alone = explain_no_cluster(&members[1..2], "b");
        assert!(alone.contains("autopilot join ADDRESS"), "{alone}");
        let few = bootstrap_status(&members[..1], "a", 3, true).text(3);
        assert!(few.contains("start 2 more with --bootstrap-expect 3"), "{few}");
    }

    #[test]
    fn existing_cluster_prevents_bootstrap() {
        let mut old = member("z", 0);
        old.profile.bootstrapped = true;
        let members = [member("a", 1), old];
        assert_eq!(
            bootstrap_status(&members, "a", 1, true),
            BootstrapStatus::ClusterExists { name: "z".into() }
        );
    }

    #[test]
    fn single_server_waits_for_join_response() {
        let alone = [member("a", 1)];
        assert_eq!(bootstrap_status(&alone, "a", 1, false), BootstrapStatus::AwaitingJoin);
        assert_eq!(bootstrap_status(&alone, "a", 1, true), BootstrapStatus::Ready(vec!["a".into()]));
    }
}
