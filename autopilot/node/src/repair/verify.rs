//! The leader compares the members' digests, the hashes of their states at one log index.
//!
//! A member that differs from a majority is instructed to rebuild: to replace its state with a snapshot from that
//! majority. Until then it is quarantined, and neither leads nor serves requests.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::Reason;
use autopilot_operator::api::repair::{ReplicaDigest, Verification};
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::digest::{self, Digest, Verdict};
use raft::{Configuration, DigestError, LogIndex, Role, ServerId};
use tokio::time::Instant;

use super::rebuild::Rebuilder;
use super::{interval, rebuild};
use crate::files;
use crate::membership::Membership;
use crate::peer_client::cluster_of;
use autopilot::overrides::Actor;

pub(crate) const PATH: &str = "/v1/operator/raft/verify";
const DIGEST_PATH: &str = "/v1/agent/digest";
/// How long a member may take to return its digest.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The default timeout of a verification requested over HTTP, which must finish before a forwarding server gives up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const VERDICT_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) struct Verifier {
    membership: Arc<Membership>,
    /// Acts on a verdict about this server's own state.
    rebuilder: Arc<Rebuilder>,
    /// Held during a requested verification, because a member keeps only its latest digest.
    requested: tokio::sync::Mutex<()>,
    /// The warning about a difference that no rebuild resolves.
    warning: Mutex<Option<String>>,
    /// The members whose state machine failed to compute its digest.
    failures: Mutex<Vec<String>>,
}

type Digests = BTreeMap<ServerId, Result<Digest, String>>;

impl Verifier {
    pub(crate) fn new(membership: Arc<Membership>, rebuilder: Arc<Rebuilder>) -> Self {
        Self {
            membership,
            rebuilder,
            requested: tokio::sync::Mutex::default(),
            warning: Mutex::default(),
            failures: Mutex::default(),
        }
    }

    pub(crate) fn warnings(&self) -> Vec<(&'static str, String)> {
        let failures = self.failures.lock().clone().into_iter().map(|text| ("digest-fails", text));
        self.warning
            .lock()
            .clone()
            .map(|text| ("replicas-differ", text))
            .into_iter()
            .chain(failures)
            .collect()
    }

    pub(crate) fn replicas_differ(&self) -> bool {
        self.warning.lock().is_some()
    }

    /// Runs until the server stops, or turns out to have a state machine without a digest.
    pub(crate) async fn run(self: Arc<Self>) {
        let Membership { raft, members, config, .. } = &*self.membership;
        // `long` is the regular interval between verifications, and `short` the delay after a restart or an error.
        let (long, short) = (interval::long(config), interval::short(config));
        let (mut due, mut last_processes) = (Instant::now() + long, None);
        loop {
            tokio::time::sleep(short / 12).await;
            let metrics = raft.current_metrics();
            if metrics.role != Role::Leader {
                (*self.warning.lock(), *self.failures.lock()) = Default::default();
                (due, last_processes) = (Instant::now() + long, None);
                continue;
            }
            // Each start of a member's process raises its generation.
            let process = |id: &ServerId| {
                members.member(id.as_str()).map(|member| {
                    (member.generation(), self.membership.reports.get(id).is_some_and(|it| it.is_quarantined))
                })
            };
            let processes: BTreeSet<_> =
                metrics.configuration.all_servers().map(|server| process(&server.id)).collect();
            // A restart may have been an upgrade, and a rebuild needs confirmation.
            if last_processes.replace(processes.clone()) != Some(processes) {
                due = due.min(Instant::now() + short);
            }
            if Instant::now() >= due && self.requested.try_lock().is_ok() {
                due = match self.verify(TIMEOUT).await {
                    Ok(_) => Instant::now() + long,
                    Err(ApiError::NotImplemented(_)) => return,
                    Err(_) => Instant::now() + short,
                };
            }
        }
    }

