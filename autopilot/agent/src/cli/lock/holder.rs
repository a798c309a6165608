//! Acquires a lock, renews its session, and notices its loss.

use std::sync::Arc;
use std::time::{Duration, Instant};

use autopilot::{Clock, Time};
use autopilot_operator::duration::{format, short};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::args::LockArgs;
use crate::cli::client::{Method, Request, RequestError};
use crate::cli::failover::{Failover, is_final};
use crate::cli::kv;
use crate::dev::interrupt::Interrupt;
use crate::http::entry::KvEntry;

/// The flags by which Consul's clients recognize a lock.
const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// How long a query blocks. Shorter than the request timeout.
const WAIT: Duration = Duration::from_secs(1);

/// What the background threads have found.
struct Lease {
    /// When the last confirmed renewal was sent.
    renewed: Time,
    lost: Option<&'static str>,
}

pub(super) struct Holder {
    cluster: Failover,
    path: String,
    name: String,
    /// Empty until a session is created.
    pub(super) session: String,
    /// The other session that held the key when it was last read, and when that was.
    predecessor: Option<(String, Instant)>,
    ttl: Duration,
    /// Keeps running while the machine is suspended.
    clock: Clock,
    lease: Arc<Mutex<Lease>>,
}

/// Reads a key once its modify index is above `after`, or the query times out.
fn read(
    cluster: &mut Failover,
    path: &str,
    after: u64,
    wait: Duration,
) -> Result<Option<KvEntry>, RequestError> {
    let wait = format!("{}ms", wait.as_millis().max(1));
    let request =
        Request::new(Method::Get, path).parameter("index", Some(after)).parameter("wait", Some(wait));
    let response = cluster.send(&request, Some(404))?;
    if response.status == 404 {
        Ok(None)
    } else {
        Ok(cluster.read::<Vec<KvEntry>>(&request, &response)?.pop())
    }
}

impl Holder {
    pub(super) fn new(cluster: Failover, args: &LockArgs) -> Self {
        let path = kv::path(&format!("{}/.lock", args.prefix.trim_end_matches('/')));
        let (clock, name, ttl) = (Clock::system(), args.name.clone(), args.ttl);
        let lease = Arc::new(Mutex::new(Lease { renewed: clock.now(), lost: None }));
        Self { cluster, path, name, session: String::new(), predecessor: None, ttl, clock, lease }
    }

    /// Creates a session, and renews it until it is replaced or the process exits.
    fn create_session(&mut self) -> Result<(), RequestError> {
        let (sent, ttl) = (self.clock.now(), self.ttl);
        let body = json!({ "Name": self.name, "TTL": format(ttl) }).to_string();
        let created: Value = self.cluster.json(&Request::new(Method::Put, "/session/create").body(body))?;
        let session = created["ID"].as_str().unwrap_or_default().to_owned();
        self.lease = Arc::new(Mutex::new(Lease { renewed: sent, lost: None }));
        let (mut renewer, lease, timer) =
            (self.cluster.clone(), Arc::downgrade(&self.lease), self.clock.clone());
        let request = Request::new(Method::Put, format!("/session/renew/{session}"));
        std::thread::spawn(move || {
            loop {
                std::thread::sleep(RETRY_PAUSE);
                let Some(shared) = lease.upgrade() else { return };
                let sent = timer.now();
                if sent.since(shared.lock().renewed) < ttl / 3 {
                    continue;
                }
                match renewer.send(&request, Some(404)) {
                    Ok(response) if response.status == 404 => {
                        return shared.lock().lost = Some("its session has ended");
                    }
                    Ok(_) => {
                        shared.lock().renewed = sent;
                        renewer.learn();
                    }
                    Err(_) => {}
                }
            }
        });
        self.session = session;
        Ok(())
    }

    /// Returns why the lock must be considered lost, if so.
    pub(super) fn lost(&self) -> Option<String> {
        let lease = self.lease.lock();
        let silence = self.clock.now().since(lease.renewed);
        let expired =
            (silence > self.ttl * 3 / 2).then(|| format!("no renewal succeeded for {}", short(silence)));
        lease.lost.map(str::to_owned).or(expired)
    }

