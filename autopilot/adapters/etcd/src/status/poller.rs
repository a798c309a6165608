//! Discovers the members and polls each of them for its status.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::{ClusterError, LogIndex, NodeStatus, ServerId};
use serde_json::json;
use tokio::task::JoinSet;

use super::failure_detector::FailureDetector;
use super::metrics::Metrics;
use super::{ClusterStatus, Member, split_brain};
use crate::client::{MemberClient, Shared};
use crate::error::{CallError, OptionsError};
use crate::options::Options;
use crate::wire::{MemberInfo, Members, Number, Status};

/// A member counts as alive until it has been silent for this many timeouts, so one late response is tolerated.
const ALIVE_TIMEOUT_MULTIPLIER: u32 = 6;
/// For this long after the start of a probe, results are cached only briefly, or the cache would look like a slow disk.
const PROBE_WINDOW: Duration = Duration::from_secs(4);
/// The minimum time between two attempts to replace an etcd auth token that may be stale.
const LOGIN_INTERVAL: Duration = Duration::from_secs(5);
const OTHER_CLUSTER: &str =
    "a different cluster responds at this URL (restart the watcher if etcd was restored or rebuilt)";

/// Status responses by URL.
type Responses = BTreeMap<String, Result<Status, CallError>>;

/// The member list, and the status of the member (`source`) that returned it.
struct MemberList {
    source: Status,
    /// The client of the leader, or why there is no confirmed leader.
    leader: Result<MemberClient, String>,
    /// A description of the split, if the members have formed separate clusters.
    split_brain: Option<String>,
    members: Vec<MemberInfo>,
}

pub(crate) struct Poller {
    shared: Arc<Shared>,
    endpoints: Vec<String>,
    /// The clients for the configured endpoints and for the advertised client URLs.
    clients: BTreeMap<String, MemberClient>,
    /// The id of the first cluster that responded. Responses with any other cluster id are rejected.
    cluster: Option<Number>,
    last: Option<Arc<ClusterStatus>>,
    /// When the previous poll failed, if it did.
    failed_at: Option<Instant>,
    token_renewed_at: Option<Instant>,
    /// The index of the first entry of the latest probe, and when that probe began.
    latest_probe: Option<(u64, Instant)>,
    /// The contents of the TLS files at the last check, and why they are not in use, if so.
    tls_files: Vec<Option<Vec<u8>>>,
    tls_error: Option<String>,
}

impl Poller {
    pub(crate) fn new(options: Options) -> Result<Self, OptionsError> {
        let tls_files = options.tls_files();
        let endpoints = options.urls()?;
        let shared = Shared::new(options)?;
        let mut poller = Self {
            shared,
            endpoints,
            clients: BTreeMap::new(),
            cluster: None,
            last: None,
            failed_at: None,
            token_renewed_at: None,
            latest_probe: None,
            tls_files,
            tls_error: None,
        };
        poller.update_clients(&[]);
        Ok(poller)
    }

    /// Returns the last result if it is recent. Autopilot queries several times per round, and a hung member would
    /// delay each query.
    pub(crate) fn recent(&self) -> Option<Arc<ClusterStatus>> {
        let probing = self.latest_probe.is_some_and(|(_, at)| at.elapsed() < PROBE_WINDOW);
        let age_max = self.shared.options.timeout / if probing { 16 } else { 1 };
        self.last.clone().filter(|last| last.at.elapsed() < age_max)
    }

    /// Records that a probe starts at the entry after `committed`; see [`super::progress`].
    pub(crate) fn begin_probe(&mut self, committed: Number) {
        self.latest_probe = Some((committed.0.saturating_add(1), Instant::now()));
    }

    /// Returns the client of each member that responded in this poll.
    pub(crate) fn clients(&self, cluster_status: &ClusterStatus) -> Vec<(ServerId, MemberClient)> {
        let client = |member: &Member| Some((member.id(), self.clients.get(member.url.as_ref()?)?.clone()));
        cluster_status.members.iter().filter(|member| member.error.is_none()).filter_map(client).collect()
    }

    /// Reconnects if the TLS files have changed. Invalid or half-written ones leave the previous ones in use.
    fn reload_tls(&mut self) {
        let files = self.shared.options.tls_files();
        if files == self.tls_files {
            return;
        }
        self.tls_files = files;
        let reloaded = Shared::new(self.shared.options.clone());
        self.tls_error = reloaded.as_ref().err().map(ToString::to_string);
        if let Ok(shared) = reloaded {
            self.clients
                .iter_mut()
                .for_each(|(url, client)| *client = MemberClient::new(url.clone(), &shared));
            self.shared = shared;
        }
    }

