//! The leader collects the members' digests, and delivers the verdicts.
//!
//! All members hash their state at one log index. With the default `check_interval`, that happens every 5 minutes, 30 s after
//! an election or a restart, 5 s after a state was copied, and on `operator raft verify`. For a large state, the 5 minutes
//! grow until digests run for 2 % of the time, and pause writes for 0.2 %.
//!
//! The majority decides, and not the leader, which may be the faulty one. A server that differs is rebuilt, at most three
//! times a day, if the servers that agree meet all of these conditions:
//!
//! * They are a quorum of the voters.
//! * They hold at least two independent states, and more than half of all independent states, counting one for each voter
//!   that sent no digest. A state that was copied since the last agreement is no second opinion: if n3 has just copied the
//!   state of n1, the two do not outvote n2. Nor is that of a quarantined server.
//! * They include a server of each build, and no member's build has changed since the last agreement.
//!
//! Any other difference raises the finding `replicas-differ`. The cluster then stores which members have which state (see
//! `difference`), so that every leader keeps the last one with each. That lasts until a comparison finds no difference, or the
//! members with all other states are forced out.
//!
//! A new field changes the digest of a state in memory. So while builds differ, the members also compute a `portable` one.
//!
//! A server whose database cannot be read can be rebuilt too.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::api::Reason;
use autopilot_operator::api::repair::{ReplicaDigest, Verification};
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::future::join_all;
use parking_lot::Mutex;
use raft::digest::{Digest, Verdict};
use raft::internals::repair::{self, Builds, Comparison};
use raft::{Configuration, DigestError, LogIndex, Role, ServerId, Term};
use serde::{Deserialize, Serialize};

use super::difference::{Difference, Origin};
use super::handle::{Repairer, Request, VERDICT_PATH};
use super::portable;
use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::cluster_of;
use crate::cluster::replica::Replica;
use crate::cluster::reports::fetch::{fetch, fetch_all};
use crate::system::notes;

pub(crate) const PATH: &str = "/v1/operator/raft/verify";
const DIGEST_PATH: &str = "/v1/agent/digest";
/// How long a member may make no progress with its digest.
const TIMEOUT: Duration = Duration::from_secs(120);
/// The default for a verification requested over HTTP, which must end before a forwarding server gives up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const VERDICT_TIMEOUT: Duration = Duration::from_secs(3);
/// A copy does not end a difference that the builds cause, so the advice has a second way out.
const CHOOSE_ACROSS_BUILDS: &str = "compare each side with stale reads; if the build that stays has all the data, as when it has \
    only filled or dropped a field, finish the deploy, and remove a server that is held back with `autopilot leave --force` \
    or, if it is down, `operator raft remove-peer --force`; otherwise fix that build or stop the writes, and run: autopilot \
    operator raft verify --keep NAME";
const CHOOSE: &str = "choose the state to keep, by stale reads against each side; fix apply \
    if it is not deterministic, and run: autopilot operator raft verify --keep NAME";

pub(crate) struct Verifier {
    replica: Arc<Replica>,
    repairer: Repairer,
    /// Held during a requested verification, because a member keeps only its latest digest.
    requested: tokio::sync::Mutex<()>,
    warnings: Mutex<Warnings>,
}

/// What this server has found as the leader of one term.
#[derive(Clone, Default)]
struct Warnings {
    term: Term,
    /// The members whose digest failed, or timed out twice in a row.
    failures: Vec<String>,
    /// The members whose last digest timed out.
    timed_out: BTreeSet<String>,
}

type Digests = BTreeMap<ServerId, Result<(Digest, Builds), NoDigest>>;

/// Why the leader has no digest from a member.
#[derive(Debug, thiserror::Error)]
enum NoDigest {
    /// Its state machine reported an error.
    #[error("{0}")]
    Failed(String),
    #[error("no digest within {} s of its last progress", .0.as_secs())]
    TimedOut(Duration),
    #[error("{0}")]
    Unavailable(String),
}

/// A member's response, which follows its id.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum DigestResponse {
    /// The build id and the hash of the state.
    Digest(u64, u64),
    /// Sent only if the request has the flag `failure`.
    Failed { failure: String },
}

fn known(digests: &Digests) -> BTreeMap<ServerId, Digest> {
    digests.iter().filter_map(|(id, it)| Some((id.clone(), it.as_ref().ok()?.0))).collect()
}

