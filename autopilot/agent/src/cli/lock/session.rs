//! A session that renews itself, and knows when it can no longer be trusted.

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
const LEARN_INTERVAL: Duration = Duration::from_secs(5);

/// Renewals end when the last reference is dropped.
pub(super) struct Session {
    pub(super) id: String,
    ttl: Duration,
    /// Keeps running while the machine is suspended.
    clock: Clock,
    /// When the last confirmed renewal was sent.
    renewed: Mutex<Time>,
    lost: Mutex<Option<&'static str>>,
}

impl Session {
    pub(super) fn create(cluster: &Failover, name: &str, ttl: Duration) -> Result<Arc<Self>, RequestError> {
        let clock = Clock::system();
        let (sent, body) = (clock.now(), json!({ "Name": name, "TTL": format(ttl) }).to_string());
        let created: Value = cluster.json(&Request::new(Method::Put, "/session/create").body(body))?;
        let id = created["ID"].as_str().unwrap_or_default().to_owned();
        let session = Arc::new(Self { id, ttl, clock, renewed: sent.into(), lost: Mutex::default() });
        let (cluster, weak) = (cluster.clone(), Arc::downgrade(&session));
        std::thread::spawn(move || {
            let mut learned = None;
            while let Some(session) = weak.upgrade() {
                let now = session.clock.now();
                if now.since(*session.renewed.lock()) >= ttl / 3 {
                    session.renew(&cluster);
                } else if learned.is_none_or(|at| now.since(at) >= LEARN_INTERVAL) {
                    cluster.learn();
                    learned = Some(now);
                }
                drop(session);
                std::thread::sleep(RETRY_PAUSE);
            }
        });
        Ok(session)
    }

    fn renew(&self, cluster: &Failover) {
        let sent = self.clock.now();
        match cluster.send(&Request::new(Method::Put, format!("/session/renew/{}", self.id)), Some(404)) {
            Ok(response) if response.status == 404 => self.lose("its session has ended"),
            Ok(_) => *self.renewed.lock() = sent,
            Err(_) => {}
        }
    }

    pub(super) fn lose(&self, why: &'static str) {
        self.lost.lock().get_or_insert(why);
    }

    /// Returns why its lock must be considered lost, if so.
    pub(super) fn lost(&self) -> Option<String> {
        let silence = self.clock.now().since(*self.renewed.lock());
        let expired =
            (silence > self.ttl * 3 / 2).then(|| format!("no renewal succeeded for {}", short(silence)));
        self.lost.lock().map(str::to_owned).or(expired)
    }
}

/// Returns a session's description, or `None` if it has ended.
pub(super) fn info(cluster: &Failover, id: &str) -> Result<Option<Value>, RequestError> {
    let found: Option<Vec<Value>> =
        cluster.json(&Request::new(Method::Get, format!("/session/info/{id}")))?;
    Ok(found.unwrap_or_default().pop())
}
