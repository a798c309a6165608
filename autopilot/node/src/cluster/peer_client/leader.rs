//! Serves an HTTP request on the leader: locally if this server leads, and otherwise by forwarding it.
//!
//! A server that knows no leader keeps looking for a while, for it or for a [`Relay`]. A request is repeated only after an
//! error that says that nothing was changed. A blocking query waits at the next leader for the rest of its time.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot_operator::http::{ApiError, Call, Endpoint, Reply, params};
use autopilot_operator::internals::{NOT_APPLIED, OUTCOME};
use axum::body::Body;
use axum::http::{Method, StatusCode, header, request};
use bytes::{Bytes, BytesMut};
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http_body_util::BodyExt;
use hyper::body::{Body as _, Incoming};
use parking_lot::{Mutex, RwLock};
use raft::{ClusterId, Raft, Role};
use rand::seq::SliceRandom;

use super::client::{PeerClient, cluster_of, with_cluster_header};
use super::connector::Peer;
use super::responses;
use crate::cluster::read::{EFFECTIVE_CONSISTENCY, LAST_CONTACT, READ_BY};
use crate::cluster::status::Status;
use crate::machine::work;
use crate::network::gossip::{ClusterMismatch, Liveness, MemberView, Members};
use crate::network::headers::{CLIENT, CLUSTER, HOPS, INTERNAL, TOKEN, VIA};
use crate::network::security::caller::{Caller, client_address};
use crate::network::security::capacity::Forward;

/// How long a request waits for a leader to be elected.
pub(crate) const LEADER_WAIT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long a former leader has to respond once its successor is known.
const SUPERSEDED_WAIT: Duration = Duration::from_secs(1);
/// How long a forwarded read waits after this server has lost its leader.
const ABANDON_AFTER: Duration = Duration::from_secs(3);
/// A relay is checked again once it has not worked for this long, and dropped after twice that.
const RELAY_CHECK_AFTER: Duration = Duration::from_millis(1500);
const RELAY_SEARCH_INTERVAL: Duration = Duration::from_millis(500);
/// How many servers one search tries.
const RELAY_CANDIDATES_MAX: usize = 8;
/// Every release serves this on the leader.
const RELAY_PROBE: &str = "/v1/operator/raft/configuration";
/// A request passes at most this many servers after the first.
const HOPS_MAX: u32 = 2;
/// The leader's response timeout, in addition to a blocking query's wait.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);
/// The endpoints that read or write the whole state. Their timeout starts again whenever the leader makes progress.
const LONG_PATHS: [&str; 2] = ["/v1/snapshot", "/v1/operator/raft/verify"];
/// How much of a response is buffered before it is relayed. Until then the request can be retried.
const BUFFERED_BYTES: usize = 64 << 10;

/// The response headers that are forwarded, spelled as in the handlers.
const FORWARDED_HEADERS: [&str; 10] = [
    "retry-after",
    "x-autopilot-cleared",
    "x-consul-index",
    "x-consul-knownleader",
    LAST_CONTACT,
    EFFECTIVE_CONSISTENCY,
    READ_BY,
    NOT_APPLIED,
    "x-content-type-options",
    "content-security-policy",
];

/// Where the leader is, as this server sees it.
enum Leader {
    Local,
    Remote(Peer),
    Unknown,
}

/// Another server that reaches the leader. This one may have lost its link to the leader, or may not be a member.
#[derive(Debug, Default)]
struct Relay {
    /// The server, and when it last worked.
    found: Option<(Peer, Instant)>,
    searched_at: Option<Instant>,
}

/// Returns how many servers have forwarded a request.
pub(crate) fn hops(call: &Call) -> u32 {
    call.header(HOPS).and_then(|value| value.parse().ok()).unwrap_or(0)
}

/// Turns a blocking query into a plain read.
pub(crate) fn without_wait(call: &Call) -> Arc<Call> {
    Arc::new(call.clone().without("index").without("wait"))
}