impl Verifier {
    pub(crate) fn new(replica: Arc<Replica>, repairer: Repairer) -> Self {
        Self { replica, repairer, requested: tokio::sync::Mutex::default(), warnings: Mutex::default() }
    }

    fn current_warnings(&self) -> Warnings {
        let metrics = self.replica.raft.current_metrics();
        Some(self.warnings.lock().clone())
            .filter(|it| metrics.role == Role::Leader && it.term == metrics.term)
            .unwrap_or_default()
    }

    pub(crate) fn warnings(&self) -> Vec<(&'static str, String)> {
        let failures = self.current_warnings().failures.into_iter().map(|text| (notes::DIGEST_FAILS, text));
        self.describe_difference()
            .map(|text| (notes::REPLICAS_DIFFER, text))
            .into_iter()
            .chain(failures)
            .collect()
    }

    pub(crate) fn replicas_differ(&self) -> bool {
        self.replica.raft.current_metrics().role == Role::Leader && self.difference().is_open()
    }

    fn difference(&self) -> Difference {
        Difference::load(&self.replica.control.state(), &self.replica.raft.configuration().configuration)
    }

    /// `is_exact` says that a new field cannot explain a difference among these digests.
    fn origin(&self, configuration: &Configuration, digests: &Digests, is_exact: bool) -> Origin {
        let members: Vec<Builds> = digests.values().flatten().map(|(_, builds)| builds.clone()).collect();
        let (stored, known) = (self.difference(), known(digests));
        let earlier = match stored.is_open() {
            true => Difference::origin(&self.replica.control.state(), &self.replica.application),
            false => Origin::Damage,
        };
        // A silent member keeps its place in the stored difference.
        let is_carried_over = stored.0.iter().flatten().any(|id| !known.contains_key(id));
        match earlier {
            Origin::Damage if !Builds::may_explain(configuration, &known, &members) => Origin::Damage,
            Origin::DeployOrNewField if is_carried_over => earlier,
            _ if is_exact => Origin::Deploy,
            _ => Origin::DeployOrNewField,
        }
    }

    fn describe_difference(&self) -> Option<String> {
        if !self.replicas_differ() {
            return None;
        }
        let (cluster, Difference(groups)) = (&self.replica.cluster, self.difference());
        let names =
            |group: &BTreeSet<_>| group.iter().map(|id| cluster.name(id)).collect::<Vec<_>>().join(", ");
        // A member that does not respond may have another build.
        let builds: BTreeSet<_> =
            groups.iter().flatten().map(|id| cluster.reports.get(id)?.member.build).collect();
        let is_held = Difference::holds_servers(&self.replica.control.state(), &self.replica.application);
        Some(format!(
            "the states differ ({}){}; {}",
            groups.iter().map(names).collect::<Vec<_>>().join(" / "),
            if is_held { ", so the last server with each departs only by force" } else { "" },
            if builds.len() > 1 { CHOOSE_ACROSS_BUILDS } else { CHOOSE }
        ))
    }

    /// Returns whether the verification took place, or `None` if no further one should be scheduled.
    pub(super) async fn run_scheduled(&self) -> Option<bool> {
        // Only a test cluster records commands. There, a rebuild would hide the bug that the test looks for.
        if self.replica.progress.recording.is_some() {
            return None;
        }
        drop(self.requested.lock().await);
        match self.verify(TIMEOUT, None, false).await {
            Err(ApiError::NotImplemented(_)) => None,
            result => Some(result.is_ok()),
        }
    }