    async fn verify(&self, timeout: Duration) -> Result<Verification, ApiError> {
        let raft = &self.membership.raft;
        let deadline = Instant::now() + timeout;
        let requested = tokio::time::timeout_at(deadline, raft.request_digests()).await;
        // The log entry that requests the digests changes nothing, so a retry is safe even if it was committed.
        let index = requested.ok().and_then(Result::ok).ok_or(ApiError::NoLeader)?.index;
        if tokio::time::timeout(Duration::ZERO, raft.digest(index)).await == Ok(Err(DigestError::Unsupported))
        {
            return Err(ApiError::NotImplemented(
                "this application has no digest; implement StateMachine::digest",
            ));
        }
        let configuration = raft.configuration().configuration;
        let requests = configuration.all_servers().map(async |server| {
            let digest = tokio::time::timeout_at(deadline, self.digest_of(&server.id, index)).await;
            (
                server.id.clone(),
                digest.unwrap_or_else(|_| Err(format!("no digest within {} s", timeout.as_secs()))),
            )
        });
        let digests: Digests = join_all(requests).await.into_iter().collect();
        let known =
            digests.iter().filter_map(|(id, digest)| Some((id.clone(), *digest.as_ref().ok()?))).collect();
        let verdict = digest::compare(&configuration, &known);
        let verification = self.describe(index, &digests, &verdict);
        match &verdict {
            Verdict::Agree => self.send_verdicts(&configuration, index, &known, &[]).await,
            Verdict::Diverged(ids) => self.send_verdicts(&configuration, index, &known, ids).await,
            Verdict::Incomplete => {}
            _ => {
                if self.warning.lock().replace(verification.result.text.clone()).is_none() {
                    tracing::error!("{}", verification.result.text);
                }
            }
        }
        let failed = DigestError::Failed(String::new()).to_string();
        let failures = verification.servers.iter().filter(|server| server.error.contains(&failed));
        *self.failures.lock() =
            failures.map(|server| format!("{} cannot be verified: {}", server.node, server.error)).collect();
        Ok(verification)
    }

    async fn digest_of(&self, id: &ServerId, index: LogIndex) -> Result<Digest, String> {
        let Membership { raft, peers, id: own, .. } = &*self.membership;
        let (build_id, state) = if id == own {
            self.own_digest(index).await.map_err(|error| error.to_string())?
        } else {
            let peer = self.membership.live_peer(id).ok_or("it is down")?;
            let (path, id) = (format!("{DIGEST_PATH}?at={index}"), id.clone());
            let (responder, digest): (ServerId, _) =
                peers.call(cluster_of(raft), &peer, Method::GET, &path, &()).await?;
            Some(digest).filter(|_| responder == id).ok_or("another server has its address")?
        };
        Ok(Digest::new(build_id, state))
    }

    /// Returns the build id (the checksum of the executable) and the hash of the state.
    async fn own_digest(&self, index: LogIndex) -> Result<(u64, u64), ApiError> {
        let failed = |error: &dyn std::fmt::Display| ApiError::Unavailable(error.to_string());
        let state = tokio::time::timeout(TIMEOUT, self.membership.raft.digest(index)).await;
        let state = state.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        let application = self.membership.application.clone();
        let build_id = files::unblock(move || Ok(application.compute_build_id()))
            .await
            .map_err(|error| failed(&error))?;
        Ok((build_id.into(), state))
    }

    /// Notifies each member whether it has diverged and, if so, which servers to rebuild from. A member that misses
    /// this is notified after the next verification.
    async fn send_verdicts(
        &self,
        configuration: &Configuration,
        index: LogIndex,
        digests: &BTreeMap<ServerId, Digest>,
        diverged: &[ServerId],
    ) {
        let Membership { raft, peers, id: own, .. } = &*self.membership;
        *self.warning.lock() = None;
        let mut majority: Vec<ServerId> =
            digests.keys().filter(|id| !diverged.contains(id)).cloned().collect();
        // A snapshot slows its server down, which matters most on the leader.
        majority.sort_by_key(|id| (id == own, configuration.is_voter(id)));
        let sent = digests.iter().map(async |(id, digest)| {
            let sources = if diverged.contains(id) { majority.clone() } else { Vec::new() };
            let verdict = rebuild::Verdict { index, digest: digest.state, sources };
            if id == own {
                let rebuilder = Arc::clone(&self.rebuilder);
                let _ = tokio::time::timeout(
                    VERDICT_TIMEOUT,
                    tokio::spawn(async move { rebuilder.accept(verdict).await }),
                )
                .await;
            } else if let Some(peer) = self.membership.live_peer(id) {
                let call = peers.call::<bool>(cluster_of(raft), &peer, Method::PUT, rebuild::PATH, &verdict);
                let _ = tokio::time::timeout(VERDICT_TIMEOUT, call).await;
            }
        });
        join_all(sent).await;
        // Autopilot would do this within two rounds, but until then no request is served.
        if let Some(autopilot) = self.membership.supervisor.current().filter(|_| diverged.contains(own)) {
            let autopilot = autopilot.acting_as(Actor::named("verification"));
            tokio::spawn(async move { autopilot.transfer_leadership(None).await });
        }
    }