    pub(crate) async fn poll(&mut self) -> Result<Arc<ClusterStatus>, ClusterError> {
        self.reload_tls();
        let cluster_status = self.collect().await;
        self.failed_at = cluster_status.is_err().then(Instant::now);
        // An auth token contains the Raft index at which it was issued. After etcd is restored from a backup, it does
        // not reject an old token, but blocks until its log reaches that index. So log in again.
        if !cluster_status.as_ref().is_ok_and(|cluster_status| cluster_status.leader.is_ok())
            && self.shared.token().is_some()
            && self.token_renewed_at.is_none_or(|at| at.elapsed() >= LOGIN_INTERVAL)
        {
            self.token_renewed_at = Some(Instant::now());
            self.clients.values().for_each(MemberClient::renew_token);
        }
        cluster_status
    }

    async fn collect(&mut self) -> Result<Arc<ClusterStatus>, ClusterError> {
        let mut responses = Responses::new();
        let token = self.shared.token();
        self.fetch_statuses(&mut responses).await?;
        let mut list = self.list(&responses).await?;
        // One side of a split brain may not list the other, which must still be polled.
        if list.split_brain.is_none() {
            self.update_clients(&list.members);
        }
        // A learner issues no token, but accepts the one that a voter has issued in the meantime.
        if self.shared.token() != token {
            responses.retain(|_, response| !matches!(response, Err(CallError::Login(_))));
        }
        if self.clients.keys().any(|url| !responses.contains_key(url)) {
            self.fetch_statuses(&mut responses).await?;
            list = self.list(&responses).await?;
        }
        let mut members: Vec<Member> =
            list.members.iter().map(|info| self.member(info, &list, &responses)).collect();
        members.sort_by_key(|member| member.info.id);
        let metrics_error = apply_leader_metrics(&list, &mut members).await;
        let MemberList { source, leader, split_brain, .. } = list;
        let index = LogIndex(source.raft_index.0);
        let at = Instant::now();
        let tls_error = self.tls_error.clone();
        let mut cluster_status =
            ClusterStatus { at, source, leader, split_brain, metrics_error, tls_error, members, index };
        // `index` stands in for the configuration index, so it changes only when the membership does.
        if let Some(last) = &self.last {
            let same = last.configuration() == cluster_status.configuration();
            cluster_status.index = if same { last.index } else { index.max(last.index.next()) };
        }
        Ok(Arc::clone(self.last.insert(Arc::new(cluster_status))))
    }

    /// Keeps a client for each URL of these members, and for the endpoints.
    fn update_clients(&mut self, members: &[MemberInfo]) {
        let advertised = members.iter().flat_map(|member| &member.client_urls);
        let advertised = advertised.filter_map(|url| self.shared.options.url(url).ok());
        let urls: Vec<String> = advertised.chain(self.endpoints.iter().cloned()).collect();
        self.clients.retain(|url, _| urls.contains(url));
        for url in urls {
            self.clients.entry(url.clone()).or_insert_with(|| MemberClient::new(url, &self.shared));
        }
    }

    /// Concurrently queries all URLs that have not been queried yet.
    async fn fetch_statuses(&mut self, responses: &mut Responses) -> Result<(), ClusterError> {
        let pending = self.clients.values().filter(|client| !responses.contains_key(&client.url)).cloned();
        let requests: JoinSet<_> = pending
            .map(|client| async move {
                (client.query::<Status>("maintenance/status", json!({})).await, client.url)
            })
            .collect();
        for (status, url) in requests.join_all().await {
            let status = status.and_then(|status| match status.header.cluster_id {
                Number(0) => Err(CallError::NotSent("not a valid etcd response".to_owned())),
                id if self.cluster.is_some_and(|expected| expected != id) => {
                    Err(CallError::NotSent(OTHER_CLUSTER.to_owned()))
                }
                _ => Ok(status),
            });
            responses.insert(url, status);
        }
        let mut clusters = successful(responses).map(|(url, status)| (url, status.header.cluster_id));
        let Some((first, cluster)) = clusters.next() else { return Ok(()) };
        if let Some((other, _)) = clusters.find(|(_, id)| *id != cluster) {
            return Err(ClusterError::Refused {
                reason: format!("{first} and {other} belong to different clusters"),
            });
        }
        self.cluster = Some(cluster);
        Ok(())
    }