/// Reaches the leader, which may be this server. Cheap to clone.
#[derive(Clone, Debug)]
pub(crate) struct LeaderClient {
    raft: Raft,
    members: Members,
    peers: PeerClient,
    own_http: SocketAddr,
    /// The endpoints of this server, for its own requests while it leads.
    local: Arc<RwLock<Vec<Endpoint>>>,
    relay: Arc<Mutex<Relay>>,
}

impl LeaderClient {
    pub(crate) fn new(raft: Raft, members: Members, peers: PeerClient, own_http: SocketAddr) -> Self {
        Self { raft, members, peers, own_http, local: Arc::default(), relay: Arc::default() }
    }

    /// Sets this server's endpoints. They hold this client, so the server clears them when it stops.
    pub(crate) fn set_local(&self, endpoints: Vec<Endpoint>) {
        *self.local.write() = endpoints;
    }

    /// Makes a request on this server's own behalf.
    pub(crate) async fn call(&self, method: Method, path: &str, query: &str) -> Result<Reply, ApiError> {
        let endpoint = self.local.read().iter().find(|it| it.method == method && it.path == path).cloned();
        let endpoint = endpoint.ok_or_else(|| ApiError::Unavailable("this server has stopped".to_owned()))?;
        self.at_leader(&Arc::new(internal_call(method, path, query)?), &endpoint).await
    }

    /// Like [`LeaderClient::call`], and any status but 200 is an error.
    pub(crate) async fn call_ok(&self, method: Method, path: &str, query: &str) -> Result<Bytes, ApiError> {
        body_of(self.call(method, path, query).await?)
    }

    /// Sends a body to another server that leads, once, on this server's own behalf.
    pub(crate) async fn post(&self, path: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let Leader::Remote(peer) = self.leader() else { return Err(ApiError::NoLeader) };
        self.post_to(&peer, path, body, RESPONSE_TIMEOUT).await
    }

    /// Like [`LeaderClient::post`], but gives up as soon as this server stops following that leader.
    pub(crate) async fn post_while_following(&self, path: &str, body: Bytes) -> Result<Bytes, ApiError> {
        let mut metrics = self.raft.status_changes();
        let leader = metrics.borrow().leader.clone();
        let lost = async { drop(metrics.wait_for(|current| current.leader != leader).await) };
        tokio::select! {
            response = self.post(path, body) => response,
            () = lost => Err(ApiError::NoLeader),
        }
    }