    /// Builds the report for the operator. A digest's `program` is the build id of the server that computed it.
    fn describe(&self, index: LogIndex, digests: &Digests, verdict: &Verdict) -> Verification {
        let mut verification = Verification::default();
        let (mut groups, mut missing, mut diverged) =
            (BTreeMap::<u64, Vec<String>>::new(), Vec::new(), Vec::new());
        for (id, digest) in digests {
            let mut server = ReplicaDigest::default();
            (server.id, server.node) = (id.to_string(), self.membership.name(id));
            server.diverged = matches!(verdict, Verdict::Diverged(ids) if ids.contains(id));
            diverged.extend(server.diverged.then(|| server.node.clone()));
            match digest {
                Ok(digest) => {
                    (server.digest, server.build) =
                        (format!("{:016x}", digest.state), format!("{:08x}", digest.program));
                    groups.entry(digest.state).or_default().push(server.node.clone());
                }
                Err(error) => {
                    server.error.clone_from(error);
                    missing.push(server.node.clone());
                }
            }
            verification.servers.push(server);
        }
        verification.servers.sort_by(|one, other| one.node.cmp(&other.node));
        let groups: Vec<String> = groups.into_values().map(|names| names.join(", ")).collect();
        let differ =
            format!("the states at index {index} differ ({}), and no server is rebuilt", groups.join(" / "));
        let (missing, diverged) = (missing.join(", "), diverged.join(", "));
        let (code, text) = match verdict {
            Verdict::Agree => ("agree", format!("all members have the same state at index {index}")),
            Verdict::Incomplete => (
                "incomplete",
                format!("the digests at index {index} show no difference, but there is none from {missing}"),
            ),
            Verdict::Diverged(_) => (
                "diverged",
                format!(
                    "quarantined for a state that differs from the majority's at index {index}: {diverged}"
                ),
            ),
            Verdict::DifferIncomplete => {
                ("differ-incomplete", format!("{differ} without a digest from {missing}"))
            }
            Verdict::DifferAcrossPrograms => (
                "differ-across-versions",
                format!("{differ} until all run the same build; a new field also changes the digest"),
            ),
            _ => (
                "no-majority",
                format!(
                    "{differ}, because no majority agrees; fix apply, then save and restore a backup to give all the leader's state"
                ),
            ),
        };
        (verification.index, verification.result) = (index.0, Reason::new(code, &text));
        verification
    }

    /// Returns the routes. `Place` selects the server that handles each request (`Call`).
    pub(crate) fn endpoints(self: &Arc<Self>) -> Vec<Endpoint> {
        let verify = async |verifier: Arc<Self>, call: Arc<Call>| {
            let timeout = call.params.wait()?.map_or(REQUEST_TIMEOUT, |wait| wait.min(TIMEOUT));
            let _requested = verifier.requested.lock().await;
            Ok(Reply::json(&call, &verifier.verify(timeout).await?))
        };
        let digest = async |verifier: Arc<Self>, call: Arc<Call>| {
            let index =
                call.params.number("at")?.ok_or_else(|| ApiError::BadRequest("Missing at".to_owned()))?;
            Ok(Reply::json(&call, &(&verifier.membership.id, verifier.own_digest(LogIndex(index)).await?)))
        };
        Routes::new(Arc::clone(self))
            .route(Method::POST, PATH, Place::Leader, Permission::OperateOrServer, verify)
            .route(Method::GET, DIGEST_PATH, Place::Local, Permission::Server, digest)
            .finish()
    }
}