    /// `keep` is the member whose state an operator has declared sound. `is_across_builds` is for a caller that has seen
    /// different builds before the next poll.
    async fn verify(
        &self,
        timeout: Duration,
        keep: Option<&ServerId>,
        is_across_builds: bool,
    ) -> Result<Verification, ApiError> {
        let raft = &self.replica.raft;
        portable::prepare(&self.replica, is_across_builds).await;
        let requested = tokio::time::timeout(timeout, raft.request_digests()).await;
        // The log entry that requests the digests changes nothing, so a retry is safe even if it was committed.
        let raft::EntryId { term, index } = requested.ok().and_then(Result::ok).ok_or(ApiError::NoLeader)?;
        if tokio::time::timeout(Duration::ZERO, raft.digest(index)).await == Ok(Err(DigestError::Unsupported))
        {
            return Err(ApiError::NotImplemented(
                "this application has no digest; implement StateMachine::digest",
            ));
        }
        let configuration = raft.configuration().configuration;
        let requests = configuration.all_servers().map(async |server| {
            let digest =
                self.replica.while_working(&server.id, timeout, self.digest_of(&server.id, index)).await;
            (server.id.clone(), digest.unwrap_or(Err(NoDigest::TimedOut(timeout))))
        });
        let mut digests: Digests = join_all(requests).await.into_iter().collect();
        let plain = known(&digests);
        let comparable = portable::comparable(&self.replica, index, &plain).await;
        for (id, state) in comparable.iter().flatten() {
            if let Some(Ok((digest, _))) = digests.get_mut(id) {
                digest.state = *state;
            }
        }
        let origin = self.origin(&configuration, &digests, comparable.is_some());
        let Comparison { result, mut verdicts } =
            self.compare(&configuration, index, &digests, keep, origin != Origin::Damage).await?;
        // A member recognizes its verdict by its plain digest.
        for (id, verdict) in &mut verdicts {
            verdict.digest = plain.get(id).map_or(verdict.digest, |it| it.state);
        }
        let verification = self.describe(index, &digests, &result);
        self.record_warnings(term, &digests, &verification);
        // This precedes the verdicts, which may quarantine this leader. A failure does not hold them back, because one may
        // release it.
        let stored = self.store_difference(index, &digests, &result, keep.is_some(), origin).await;
        let running = digests
            .keys()
            .filter(|id| self.replica.cluster.live_peer(id).is_some() || verdicts.contains_key(id));
        let deliveries = running.map(async |id| {
            let delivery = async { self.deliver(id, verdicts.get(id)?).await.then_some(()) };
            let is_accepted = tokio::time::timeout(VERDICT_TIMEOUT, delivery).await == Ok(Some(()));
            (!is_accepted).then(|| self.replica.cluster.name(id))
        });
        let missed: Vec<String> = join_all(deliveries).await.into_iter().flatten().collect();
        // A member that misses its verdict gets one after the next verification, but that does not know the operator's choice.
        if keep.is_some() && !missed.is_empty() {
            return Err(ApiError::OutcomeUnknown(format!(
                "the choice may not have reached {}; it is safe to repeat the command",
                missed.join(", ")
            )));
        }
        stored.map(|()| verification)
    }

    async fn store_difference(
        &self,
        index: LogIndex,
        digests: &Digests,
        result: &Verdict,
        has_chosen: bool,
        origin: Origin,
    ) -> Result<(), ApiError> {
        let mut states = BTreeMap::new();
        for (id, digest) in digests {
            if matches!(result, Verdict::Diverged(ids) if ids.contains(id)) {
                states.insert(id.clone(), None);
            } else if let Ok((digest, _)) = digest {
                states.insert(id.clone(), Some(digest.state));
            }
        }
        let before = self.difference();
        let after =
            if *result == Verdict::Agree { Difference::default() } else { before.after(&states, has_chosen) };
        after.store(&self.replica.control, index, origin).await.map_err(|error| {
            ApiError::OutcomeUnknown(format!(
                "the result was not stored: {error}; it is safe to repeat the command"
            ))
        })?;
        if let Some(text) = self.describe_difference().filter(|_| !before.is_open()) {
            tracing::error!("{text}");
        }
        Ok(())
    }

    async fn compare(
        &self,
        configuration: &Configuration,
        index: LogIndex,
        digests: &Digests,
        keep: Option<&ServerId>,
        is_after_deploy: bool,
    ) -> Result<Comparison, ApiError> {
        let cluster = &self.replica.cluster;
        let mut known = known(digests);
        for digest in known.values_mut() {
            digest.is_copy |= is_after_deploy;
        }
        let comparison =
            Comparison::new(&cluster.id, configuration, index, &known, keep).map_err(|reason| {
                ApiError::Conflict(format!(
                    "nothing was changed: that server's state cannot be kept: {reason}"
                ))
            })?;
        if !digests.values().any(|digest| matches!(digest, Err(NoDigest::Failed(_)))) {
            return Ok(comparison);
        }
        let reports = fetch_all(cluster).await;
        let reports = || reports.iter().flatten();
        let unreadable = reports().filter(|it| it.is_unreadable && !known.contains_key(&it.id));
        let unreadable = unreadable.filter_map(|it| Some((it.id.clone(), it.member.build?.into()))).collect();
        let quarantined = reports().filter(|it| it.is_quarantined).map(|it| it.id.clone()).collect();
        Ok(comparison.with_unreadable(&cluster.id, configuration, index, &known, &unreadable, &quarantined))
    }

