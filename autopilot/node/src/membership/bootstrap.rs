//! Bootstraps a cluster once the expected number of servers see each other.
//!
//! The candidate with the smallest id writes the first configuration once all agree (see `founding`). It lists the
//! expected number of servers, by smallest id. They receive it through the log, and any others join as new servers. A
//! server that has Raft state, or sees a member of a cluster, never bootstraps.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::http::Method;
use raft::{Configuration, Server};
use tokio::task::JoinSet;

use super::Membership;
use super::founding::{Question, candidates};
use super::founding_rpc::{Opinion, agree, ask_about_founding};
use crate::gossip::{JoinError, Liveness, MemberView};

/// How long the same candidates must be seen, so that a late one is not left out.
const SETTLE: Duration = Duration::from_secs(1);
/// The settle time while some join addresses have not responded: servers starting now may know only those, and form a
/// separate cluster. It also applies to a server that would bootstrap alone. It may have lost its disk while its old
/// cluster lives on, whose members probe it every two seconds and need time to reach it. If it has join addresses, one
/// of them must respond first, however long that takes.
const SETTLE_IN_DOUBT: Duration = Duration::from_secs(5);
/// The poll interval.
const LOOK_INTERVAL: Duration = Duration::from_millis(100);
/// The pause after a candidate objects.
const ASK_PAUSE: Duration = Duration::from_millis(500);
/// The timeout and interval for contacting the join addresses.
const GREET_INTERVAL: Duration = Duration::from_millis(500);
/// How often to log what is missing.
const SAY_INTERVAL: Duration = Duration::from_secs(5);

/// Whether the known members allow a bootstrap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outlook {
    /// This member already belongs to a cluster.
    ClusterExists { name: String },
    /// Enough candidates are present. The first of these sorted ids form the cluster.
    Ready(Vec<String>),
    /// Too few candidates: their names, and those of servers without an expected cluster size.
    Waiting { here: Vec<String>, untold: Vec<String> },
    /// This server would be alone, and no join address has responded yet.
    Unanswered,
    /// A member expects a different size.
    Disagree { name: String, expect: u32 },
}

pub(crate) fn outlook(members: &[MemberView], own_id: &str, expect: u32, joined: bool) -> Outlook {
    let others = || members.iter().filter(|m| m.liveness == Liveness::Alive && m.profile.id != own_id);
    if let Some(member) = others().find(|member| member.profile.bootstrapped) {
        return Outlook::ClusterExists { name: member.profile.name.clone() };
    }
    if let Some(other) = candidates(members).find(|member| member.profile.expect != expect) {
        return Outlook::Disagree { name: other.profile.name.clone(), expect: other.profile.expect };
    }
    let mut ids: Vec<String> = candidates(members).map(|member| member.profile.id.clone()).collect();
    ids.sort();
    if ids.len() < expect as usize {
        let name = |member: &MemberView| member.profile.name.clone();
        let alive = members.iter().filter(|member| member.liveness == Liveness::Alive);
        let untold = alive.filter(|member| member.profile.expect == 0 && !member.profile.read_replica);
        return Outlook::Waiting {
            here: candidates(members).map(name).collect(),
            untold: untold.map(name).collect(),
        };
    }
    if ids.len() == 1 && !joined { Outlook::Unanswered } else { Outlook::Ready(ids) }
}

