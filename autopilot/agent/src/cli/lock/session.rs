//! Renews the lock's session on a thread. The lock counts as lost if renewals keep failing.

use std::sync::Arc;
use std::time::Duration;

use autopilot::Time;
use autopilot::config::Clock;
use autopilot_operator::duration::{format, short};
use parking_lot::Mutex;
use serde_json::{Value, json};

use crate::cli::client::{Method, Request, RequestError};
use crate::cli::failover::Failover;

pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How often the list of servers is refreshed, whatever the TTL.
const REFRESH_INTERVAL: Duration = Duration::from_secs(5);

/// A session with a TTL. Renewals stop when the last reference is dropped.
pub(super) struct Session {
    pub(super) id: String,
    ttl: Duration,
    /// Keeps running while the machine is suspended.
    clock: Clock,
    /// When the last confirmed renewal was sent.
    renewed_at: Mutex<Time>,
    lost_reason: Mutex<Option<&'static str>>,
}

impl Session {
    pub(super) fn create(cluster: &Failover, name: &str, ttl: Duration) -> Result<Arc<Self>, RequestError> {
        let clock = Clock::system();
        let sent_at = clock.now();
        let body = json!({ "Name": name, "TTL": format(ttl) }).to_string();
        let created: Value = cluster.json(&Request::new(Method::Put, "/session/create").body(body))?;
        let id = created["ID"].as_str().unwrap_or_default().to_owned();
        let session =
            Arc::new(Self { id, ttl, clock, renewed_at: sent_at.into(), lost_reason: Mutex::default() });
        let (cluster, weak) = (cluster.clone(), Arc::downgrade(&session));
        std::thread::spawn(move || {
            let mut refreshed_at = None;
            while let Some(session) = weak.upgrade() {
                let now = session.clock.now();
                if now.since(*session.renewed_at.lock()) >= ttl / 3 {
                    session.renew(&cluster);
                } else if refreshed_at.is_none_or(|at| now.since(at) >= REFRESH_INTERVAL) {
                    cluster.refresh();
                    refreshed_at = Some(now);
                }
                drop(session);
                std::thread::sleep(RETRY_PAUSE);
            }
        });
        Ok(session)
    }

    fn renew(&self, cluster: &Failover) {
        let sent_at = self.clock.now();
        match cluster.send(&Request::new(Method::Put, format!("/session/renew/{}", self.id)), Some(404)) {
            Ok(response) if response.status == 404 => self.mark_lost("its session has ended"),
            Ok(_) => *self.renewed_at.lock() = sent_at,
            Err(_) => {}
        }
    }

    pub(super) fn mark_lost(&self, reason: &'static str) {
        self.lost_reason.lock().get_or_insert(reason);
    }

    /// Returns why the lock must be considered lost, or `None` if it is still held.
    pub(super) fn lost_reason(&self) -> Option<String> {
        let since_renewal = self.clock.now().since(*self.renewed_at.lock());
        let expired = (since_renewal > self.ttl * 3 / 2)
            .then(|| format!("no renewal succeeded for {}", short(since_renewal)));
        self.lost_reason.lock().map(str::to_owned).or(expired)
    }
}

/// Returns a session's description, or `None` if it has ended.
pub(super) fn info(cluster: &Failover, id: &str) -> Result<Option<Value>, RequestError> {
    let found: Option<Vec<Value>> =
        cluster.json(&Request::new(Method::Get, format!("/session/info/{id}")))?;
    Ok(found.unwrap_or_default().pop())
}
