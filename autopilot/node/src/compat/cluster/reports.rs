//! Works with servers of releases up to 0.1.1, which have no report, during an upgrade.
//!
//! Such a leader polls several routes, and expects to be told of low disk space and expiring certificates. Such a
//! follower offers those routes and sends those two messages, from which this module assembles its report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::health::MemberReport;
use autopilot_operator::duration::GoDuration;
use autopilot_operator::http::params::encode;
use autopilot_operator::http::{ApiError, Call, Endpoint, Permission, Place, Reply, Routes};
use axum::http::Method;
use futures_util::future::join_all;
use raft::{Raft, Role, ServerId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::cluster::client::ClusterClient;
use crate::cluster::peer_client::{Peer, cluster_of};
use crate::cluster::reports::backup_status::BackupStatus;
use crate::cluster::reports::links;
use crate::cluster::reports::report::{Problems, Report, TIMEOUT};
use crate::cluster::reports::store::RoundTrips;
use crate::network::security::certificates::{EXPIRY_WARNING_PERIOD, time_until};
use crate::network::security::posture::Posture;
use crate::system::ticks;

const CONDITION: &str = "/v1/agent/condition";
const ROUND_TRIPS: &str = "/v1/agent/autopilot/round-trips";
/// Followed by a server id.
const HEARS: &str = "/v1/agent/autopilot/hears/";
const LOW_DISK_SPACE: &str = "/v1/agent/short-of-room";
const CERTIFICATE_EXPIRY: &str = "/v1/agent/certificate-ends";
/// How long each message stays valid. An earlier release repeats them every second and every minute.
const LOW_DISK_SPACE_TTL: Duration = Duration::from_secs(5);
const CERTIFICATE_EXPIRY_TTL: Duration = Duration::from_secs(180);
const PUSH_INTERVAL: Duration = Duration::from_secs(1);
/// A leader that has not asked for this server's report for this long is taken to run an earlier release.
const UNPOLLED_AFTER: Duration = Duration::from_secs(3);
/// How long `hears` waits: the default, and the most that a request may ask for.
const HEARS_TIMEOUT: Duration = Duration::from_millis(500);
const HEARS_TIMEOUT_MAX: Duration = Duration::from_secs(10);

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Condition {
    quarantine: Option<String>,
    backup: BackupStatus,
}

/// Assembles the report of a member that has none. Such a member passes the request for it to the application's
/// routes, so any status is possible.
pub(crate) async fn fetch(cluster: &ClusterClient, id: &ServerId, peer: &Peer) -> Option<Report> {
    let (description, condition) = tokio::join!(
        get::<Value>(cluster, peer, "/v1/agent/self"),
        get::<Condition>(cluster, peer, CONDITION)
    );
    let description = description.filter(|it| it["Config"]["NodeID"] == id.as_str())?;
    let text = |path: &str| description.pointer(path).and_then(Value::as_str).filter(|text| !text.is_empty());
    let Condition { quarantine, backup } = condition.unwrap_or_default();
    let mut member = MemberReport::with_round_trips(round_trips_of(cluster, id, peer).await);
    member.format = text("/DebugConfig/Format").and_then(|text| text.parse().ok()).unwrap_or(0);
    member.build = text("/DebugConfig/Build").and_then(|text| text.parse().ok());
    let quarantined = quarantine.as_ref().and(crate::cluster::status::Status::Quarantined.cause());
    member.not_ready = quarantined.or(text("/Stats/application/stalled")).map(str::to_owned);
    member.security = Posture::deserialize(&description["Stats"]["security"]).unwrap_or_default().by_name();
    let pushed = &cluster.reports.pushed;
    member.low_disk_space = recent(pushed.low_disk_space.lock().get(id), LOW_DISK_SPACE_TTL);
    let certificate_expiry = recent(pushed.certificate_expiry.lock().get(id), CERTIFICATE_EXPIRY_TTL);
    let snapshot_failure = text("/Stats/raft/snapshot_failure").map(str::to_owned);
    let problems = Problems { quarantine, snapshot_failure, certificate_expiry };
    Some(Report::new(id.clone(), &cluster.name(id), member, backup, problems))
}

fn recent<T: Clone>(message: Option<&(Instant, T)>, ttl: Duration) -> Option<T> {
    message.filter(|(received, _)| received.elapsed() < ttl).map(|(_, value)| value.clone())
}

async fn get<T: DeserializeOwned>(cluster: &ClusterClient, peer: &Peer, path: &str) -> Option<T> {
    serde_json::from_slice(&cluster.peers.get_ok(cluster_of(&cluster.raft), peer, path, TIMEOUT * 2).await?)
        .ok()
}

/// Release 0.1.0 measures no round trips. It is asked about the leader, and about the members that the leader misses.
async fn round_trips_of(cluster: &ClusterClient, id: &ServerId, peer: &Peer) -> RoundTrips {
    if let Some(row) = get::<BTreeMap<ServerId, Option<GoDuration>>>(cluster, peer, ROUND_TRIPS).await {
        return row.into_iter().map(|(id, time)| (id, time.map(|time| time.0))).collect();
    }
    let mut subjects = cluster.reports.round_trips.lock().clone();
    subjects.retain(|other, time| other != id && time.is_none());
    let ask = async |other: ServerId| {
        let path = format!("{HEARS}{}?within=1500ms", encode(other.as_str(), ""));
        let started = Instant::now();
        // The response takes a round trip to the member, and one from there.
        Some((other, get::<bool>(cluster, peer, &path).await?.then(|| started.elapsed() / 2)))
    };
    join_all(subjects.into_keys().chain([cluster.id.clone()]).map(ask)).await.into_iter().flatten().collect()
}

/// Returns the term in which this server cannot reach the leader, if it cannot, for `/v1/agent/self`.
pub(crate) fn leader_unreachable_in_term(cluster: &ClusterClient) -> Option<u64> {
    let metrics = cluster.raft.current_metrics();
    let round_trip = *cluster.reports.round_trips.lock().get(&metrics.leader.as_ref()?.id)?;
    round_trip.is_none().then_some(metrics.term.0)
}

/// Tells a leader that does not poll this server of low disk space and of an expiring certificate. Runs until the
/// server stops.
pub(crate) async fn push(
    cluster: Arc<ClusterClient>,
    low_disk_space: impl Fn() -> Option<String>,
    certificate_expiry: impl Fn() -> Option<u64>,
) {
    let id = encode(cluster.id.as_str(), "");
    let mut has_warned = false;
    loop {
        ticks::next(PUSH_INTERVAL).await;
        let is_polled = cluster.reports.polled_at.lock().is_some_and(|at| at.elapsed() < UNPOLLED_AFTER);
        if is_polled || cluster.raft.current_metrics().role == Role::Leader {
            continue;
        }
        let send =
            async |path, query: String| cluster.leader.call_ok(Method::PUT, path, &query).await.is_ok();
        if let Some(text) = low_disk_space() {
            send(LOW_DISK_SPACE, format!("id={id}&why={}", encode(&text, ""))).await;
        }
        let Some(expires) = certificate_expiry() else { continue };
        // After a renewal, one more message clears the leader's warning.
        let is_soon = time_until(expires) < EXPIRY_WARNING_PERIOD;
        if (is_soon || has_warned) && send(CERTIFICATE_EXPIRY, format!("id={id}&ends={expires}")).await {
            has_warned = is_soon;
        }
    }
}

/// Returns the routes that earlier releases call. `condition` gives this server's quarantine and backups.
pub(crate) fn endpoints<F>(cluster: &Arc<ClusterClient>, condition: F) -> Vec<Endpoint>
where
    F: Fn() -> (Option<String>, BackupStatus) + Send + Sync + 'static,
{
    let describe = async |condition: Arc<F>, call: Arc<Call>| {
        let (quarantine, backup) = condition();
        Ok(Reply::json(&call, &Condition { quarantine, backup }))
    };
    let own = Routes::new(Arc::new(condition)).route(
        Method::GET,
        CONDITION,
        Place::Local,
        Permission::Server,
        describe,
    );
    let others = Routes::new(Arc::clone(cluster))
        .route(Method::GET, ROUND_TRIPS, Place::Local, Permission::Server, round_trips)
        .route(Method::GET, "/v1/agent/autopilot/hears/{id}", Place::Local, Permission::Server, hears)
        .route(Method::PUT, LOW_DISK_SPACE, Place::Leader, Permission::Server, record_low_disk_space)
        .route(Method::PUT, CERTIFICATE_EXPIRY, Place::Leader, Permission::Server, record_certificate_expiry);
    [own.finish(), others.finish()].concat()
}

async fn round_trips(cluster: Arc<ClusterClient>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let row = cluster.reports.round_trips.lock().clone();
    let row: BTreeMap<_, _> = row.into_iter().map(|(id, time)| (id, time.map(GoDuration))).collect();
    Ok(Reply::json(&call, &row))
}

async fn hears(cluster: Arc<ClusterClient>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let id = call.path_after(HEARS)?;
    let timeout = call.params.duration("within")?.unwrap_or(HEARS_TIMEOUT).min(HEARS_TIMEOUT_MAX);
    if cluster.members.member(&id).is_none() {
        return Err(ApiError::NotFound(format!("no gossip member has the id {id:?}")));
    }
    let round_trip = links::measure(&cluster, &id.as_str().into(), links::FRAME_BYTES, timeout).await;
    Ok(Reply::json(&call, &round_trip.is_some()))
}

async fn record_low_disk_space(cluster: Arc<ClusterClient>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let text = call.params.get("why").ok_or_else(|| missing("why"));
    record(&cluster.raft, &call, &mut cluster.reports.pushed.low_disk_space.lock(), text.map(str::to_owned))
}

async fn record_certificate_expiry(cluster: Arc<ClusterClient>, call: Arc<Call>) -> Result<Reply, ApiError> {
    let expires = call.params.number("ends")?.ok_or_else(|| missing("ends"));
    record(&cluster.raft, &call, &mut cluster.reports.pushed.certificate_expiry.lock(), expires)
}

fn record<T>(
    raft: &Raft,
    call: &Call,
    messages: &mut BTreeMap<ServerId, (Instant, T)>,
    value: Result<T, ApiError>,
) -> Result<Reply, ApiError> {
    messages.insert(call.params.get("id").ok_or_else(|| missing("id"))?.into(), (Instant::now(), value?));
    // Only members count, which also bounds the map.
    let configuration = raft.configuration().configuration;
    messages.retain(|id, _| configuration.server(id).is_some());
    Ok(Reply::empty())
}

fn missing(parameter: &str) -> ApiError {
    ApiError::BadRequest(format!("Missing {parameter}"))
}