    fn record_warnings(&self, term: Term, digests: &Digests, verification: &Verification) {
        let timed_out_before = self.current_warnings().timed_out;
        let mut timed_out = BTreeSet::new();
        let mut failures = Vec::new();
        for server in verification.servers.iter().filter(|server| !server.diverged) {
            let has_failed = match digests.get(&ServerId::from(server.id.as_str())) {
                Some(Err(NoDigest::Failed(_))) => true,
                Some(Err(NoDigest::TimedOut(_))) => {
                    timed_out.insert(server.id.clone());
                    timed_out_before.contains(&server.id)
                }
                _ => false,
            };
            if has_failed {
                failures.push(format!("{} cannot be verified: {}", server.node, server.error));
            }
        }
        *self.warnings.lock() = Warnings { term, failures, timed_out };
    }

    /// A quarantined member counts like a copy. Otherwise a majority that an operator has overruled would confirm itself at the
    /// next comparison, and end its own quarantine.
    async fn digest_of(&self, id: &ServerId, index: LogIndex) -> Result<(Digest, Builds), NoDigest> {
        let raft = &self.replica.raft;
        let ClusterClient { peers, id: own, .. } = &*self.replica.cluster;
        if id == own {
            let (build_id, state) = self.own_digest(index).await?;
            let is_quarantined = raft.current_metrics().quarantined;
            let digest = Digest::new(build_id, state).copied(is_quarantined || self.repairer.is_copy());
            return Ok((digest, self.repairer.builds()));
        }
        let unavailable = |text: &str| NoDigest::Unavailable(text.to_owned());
        let peer = self.replica.cluster.live_peer(id).ok_or_else(|| unavailable("it is down"))?;
        // Release 0.1.6 describes a failure only if it is asked to.
        let path = format!("{DIGEST_PATH}?at={index}&failure");
        let response = peers.call::<(ServerId, _)>(cluster_of(raft), &peer, Method::GET, &path, &()).await;
        let (build_id, state) = match response {
            Ok((responder, DigestResponse::Digest(build_id, state))) if responder == *id => (build_id, state),
            Ok((_, DigestResponse::Digest(..))) => return Err(unavailable("another server has its address")),
            Ok((_, DigestResponse::Failed { failure })) => {
                return Err(NoDigest::Failed(format!("{} responds: {failure}", peer.http)));
            }
            Err(text) => return Err(NoDigest::Unavailable(text)),
        };
        // The report must be newer than the digest, because the state may just have been copied.
        let digest = Digest::new(build_id, state);
        Ok(match fetch(&self.replica.cluster, id).await {
            Some(report) => (
                digest.copied(!report.is_independent || report.is_quarantined),
                report.builds.unwrap_or_default(),
            ),
            None => (digest.copied(true), Builds { has_changed: true, ..Builds::default() }),
        })
    }

    /// Returns the build id and the hash of the state.
    async fn own_digest(&self, index: LogIndex) -> Result<(u64, u64), NoDigest> {
        let Replica { raft, cluster, progress, .. } = &*self.replica;
        if progress.blocked.lock().is_some() {
            return Err(NoDigest::Unavailable("it cannot apply a committed entry".to_owned()));
        }
        let state = self.replica.while_working(&cluster.id, 2 * TIMEOUT, raft.digest(index)).await;
        let state = state.ok_or_else(|| NoDigest::Unavailable("the digest makes no progress".to_owned()))?;
        let state = state.map_err(|error| match error {
            DigestError::Failed(_) => NoDigest::Failed(error.to_string()),
            _ => NoDigest::Unavailable(error.to_string()),
        })?;
        Ok((self.replica.application.compute_build_id().into(), state))
    }

    /// Returns whether the member has accepted its verdict.
    async fn deliver(&self, id: &ServerId, verdict: &repair::Verdict) -> bool {
        let cluster = &self.replica.cluster;
        if *id == cluster.id {
            return self.repairer.send(Request::Verdict(verdict.clone())).await;
        }
        let Some(peer) = cluster.live_peer(id) else { return false };
        cluster
            .peers
            .call(cluster_of(&cluster.raft), &peer, Method::PUT, VERDICT_PATH, verdict)
            .await
            .unwrap_or(false)
    }