    /// Waits for the lock, then watches its key in the background. Returns the lock index.
    pub(super) fn acquire(
        &mut self,
        timeout: Option<Duration>,
        interrupt: &Interrupt,
    ) -> Result<u64, String> {
        let (began, mut after, mut obstacle) = (Instant::now(), 0, "another session holds it".to_owned());
        let held = loop {
            let wait = timeout.map_or(WAIT, |timeout| timeout.saturating_sub(began.elapsed()).min(WAIT));
            match self.attempt(&mut after, wait) {
                Ok(Some(held)) => break held,
                Ok(None) => {}
                Err(error) if is_final(&error) => return Err(error.to_string()),
                Err(error) => obstacle = error.to_string(),
            }
            let timed_out = timeout
                .filter(|timeout| began.elapsed() >= *timeout)
                .map(|_| format!("timed out: {obstacle}"));
            let interrupted = || interrupt.wait(RETRY_PAUSE).then(|| "interrupted".to_owned());
            if let Some(why) = timed_out.or_else(interrupted) {
                return Err(format!("nothing was run, because the lock was not acquired: {why}"));
            }
        };
        let (mut cluster, path, lease, lock_index) =
            (self.cluster.clone(), self.path.clone(), Arc::clone(&self.lease), held.lock_index);
        std::thread::spawn(move || {
            let mut after = held.modify_index;
            loop {
                match read(&mut cluster, &path, after, WAIT) {
                    Ok(Some(entry)) if (&entry.session, entry.lock_index) == (&held.session, lock_index) => {
                        after = entry.modify_index;
                    }
                    Ok(_) => return lease.lock().lost = Some("its key was released or deleted"),
                    Err(_) => {
                        std::thread::sleep(RETRY_PAUSE);
                        cluster.learn();
                    }
                }
            }
        });
        self.lost()
            .map_or(Ok(lock_index), |why| Err(format!("nothing was run, because the lock was lost: {why}")))
    }

    /// Returns the key if this session holds it. Otherwise sets `after` to the version to wait on.
    fn attempt(&mut self, after: &mut u64, wait: Duration) -> Result<Option<KvEntry>, RequestError> {
        if self.session.is_empty() || self.lost().is_some() {
            self.create_session()?;
        }
        let mut entry = read(&mut self.cluster, &self.path, *after, wait)?;
        if entry.as_ref().is_none_or(|entry| entry.session.is_empty()) && !self.predecessor_is_stopping()? {
            match self.cluster.json(&self.write("acquire")) {
                Ok(true) => entry = read(&mut self.cluster, &self.path, 0, wait)?,
                Ok(false) => {}
                Err(_) if !self.exists(&self.session.clone())? => self.session.clear(),
                Err(error) => return Err(error),
            }
        }
        if let Some(held) = entry.as_ref().filter(|entry| !entry.session.is_empty()) {
            self.predecessor = Some((held.session.clone(), Instant::now()));
        }
        // The end of a lock delay changes no key, so a free key is polled.
        *after =
            entry.as_ref().filter(|entry| !entry.session.is_empty()).map_or(0, |entry| entry.modify_index);
        Ok(entry.filter(|entry| !entry.session.is_empty() && entry.session == self.session))
    }

    /// Deleting or force-releasing a key starts no lock delay. The previous holder therefore gets half a TTL to stop
    /// its command and destroy its session.
    fn predecessor_is_stopping(&mut self) -> Result<bool, RequestError> {
        match self.predecessor.clone() {
            Some((session, seen)) if seen.elapsed() < self.ttl / 2 => self.exists(&session),
            _ => Ok(false),
        }
    }

    fn exists(&mut self, session: &str) -> Result<bool, RequestError> {
        let found: Value =
            self.cluster.json(&Request::new(Method::Get, format!("/session/info/{session}")))?;
        Ok(found.as_array().is_some_and(|sessions| !sessions.is_empty()))
    }

    fn write(&self, verb: &'static str) -> Request {
        Request::new(Method::Put, &self.path)
            .parameter(verb, Some(&self.session))
            .parameter("flags", Some(LOCK_FLAGS))
    }

    /// Releases the key, which avoids the lock delay, and destroys the session. Returns a warning if that fails.
    pub(super) fn release(&mut self) -> Option<String> {
        if self.session.is_empty() {
            return None;
        }
        let requests =
            [self.write("release"), Request::new(Method::Put, format!("/session/destroy/{}", self.session))];
        let mut failure = None;
        for request in requests {
            let mut send = || self.cluster.send(&request, None);
            failure = send().or_else(|_| send()).or_else(|_| send()).err();
        }
        failure.map(|error| format!("Warning: the lock stays held until its session expires: {error}"))
    }
}