    async fn list(&self, responses: &Responses) -> Result<MemberList, ClusterError> {
        let known = successful(responses).filter_map(|(url, status)| Some((self.clients.get(url)?, status)));
        let known: Vec<_> = known.collect();
        let best = known
            .iter()
            .copied()
            .max_by_key(|(_, status)| (status.is_leader(), !status.is_learner, status.raft_term));
        let Some((client, source)) = best else {
            let reasons: Vec<String> = responses
                .iter()
                .filter_map(|(url, response)| Some(response.as_ref().err()?.describe_status_failure(url)))
                .collect();
            return Err(ClusterError::Unavailable { reason: reasons.join("; ") });
        };
        let failed =
            |error: CallError| ClusterError::Unavailable { reason: format!("{}: {error}", client.url) };
        let split_brain = split_brain::detect((client, source), &known).await;
        // A member returns its local list even without a quorum. A linearizable read ensures that it is current.
        let leader = match source.is_leader() {
            _ if split_brain.is_some() => Err("the cluster is split".to_owned()),
            false => {
                Err("no reachable member is the leader; quorum is lost or an election is in progress"
                    .to_owned())
            }
            true => match client.get(crate::lock::KEY).await {
                Ok(_) => Ok(client.clone()),
                Err(error) if error.clone().into_change_error().may_have_changed() => {
                    Err(format!("no quorum confirms the leader: {error}"))
                }
                Err(error) => return Err(failed(error)),
            },
        };
        let Members { header, members } =
            client.query("cluster/member/list", json!({})).await.map_err(failed)?;
        if header.member_id != source.header.member_id {
            let reason = "several members respond at this URL; specify a member, not a load balancer";
            return Err(failed(CallError::NotSent(reason.to_owned())));
        }
        Ok(MemberList { source: source.clone(), leader, split_brain, members })
    }

    /// A response counts for the member that sent it, whichever URL was queried.
    fn member(&self, info: &MemberInfo, list: &MemberList, responses: &Responses) -> Member {
        let before = self.last.iter().flat_map(|last| &last.members).find(|member| member.info.id == info.id);
        let before = before.cloned().unwrap_or_default();
        let mut member = Member { info: info.clone(), follows_leader: false, error: None, ..before };
        let now = Instant::now();
        if let Some((url, status)) =
            successful(responses).find(|(_, status)| status.header.member_id == info.id)
        {
            member.url = Some(url.clone());
            member.follows_leader =
                status.leader == list.source.header.member_id && status.raft_term == list.source.raft_term;
            member.followed_at = member.follows_leader.then_some(now).or(member.followed_at);
            member.status = status.clone();
            member.responded_at = Some(now);
            member.progress.observe(status, self.latest_probe.map(|(index, _)| index));
            member.failure_detector = FailureDetector::default();
        } else {
            if let Some(at) = self.failed_at {
                member.failure_detector.observe(None, at);
            }
            member.error = Some(self.describe_failure(info, responses));
        }
        let alive_timeout = self.shared.options.timeout.saturating_mul(ALIVE_TIMEOUT_MULTIPLIER);
        let alive = member.responded_at.is_some_and(|at| now - at <= alive_timeout);
        member.liveness = if alive { NodeStatus::Alive } else { NodeStatus::Unknown };
        member
    }

    fn describe_failure(&self, info: &MemberInfo, responses: &Responses) -> String {
        let Some(url) = info.client_urls.first() else { return "it has not started yet".to_owned() };
        match self.shared.options.url(url).map(|url| responses.get(&url)) {
            Err(error) => error.to_string(),
            Ok(Some(Err(reason))) => reason.describe_status_failure(url),
            Ok(Some(Ok(_))) => format!("{url}: a different member responds at this URL"),
            Ok(None) => format!("{url} has not been queried yet"),
        }
    }
}

fn successful(responses: &Responses) -> impl Iterator<Item = (&String, &Status)> {
    responses.iter().filter_map(|(url, response)| Some((url, response.as_ref().ok()?)))
}

/// Checks silent and lagging members against the leader's metrics. Returns why those are unavailable, if that
/// leaves the status of a member unknown.
async fn apply_leader_metrics(list: &MemberList, members: &mut [Member]) -> Option<String> {
    let unknown = |member: &Member| member.liveness == NodeStatus::Unknown;
    let lags =
        |member: &Member| !member.progress.index_changed && member.status.raft_index < list.source.raft_index;
    let metrics = match &list.leader {
        Ok(leader) if members.iter().any(|member| unknown(member) || lags(member)) => {
            let has_followers =
                members.iter().any(|member| member.follows_leader && !member.status.is_leader());
            let text = leader.metrics().await.map_err(|error| error.to_string());
            Some(
                text.and_then(|text| Metrics::parse(text, &list.source.leader.to_server_id(), has_followers)),
            )
        }
        _ => None,
    };
    let now = Instant::now();
    for member in &mut *members {
        let link = metrics.as_ref().and_then(|metrics| Some(metrics.as_ref().ok()?.link(&member.id())));
        if unknown(member) {
            member.liveness = member.failure_detector.observe(link, now);
        }
        member.installing =
            member.liveness != NodeStatus::Failed && link.is_some_and(|link| link.sending_snapshot);
    }
    metrics?.err().filter(|_| members.iter().any(unknown))
}