    /// Finds a member by its id or name.
    fn member(&self, text: &str) -> Result<ServerId, ApiError> {
        let configuration = self.replica.raft.configuration().configuration;
        let ids = configuration.all_servers().map(|server| &server.id);
        match ids
            .filter(|id| id.as_str() == text || self.replica.cluster.name(id) == text)
            .collect::<Vec<_>>()[..]
        {
            [id] => Ok(id.clone()),
            _ => Err(ApiError::BadRequest(format!(
                "nothing was changed: {text:?} is not the id or name of exactly one member"
            ))),
        }
    }

    fn describe(&self, index: LogIndex, digests: &Digests, verdict: &Verdict) -> Verification {
        let mut verification = Verification::default();
        let mut groups = BTreeMap::<u64, Vec<String>>::new();
        let mut missing = Vec::new();
        let mut diverged = Vec::new();
        for (id, digest) in digests {
            let mut server = ReplicaDigest::default();
            server.id = id.to_string();
            server.node = self.replica.cluster.name(id);
            server.diverged = matches!(verdict, Verdict::Diverged(ids) if ids.contains(id));
            diverged.extend(server.diverged.then(|| server.node.clone()));
            match digest {
                Ok((digest, _)) => {
                    server.digest = format!("{:016x}", digest.state);
                    server.build = format!("{:08x}", digest.program);
                    groups.entry(digest.state).or_default().push(server.node.clone());
                }
                Err(error) => {
                    server.error = error.to_string();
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
            Verdict::Agree => (notes::AGREE, format!("all members have the same state at index {index}")),
            Verdict::Incomplete => (
                notes::INCOMPLETE,
                format!("the digests at index {index} show no difference, but there is none from {missing}"),
            ),
            Verdict::Diverged(_) => (
                notes::DIVERGED,
                format!(
                    "quarantined until they are rebuilt, for a state that is damaged or differs from the sound one at index {index}: {diverged}"
                ),
            ),
            Verdict::DifferIncomplete => {
                (notes::DIFFER_INCOMPLETE, format!("{differ} without a digest from {missing}"))
            }
            Verdict::DifferAcrossPrograms => (
                notes::DIFFER_ACROSS_VERSIONS,
                format!("{differ}, because the builds differ too; {CHOOSE_ACROSS_BUILDS}"),
            ),
            _ => (
                notes::NO_MAJORITY,
                format!(
                    "{differ}, because no majority agrees without fresh copies, or a build has changed since the last agreement; {CHOOSE}"
                ),
            ),
        };
        verification.index = index.0;
        verification.result = Reason::new(code, &text);
        verification
    }

    pub(crate) fn endpoints(self: &Arc<Self>) -> Vec<Endpoint> {
        let verify = async |verifier: Arc<Self>, call: Arc<Call>| {
            let keep = call.params.get("keep").map(|text| verifier.member(text)).transpose()?;
            let timeout = call.params.wait()?.map_or(REQUEST_TIMEOUT, |wait| wait.min(TIMEOUT));
            let _requested = verifier.requested.lock().await;
            Ok(Reply::json(
                &call,
                &verifier.verify(timeout, keep.as_ref(), call.params.flag("across-builds")).await?,
            ))
        };
        let digest = async |verifier: Arc<Self>, call: Arc<Call>| {
            let index =
                call.params.number("at")?.ok_or_else(|| ApiError::BadRequest("Missing at".to_owned()))?;
            let response = match verifier.own_digest(LogIndex(index)).await {
                Ok((build_id, state)) => DigestResponse::Digest(build_id, state),
                Err(NoDigest::Failed(failure)) => DigestResponse::Failed { failure },
                Err(error) => return Err(ApiError::Unavailable(error.to_string())),
            };
            Ok(Reply::json(&call, &(&verifier.replica.cluster.id, response)))
        };
        let own = Routes::new(Arc::clone(self))
            .route(Method::POST, PATH, Place::Leader, Permission::OperateOrServer, verify)
            .route(Method::GET, DIGEST_PATH, Place::Local, Permission::Server, digest);
        [own.finish(), portable::endpoints(&self.replica)].concat()
    }
}