    /// Like [`LeaderClient::post`], to any server.
    pub(crate) async fn post_to(
        &self,
        peer: &Peer,
        path: &str,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, ApiError> {
        body_of(self.forward(peer, &internal_call(Method::POST, path, "")?, body.into(), timeout).await?)
    }

    /// Returns a member's HTTP endpoint; `None` if another server claims this server's address.
    pub(crate) fn http_of(&self, member: &MemberView) -> Option<Peer> {
        let own = member.profile.id == self.raft.id().as_str();
        let http = member.profile.http.filter(|address| own || *address != self.own_http)?;
        Some(Peer { id: Some(member.profile.id.clone()), http })
    }

    fn leader(&self) -> Leader {
        let metrics = self.raft.current_metrics();
        if metrics.role == Role::Leader {
            return Leader::Local;
        }
        // A server with a conflict follows each new leader until it has compared their logs.
        let leader = metrics.leader.as_ref().filter(|_| !Status::of_data(&metrics).awaits_choice());
        let Some(peer) = leader else { return Leader::Unknown };
        let from_gossip = self.members.member(peer.id.as_str()).and_then(|member| self.http_of(&member));
        // Raft knows this leader even if gossip does not list it, so fall back to its saved address.
        let last_known = || {
            let http = self.members.last_known_http(peer.id.as_str(), peer.address.as_str())?;
            (http != self.own_http).then(|| Peer { id: Some(peer.id.to_string()), http })
        };
        let known = from_gossip.or_else(last_known);
        if known.is_none() {
            // Asks gossip to probe the leader now, to learn its HTTP address.
            self.members.find(peer.id.as_str());
        }
        known.map_or(Leader::Unknown, Leader::Remote)
    }

    /// Rejects a request forwarded from another cluster: it was meant for a previous holder of this address.
    ///
    /// # Errors
    /// The request is from another cluster. Nothing was changed.
    pub(crate) fn refuse_other_clusters(&self, call: &Call) -> Result<(), ApiError> {
        match ClusterMismatch::between(
            cluster_of(&self.raft),
            call.header(CLUSTER).and_then(ClusterId::parse),
        ) {
            Some(mismatch) => Err(ApiError::Unavailable(format!(
                "the server at {} rejected a request forwarded from another cluster: {mismatch}",
                self.own_http
            ))),
            None => Ok(()),
        }
    }

    /// Waits for a leader; returns `None` if it is this server.
    pub(crate) async fn find_leader(&self) -> Result<Option<Peer>, ApiError> {
        let started = Instant::now();
        loop {
            match self.leader() {
                Leader::Local => return Ok(None),
                Leader::Remote(peer) => return Ok(Some(peer)),
                Leader::Unknown if started.elapsed() >= LEADER_WAIT => return Err(ApiError::NoLeader),
                Leader::Unknown => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Serves `call` on the leader, local or remote.
    pub(crate) async fn at_leader(&self, call: &Arc<Call>, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        self.route(call, Some(endpoint)).await
    }

    /// Like [`LeaderClient::at_leader`]. Without an endpoint, it fails if this server leads.
    pub(crate) async fn route(
        &self,
        call: &Arc<Call>,
        endpoint: Option<&Endpoint>,
    ) -> Result<Reply, ApiError> {
        let started = Instant::now();
        let mut budget = RetryBudget::new(started, call.wait()?);
        let mut call = Arc::clone(call);
        loop {
            let attempt_started = Instant::now();
            // Boxed, or every watch would keep the room for a forward.
            let result = match self.leader() {
                Leader::Local => self.handle_as_leader(&call, endpoint.ok_or(ApiError::NoLeader)?).await,
                Leader::Remote(peer) if hops(&call) < HOPS_MAX => {
                    Box::pin(self.forward_to_leader(&peer, &call)).await
                }
                Leader::Unknown if hops(&call) == 0 => Box::pin(self.forward_to_relay(&call)).await,
                Leader::Remote(_) | Leader::Unknown => Err(ApiError::NoLeader),
            };
            let failure = match result {
                Err(error) if error.may_be_retried() => error,
                result => return result,
            };
            let metrics = self.raft.current_metrics();
            let is_fenced = matches!(Status::of_data(&metrics), Status::Fenced { .. });
            let needs_operator = is_fenced || (metrics.awaits_choice && failure != ApiError::NoLeader);
            // Only the server that first received the request retries, so that waits do not add up.
            if hops(&call) > 0 || needs_operator || budget.is_exhausted(attempt_started, Instant::now()) {
                return Err(failure);
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            // Some endpoints do not block without `wait`.
            if call.params.wait()?.is_some() {
                call = Arc::new(call.waiting(budget.wait.saturating_sub(started.elapsed()))?);
            }
        }
    }

    async fn forward_to_leader(&self, peer: &Peer, call: &Call) -> Result<Reply, ApiError> {
        let wait = call.wait()?;
        let kind = match (wait.is_zero(), call.is_read()) {
            (false, _) => Forward::Blocking,
            (true, true) => Forward::Read,
            (true, false) => Forward::Write,
        };
        let permit = match is_internal(call) {
            true => None,
            false => Some(self.peers.security.capacity.admit_forward(client_address(call), kind).await?),
        };
        let timeout = wait + wait / 16 + RESPONSE_TIMEOUT;
        let reply = tokio::select! {
            response = self.forward(peer, call, Body::from(call.body.clone()), timeout) => response,
            () = self.superseded(peer) => Err(interrupted(call, peer.http, "another server leads now")),
            () = self.abandoned(peer), if call.method == Method::GET => Err(ApiError::NoLeader),
        }?;
        Ok(if reply.is_streamed() { reply.holding(permit) } else { reply })
    }

    async fn forward_to_relay(&self, call: &Call) -> Result<Reply, ApiError> {
        let peer = self.relay().ok_or(ApiError::NoLeader)?;
        let result = self.forward_to_leader(&peer, call).await;
        let found = &mut self.relay.lock().found;
        match &result {
            Ok(_) => *found = Some((peer, Instant::now())),
            Err(_) => drop(found.take_if(|(known, _)| *known == peer)),
        }
        result
    }

    /// Returns the server that has last worked, and looks for one in the background if that was long ago.
    fn relay(&self) -> Option<Peer> {
        let metrics = self.raft.current_metrics();
        // It could belong to another side with the same cluster id.
        if metrics.contested || Status::of_data(&metrics).awaits_choice() {
            return None;
        }
        let Relay { found, searched_at } = &mut *self.relay.lock();
        let age = found.as_ref().map_or(Duration::MAX, |(_, at)| at.elapsed());
        if age >= RELAY_CHECK_AFTER && searched_at.is_none_or(|at| at.elapsed() >= RELAY_SEARCH_INTERVAL) {
            *searched_at = Some(Instant::now());
            tokio::spawn(self.clone().find_relay());
        }
        found.as_ref().filter(|_| age < 2 * RELAY_CHECK_AFTER).map(|(peer, _)| peer.clone())
    }

    /// Tries with a read, because the outcome of a write to an unreachable server would be unknown.
    async fn find_relay(self) {
        let is_other =
            |it: &&MemberView| it.liveness == Liveness::Alive && it.profile.id != self.raft.id().as_str();
        let mut others: Vec<Peer> =
            self.members.list().iter().filter(is_other).filter_map(|it| self.http_of(it)).collect();
        others.shuffle(&mut rand::rng());
        let (this, call) = (&self, &internal_call(Method::GET, RELAY_PROBE, "").expect("an empty query"));
        let probe = |peer| async move {
            (this.forward(&peer, call, Body::empty(), ABANDON_AFTER).await.is_ok(), peer)
        };
        let mut probes: FuturesUnordered<_> =
            others.into_iter().take(RELAY_CANDIDATES_MAX).map(probe).collect();
        while let Some((works, peer)) = probes.next().await {
            if works {
                self.relay.lock().found = Some((peer, Instant::now()));
                return;
            }
        }
    }

    /// Ends a blocking query when this server stops leading, since it may then miss changes.
    async fn handle_as_leader(&self, call: &Arc<Call>, endpoint: &Endpoint) -> Result<Reply, ApiError> {
        let response = endpoint.handle(Arc::clone(call));
        if !call.is_read() || !call.wait().is_ok_and(|wait| !wait.is_zero()) {
            return response.await;
        }
        let mut metrics = self.raft.status_changes();
        let deposed = async { drop(metrics.wait_for(|current| current.role != Role::Leader).await) };
        tokio::select! {
            biased;
            response = response => response,
            () = deposed => Err(ApiError::NoLeader),
        }
    }

    /// Resolves once this server has not followed `peer` for [`ABANDON_AFTER`]. In a partition, no response arrives.
    async fn abandoned(&self, peer: &Peer) {
        let follows = |current: &Arc<raft::Metrics>| {
            current.leader.as_ref().map(|it| it.id.as_str()) == peer.id.as_deref()
        };
        let mut metrics = self.raft.status_changes();
        while metrics.wait_for(|current| !follows(current)).await.is_ok()
            && tokio::time::timeout(ABANDON_AFTER, metrics.wait_for(follows)).await.is_ok()
        {}
    }

    /// Resolves a moment after another server has taken over as leader from `peer`, which may be frozen or partitioned.
    async fn superseded(&self, peer: &Peer) {
        let mut metrics = self.raft.status_changes();
        let term = metrics.borrow().term;
        let is_other = |leader: &raft::core::Peer| Some(leader.id.as_str()) != peer.id.as_deref();
        if metrics
            .wait_for(|current| current.term > term && current.leader.as_ref().is_some_and(is_other))
            .await
            .is_err()
        {
            return std::future::pending().await;
        }
        tokio::time::sleep(SUPERSEDED_WAIT).await;
    }

    async fn within<T>(
        &self,
        timeout: Duration,
        peer: &Peer,
        call: &Call,
        response: impl Future<Output = T>,
    ) -> Option<T> {
        if !LONG_PATHS.contains(&&*call.path) {
            return tokio::time::timeout(timeout, response).await.ok();
        }
        let count = || async { self.peers.work_of(peer).await.map(|it| it.rows.wrapping_add(it.peer_rows)) };
        Box::pin(work::while_advancing(timeout, count, response)).await
    }

    /// Forwards a call to another server, whose response must start in time.
    pub(crate) async fn forward(
        &self,
        peer: &Peer,
        call: &Call,
        body: Body,
        timeout: Duration,
    ) -> Result<Reply, ApiError> {
        let to = peer.http;
        let unreachable = || ApiError::Unavailable(format!("the leader at {to} cannot be reached"));
        if self.peers.is_partitioned(peer) {
            return Err(unreachable());
        }
        let query = if call.query.is_empty() { String::new() } else { format!("?{}", call.query) };
        let request = self.peers.request(call.method.clone(), peer, &format!("{}{query}", call.path));
        let via = call.header(VIA).map_or_else(|| params::encode(self.raft.id().as_str()), str::to_owned);
        let request = request.header(HOPS, hops(call) + 1).header(VIA, via);
        let caller = call.extensions.get::<Caller>();
        let is_internal = is_internal(call);
        let request = with_caller(request, caller.unwrap_or(&Caller::default()));
        // A server without a cluster must not pass on a request from one cluster to another.
        let cluster = cluster_of(&self.raft).or_else(|| call.header(CLUSTER).and_then(ClusterId::parse));
        let request = with_cluster_header(request, cluster).body(body).map_err(|error| {
            ApiError::BadRequest(format!("cannot forward the request to the leader: {error}"))
        })?;
        let exchange = async {
            let response = self.peers.send(request).await.map_err(|error| {
                if error.is_connect() { unreachable() } else { interrupted(call, to, &error.to_string()) }
            })?;
            let (parts, body) = response.into_parts();
            let (prefix, rest) = read_prefix(body, if is_internal { usize::MAX } else { BUFFERED_BYTES })
                .await
                .map_err(|error| interrupted(call, to, &error.to_string()))?;
            Ok::<_, ApiError>((parts, prefix, rest))
        };
        let response = self.within(timeout, peer, call, exchange).await;
        let (parts, body, rest) = response.ok_or_else(|| interrupted(call, to, "timed out"))??;
        if parts.headers.contains_key(NOT_APPLIED) {
            let text = String::from_utf8_lossy(&body).into_owned();
            return Err(if responses::is_no_leader(parts.status, &text) {
                ApiError::NoLeader
            } else if parts.status == StatusCode::TOO_MANY_REQUESTS && !is_internal {
                ApiError::Busy(text)
            } else {
                ApiError::Unavailable(text)
            });
        }
        let has_failed = parts.status == StatusCode::INTERNAL_SERVER_ERROR && call.method != Method::GET;
        if has_failed && parts.headers.contains_key(OUTCOME) {
            return Err(ApiError::OutcomeUnknown(String::from_utf8_lossy(&body).into_owned()));
        }
        let body = responses::missing_route(parts.status, &body, &call.path, to).unwrap_or(body);
        let mut reply = Reply::empty().with_status(parts.status);
        for name in FORWARDED_HEADERS {
            if let Some(value) = parts.headers.get(name).and_then(|value| value.to_str().ok()) {
                reply = reply.with_header(name, value);
            }
        }
        reply.content_type = parts.headers.get(header::CONTENT_TYPE).cloned();
        reply.body = body;
        Ok(match rest {
            Some(rest) => reply.followed_by(rest, RESPONSE_TIMEOUT),
            None => reply,
        })
    }
}

fn is_internal(call: &Call) -> bool {
    call.extensions.get::<Caller>().is_some_and(|caller| caller.is_internal)
}

fn with_caller(mut request: request::Builder, caller: &Caller) -> request::Builder {
    if caller.is_internal {
        request = request.header(INTERNAL, 1);
    }
    if let Some(token) = &caller.token {
        request = request.header(TOKEN, token.reveal());
    }
    if let Some(address) = caller.address {
        request = request.header(CLIENT, address.to_string());
    }
    request
}

pub(crate) fn internal_call(method: Method, path: &str, query: &str) -> Result<Call, ApiError> {
    let mut call = Call::new(method, path, query)?;
    call.extensions.insert(Caller::internal());
    Ok(call)
}

fn body_of(reply: Reply) -> Result<Bytes, ApiError> {
    let text = || String::from_utf8_lossy(&reply.body).into_owned();
    match reply.status {
        StatusCode::OK => Ok(reply.body),
        StatusCode::FORBIDDEN => Err(ApiError::Forbidden(text())),
        _ => Err(ApiError::Failed(text())),
    }
}

/// The time budget for finding a responsive leader.
struct RetryBudget {
    started: Instant,
    /// How long the request may wait at a leader.
    wait: Duration,
    /// When the search for a leader began: at the first failure, or at the start of a request that does not block.
    since: Option<Instant>,
}

impl RetryBudget {
    fn new(started: Instant, wait: Duration) -> Self {
        Self { started, wait, since: wait.is_zero().then_some(started) }
    }

    /// Returns whether to give up after a failed attempt from `attempt_started` to `now`.
    fn is_exhausted(&mut self, attempt_started: Instant, now: Instant) -> bool {
        // The time was spent blocking on a leader that failed.
        if now - attempt_started >= LEADER_WAIT && now - self.started < self.wait {
            self.since = None;
        }
        now - *self.since.get_or_insert(now) >= LEADER_WAIT
    }
}

/// Reads all of a short response, or a prefix of a long one.
async fn read_prefix(mut body: Incoming, limit: usize) -> Result<(Bytes, Option<Incoming>), hyper::Error> {
    let mut prefix = BytesMut::new();
    while let Some(frame) = body.frame().await {
        if let Ok(data) = frame?.into_data() {
            prefix.extend_from_slice(&data);
        }
        if prefix.len() >= limit {
            let rest = (!body.is_end_stream()).then_some(body);
            return Ok((prefix.freeze(), rest));
        }
    }
    Ok((prefix.freeze(), None))
}

/// The error for an interrupted request: a read may be retried, and a write's outcome is unknown.
fn interrupted(call: &Call, to: SocketAddr, reason: &str) -> ApiError {
    if call.method == Method::GET {
        ApiError::Unavailable(format!("the leader at {to} did not respond: {reason}"))
    } else {
        ApiError::OutcomeUnknown(format!("the leader at {to} did not respond: {reason}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn blocking_query_outlasts_leader_failures() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut budget = RetryBudget::new(start, Duration::from_secs(300));
        assert!(!budget.is_exhausted(at(0), at(10)), "the first leader failed after 10 s");
        assert!(!budget.is_exhausted(at(11), at(11)));
        assert!(!budget.is_exhausted(at(12), at(60)), "the second leader failed later");
        assert!(!budget.is_exhausted(at(64), at(64)));
        assert!(budget.is_exhausted(at(65), at(65)), "no leader for 5 s");
        assert!(budget.is_exhausted(at(66), at(301)), "the query's wait has elapsed");

        let mut budget = RetryBudget::new(start, Duration::ZERO);
        assert!(!budget.is_exhausted(at(0), at(4)));
        assert!(budget.is_exhausted(at(4), at(6)), "a non-blocking request gives up on time");
    }
}