impl Outlook {
    /// Describes what is missing and how to fix it.
    pub(crate) fn text(&self, expect: u32) -> String {
        match self {
            Self::ClusterExists { name } => {
                format!("{name} is part of a cluster; this server is waiting to be added to it")
            }
            Self::Ready(ids) => {
                format!("{} servers are ready to bootstrap a cluster: {}", ids.len(), ids.join(", "))
            }
            Self::Waiting { here, untold } => {
                let so_far = format!(
                    "bootstrap needs {expect} servers started with --bootstrap-expect {expect}, and only {} present",
                    several(here, "is", "are")
                );
                let missing = (expect as usize).saturating_sub(here.len());
                let again = missing.min(untold.len());
                let more = match missing - again {
                    0 => String::new(),
                    more if again == 0 => format!(
                        "; start {more} more with --bootstrap-expect {expect}, and --join with the \
                         gossip address of one of them"
                    ),
                    more => format!(", and {more} more"),
                };
                match again {
                    0 => format!("{so_far}{more}"),
                    _ => format!(
                        "{so_far}; {} started without it: restart {again} of them with --bootstrap-expect \
                         {expect}{more}",
                        several(untold, "was", "were")
                    ),
                }
            }
            Self::Unanswered => {
                "bootstrap is waiting for a response from a join address, because those servers may \
                 already be in a cluster; to bootstrap alone, start without --join"
                    .to_owned()
            }
            Self::Disagree { name, expect: other } => format!(
                "this server was started with --bootstrap-expect {expect} and {name} with {other}; bootstrap requires \
                 the same value on all servers"
            ),
        }
    }
}

/// `n1 is`, or `n1, n2 are`.
fn several(names: &[String], one: &str, more: &str) -> String {
    format!("{} {}", names.join(", "), if names.len() == 1 { one } else { more })
}

/// Explains why a server without an expected cluster size is in no cluster.
pub(crate) fn why_alone(members: &[MemberView], own_id: &str) -> String {
    const ONLY_JOINS: &str = "this server was started without --bootstrap-expect, so it only joins";
    let waiting = candidates(members).find(|member| member.profile.id != own_id);
    match (outlook(members, own_id, 0, true), waiting) {
        (exists @ Outlook::ClusterExists { .. }, _) => exists.text(0),
        (_, Some(member)) => {
            let expect = member.profile.expect;
            format!("{ONLY_JOINS}; {}", outlook(members, own_id, expect, true).text(expect))
        }
        _ => format!(
            "{ONLY_JOINS}, and it sees no cluster member; join a cluster with: autopilot join ADDRESS; to bootstrap a \
             new cluster of N servers, start each with --bootstrap-expect N and --join"
        ),
    }
}

/// Contacts every join address, and sets `greeted` once all have responded.
///
/// Gossip alone stops at the first contact. Servers that start together with different join addresses could then split
/// into groups that never meet.
async fn greet(membership: &Membership, greeted: &AtomicBool) {
    loop {
        let mut answers = JoinSet::new();
        let mut resolved = true;
        for name in &membership.config.join {
            let found = tokio::net::lookup_host(name).await;
            resolved &= found.is_ok();
            for address in
                found.into_iter().flatten().filter(|at| at.is_ipv4() == membership.addresses.gossip.is_ipv4())
            {
                let members = membership.members.clone();
                answers.spawn(async move {
                    let address = address.to_string();
                    let joined = members.join(&address);
                    matches!(
                        tokio::time::timeout(GREET_INTERVAL, joined).await,
                        Ok(Ok(_) | Err(JoinError::Own { .. }))
                    )
                });
            }
        }
        let all = answers.join_all().await.into_iter().all(|answered| answered);
        greeted.store(resolved && all, Ordering::Relaxed);
        tokio::time::sleep(GREET_INTERVAL).await;
    }
}

/// Logs what is missing until a cluster exists.
async fn wait_for_a_cluster(membership: &Membership) {
    let mut said: Option<(String, Instant)> = None;
    loop {
        tokio::time::sleep(SETTLE).await;
        let now = why_alone(&membership.members.list(), membership.id.as_str());
        if said.as_ref().is_none_or(|(before, at)| *before != now || at.elapsed() >= SAY_INTERVAL) {
            tracing::info!("{now}");
            said = Some((now, Instant::now()));
        }
    }
}

/// Runs until this server belongs to a cluster.
pub(crate) async fn run(membership: Arc<Membership>) {
    let expect = membership.config.bootstrap_expect;
    if !membership.raft.has_state() {
        let greeted = AtomicBool::new(membership.config.join.is_empty());
        let founders = tokio::select! {
            founders = founders(&membership, expect, &greeted), if expect > 0 => founders,
            () = greet(&membership, &greeted), if !membership.config.join.is_empty() => None,
            () = wait_for_a_cluster(&membership), if expect == 0 => None,
            () = member_of_a_cluster(&membership) => None,
            () = membership.stopping.cancelled() => return,
        };
        if let Some(ids) = founders {
            write_first_configuration(&membership, &ids).await;
        }
    }
    tokio::select! {
        () = member_of_a_cluster(&membership) => {}
        () = membership.stopping.cancelled() => return,
    }
    // Gossip may drop the flag under load, so set it until it is visible.
    while !membership.stopping.is_cancelled()
        && membership.members.member(membership.id.as_str()).is_some_and(|own| !own.profile.bootstrapped)
    {
        membership.members.set_bootstrapped();
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

async fn member_of_a_cluster(membership: &Membership) {
    let mut metrics = membership.raft.metrics();
    // An error means that Raft has stopped; the caller finds out shortly.
    if metrics.wait_for(|metrics| !metrics.configuration.is_empty()).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Waits until this server must bootstrap with the returned ids, or a cluster exists.
async fn founders(membership: &Membership, expect: u32, greeted: &AtomicBool) -> Option<Vec<String>> {
    let mut seen: Option<(Outlook, Instant)> = None;
    let mut said: Option<(Outlook, Instant)> = None;
    loop {
        let now = outlook(
            &membership.members.list(),
            membership.id.as_str(),
            expect,
            membership.members.is_joined(),
        );
        let since = match &seen {
            Some((before, since)) if *before == now => *since,
            _ => Instant::now(),
        };
        seen = Some((now.clone(), since));
        if said.as_ref().is_none_or(|(before, at)| *before != now || at.elapsed() >= SAY_INTERVAL) {
            match now {
                Outlook::Disagree { .. } => tracing::error!("{}", now.text(expect)),
                Outlook::Unanswered => tracing::warn!("{}", now.text(expect)),
                _ => tracing::info!("{}", now.text(expect)),
            }
            said = Some((now.clone(), Instant::now()));
        }
        let in_doubt = expect == 1 || !greeted.load(Ordering::Relaxed);
        let settle = if in_doubt { SETTLE_IN_DOUBT } else { SETTLE };
        let is_first = |ids: &[String]| ids.first().is_some_and(|id| id == membership.id.as_str());
        match now {
            Outlook::ClusterExists { .. } => return None,
            Outlook::Ready(mut ids) if since.elapsed() >= settle && is_first(&ids) => {
                let agreed = all_agree(membership, expect, &ids).await;
                ids.truncate(expect as usize);
                if agreed {
                    return Some(ids);
                }
            }
            _ => {}
        }
        tokio::time::sleep(LOOK_INTERVAL).await;
    }
}

/// Asks all candidates whether this server may bootstrap, and withdraws the request unless all agree.
async fn all_agree(membership: &Membership, expect: u32, seen: &[String]) -> bool {
    let list = membership.members.list();
    let Some(own) = list.iter().find(|member| member.profile.id == membership.id.as_str()) else {
        return false;
    };
    let question =
        Question { founder: membership.id.to_string(), life: own.life, expect, seen: seen.to_vec() };
    if let Err(objection) = agree(membership, &question) {
        tracing::warn!("this server cannot bootstrap a cluster: {objection}");
        return false;
    }
    let others: Vec<MemberView> =
        candidates(&list).filter(|member| member.profile.id != own.profile.id).cloned().collect();
    let mut agreed = true;
    let opinions = ask_about_founding(&membership.peers, Method::PUT, &question, &others).await;
    for other in &others {
        let objection = match opinions.get(&other.profile.id).cloned() {
            Some(Opinion::Agrees) => continue,
            // Earlier versions bootstrap with exactly the expected servers, without asking.
            Some(Opinion::Unasked) if seen.len() == expect as usize => continue,
            Some(Opinion::Unasked) => {
                "its version bootstraps only with exactly the expected number of servers".to_owned()
            }
            Some(Opinion::Objects(why)) => why,
            None => "it does not respond over HTTP".to_owned(),
        };
        tracing::warn!("cannot bootstrap yet because {} does not agree: {objection}", other.profile.name);
        agreed = false;
    }
    // A server that misses the withdrawal stays bound, so retry until all have received it.
    let mut bound = if agreed { Vec::new() } else { others };
    while !bound.is_empty() {
        let told = ask_about_founding(&membership.peers, Method::DELETE, &question, &bound).await;
        bound.retain(|other| {
            let alive =
                membership.members.member(&other.profile.id).is_some_and(|m| m.liveness == Liveness::Alive);
            alive && !told.contains_key(&other.profile.id)
        });
        tokio::time::sleep(ASK_PAUSE).await;
    }
    if !agreed {
        membership.found.promise.lock().release(&question.founder, question.life);
    }
    agreed
}

async fn write_first_configuration(membership: &Membership, ids: &[String]) {
    let list = membership.members.list();
    let servers = ids.iter().filter_map(|id| {
        let member = list.iter().find(|member| member.profile.id == *id)?;
        Some(Server::voter(id.as_str(), member.profile.raft?.to_string()))
    });
    let configuration = Configuration::new(servers.collect());
    match membership.raft.bootstrap(configuration).await {
        Ok(()) => tracing::info!(servers = ?ids, "bootstrapped a new cluster"),
        Err(error) => tracing::error!(%error, "cannot bootstrap a cluster"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::gossip::Profile;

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
    fn a_cluster_is_formed_once_enough_servers_are_there() {
        let (a, b, c) = (member("a", 3), member("b", 3), member("c", 3));
        let look = |members: &[MemberView]| outlook(members, "a", 3, true);
        let ready = |ids: &[&str]| Outlook::Ready(ids.iter().map(|id| (*id).to_owned()).collect());
        let waiting = Outlook::Waiting { here: vec!["a".into(), "b".into()], untold: vec![] };
        assert_eq!(look(&[a.clone(), b.clone()]), waiting);
        let three = [c.clone(), a.clone(), b.clone()];
        assert_eq!(look(&three), ready(&["a", "b", "c"]));
        let more = [three.as_slice(), &[member("d", 3)]].concat();
        assert_eq!(look(&more), ready(&["a", "b", "c", "d"]), "all of them have to agree");
        let joiner = [three.as_slice(), &[member("d", 0)]].concat();
        assert_eq!(look(&joiner), ready(&["a", "b", "c"]), "a joiner does not count");
        let other = Outlook::Disagree { name: "d".into(), expect: 5 };
        assert_eq!(look(&[three.as_slice(), &[member("d", 5)]].concat()), other);
        let mut failed = c;
        failed.liveness = Liveness::Failed;
        assert_eq!(look(&[a, b, failed]), waiting);
    }

    #[test]
    fn everybody_says_what_is_missing_and_where() {
        let members = [member("a", 3), member("b", 0), member("c", 0)];
        let missing = "b, c were started without it: restart 2 of them with --bootstrap-expect 3";
        let founder = outlook(&members, "a", 3, true).text(3);
        assert!(founder.contains("and only a is present; ") && founder.ends_with(missing), "{founder}");
        let joiner = why_alone(&members, "b");
        assert!(
            joiner.starts_with("this server was started without") && joiner.ends_with(missing),
            "{joiner}"
        );
        let alone = why_alone(&members[1..2], "b");
        assert!(alone.contains("autopilot join ADDRESS"), "{alone}");
        let few = outlook(&members[..1], "a", 3, true).text(3);
        assert!(few.contains("start 2 more with --bootstrap-expect 3"), "{few}");
    }

    #[test]
    fn no_second_cluster_is_formed_beside_one_that_exists() {
        let mut old = member("z", 0);
        old.profile.bootstrapped = true;
        let members = [member("a", 1), old];
        assert_eq!(outlook(&members, "a", 1, true), Outlook::ClusterExists { name: "z".into() });
    }

    #[test]
    fn nobody_forms_a_cluster_alone_before_those_to_join_were_heard() {
        let alone = [member("a", 1)];
        assert_eq!(outlook(&alone, "a", 1, false), Outlook::Unanswered);
        assert_eq!(outlook(&alone, "a", 1, true), Outlook::Ready(vec!["a".into()]));
    }
}
