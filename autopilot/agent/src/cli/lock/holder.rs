//! Acquires a lock key and watches it, following the protocol of `consul lock`.

use std::io::Write;
use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use super::args::LockArgs;
use super::session::{self, RETRY_PAUSE, Session};
use crate::cli::client::{Method, Request, RequestError};
use crate::cli::failover::{Failover, is_permanent};
use crate::cli::interrupt::Interrupt;
use crate::cli::kv;
use crate::cli::refusal::is_invalid_session;
use crate::cli::render::sanitize;
use crate::http::entry::KvEntry;

/// The flags by which Consul's clients recognize a lock and a semaphore.
const LOCK_FLAGS: u64 = 0x2ddc_cbc0_58a5_0c18;
const SEMAPHORE_FLAGS: u64 = 0xe0f6_9a2b_aa41_4de0;
/// The value of a key that this program holds.
const OWN_VALUE: &str = "autopilot lock";
/// The wait time of a blocking query. Shorter than the request timeout.
const QUERY_WAIT: Duration = Duration::from_secs(1);
/// Shorter waits are not reported.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// Why the lock was not acquired.
enum AcquireError {
    /// The lock is not available now.
    Temporary(String),
    /// A request failed, and may succeed on the next server.
    Request(String),
    Permanent(String),
}

impl From<RequestError> for AcquireError {
    fn from(error: RequestError) -> Self {
        if is_permanent(&error) {
            Self::Permanent(error.to_string())
        } else {
            Self::Request(error.to_string())
        }
    }
}

/// The other session that held the key when it was last read.
struct OtherHolder {
    entry: KvEntry,
    name: String,
    observed_at: Instant,
}

pub(super) struct LockClient<'a> {
    args: &'a LockArgs,
    cluster: Failover,
    key: String,
    session: Option<Arc<Session>>,
    other_holder: Option<OtherHolder>,
    /// The modify index to wait on. The end of a lock delay changes no key, so a free key is polled with 0.
    wait_index: u64,
}

/// Writes a line to standard error, which may be closed.
pub(super) fn warn(text: &str) {
    let _ = writeln!(std::io::stderr(), "{}", sanitize(text));
}

/// Reads a key once its modify index is above `min_index`, or the query times out.
fn read(
    cluster: &Failover,
    key: &str,
    min_index: u64,
    wait: Duration,
) -> Result<Option<KvEntry>, RequestError> {
    let wait = format!("{}ms", wait.as_millis().max(1));
    let request = Request::new(Method::Get, kv::path(key))
        .parameter("index", Some(min_index))
        .parameter("wait", Some(wait));
    let response = cluster.send(&request, Some(404))?;
    if response.status == 404 {
        Ok(None)
    } else {
        Ok(cluster.decode::<Vec<KvEntry>>(&request, &response)?.pop())
    }
}

impl<'a> LockClient<'a> {
    pub(super) fn new(cluster: Failover, args: &'a LockArgs) -> Self {
        let key = format!("{}/.lock", args.prefix.trim_end_matches('/')).trim_start_matches('/').to_owned();
        Self { args, cluster, key, session: None, other_holder: None, wait_index: 0 }
    }

    pub(super) fn session_id(&self) -> &str {
        self.session.as_ref().map_or("", |session| &session.id)
    }

    /// Returns why the lock must be considered lost, if so.
    pub(super) fn lost_reason(&self) -> Option<String> {
        self.session.as_ref()?.lost_reason()
    }

    /// Waits for the lock and reports the cause of the wait, then watches its key in the background. Returns the key's
    /// `LockIndex`.
    pub(super) fn acquire(&mut self, interrupt: &Interrupt) -> Result<u64, String> {
        let started = Instant::now();
        let timeout = self.args.timeout;
        let mut last_cause = None;
        let give_up =
            |reason: &str| Err(format!("nothing was run, because the lock was not acquired: {reason}"));
        let held = loop {
            let wait = timeout
                .map_or(QUERY_WAIT, |timeout| timeout.saturating_sub(started.elapsed()).min(QUERY_WAIT));
            // A wait is reported again only if its `cause` changes. All request failures share one, so that an outage
            // prints one line, although the error text differs between servers.
            let (cause, reason) = match self.attempt(wait) {
                Ok(held) => break held,
                Err(AcquireError::Permanent(reason)) => return give_up(&reason),
                Err(AcquireError::Temporary(reason)) => (reason.clone(), reason),
                Err(AcquireError::Request(reason)) => (String::new(), reason),
            };
            if timeout.is_some_and(|timeout| started.elapsed() >= timeout) {
                return give_up(&format!("timed out: {reason}"));
            }
            if started.elapsed() >= REPORT_AFTER && last_cause.replace(cause.clone()) != Some(cause) {
                warn(&format!("Waiting for {}: {reason}", self.key));
            }
            if interrupt.wait(if self.wait_index == 0 { RETRY_PAUSE } else { Duration::ZERO }) {
                return give_up("interrupted");
            }
        };
        if let Some(reason) =
            self.lost_reason().or_else(|| interrupt.wait(Duration::ZERO).then(|| "interrupted".to_owned()))
        {
            return give_up(&reason);
        }
        let lock_index = held.lock_index;
        if let Some(session) = self.session.clone() {
            let cluster = self.cluster.clone();
            std::thread::spawn(move || watch(&cluster, &session, held));
        }
        Ok(lock_index)
    }

    /// Makes one attempt to acquire the lock, and returns the key's entry if this session holds it.
    fn attempt(&mut self, wait: Duration) -> Result<KvEntry, AcquireError> {
        let wait_index = std::mem::take(&mut self.wait_index);
        // A session that could not be renewed may still hold the key, if the response to its attempt was lost.
        if self.lost_reason().is_some() {
            self.release()?;
        }
        let session = match &self.session {
            Some(session) => session,
            None => self.session.insert(Session::create(&self.cluster, &self.args.name, self.args.ttl)?),
        };
        let session = Arc::clone(session);
        match read(&self.cluster, &self.key, wait_index, wait)? {
            Some(entry) if entry.session == session.id => Ok(entry),
            Some(entry) if !entry.session.is_empty() => Err(self.record_other_holder(entry)?),
            // `kv put --release` leaves a key without flags or value, which is safe to overwrite.
            Some(entry) if entry.flags != LOCK_FLAGS && (entry.flags != 0 || entry.value.is_some()) => {
                let what =
                    if entry.flags == SEMAPHORE_FLAGS { "the record of a semaphore" } else { "not a lock" };
                Err(AcquireError::Permanent(format!("the key {} is {what}; choose another prefix", self.key)))
            }

            free => {
                self.check_previous_holder_stopped()?;
                self.lock(&session, free.map(|entry| entry.modify_index))
            }
        }
    }

    fn record_other_holder(&mut self, entry: KvEntry) -> Result<AcquireError, RequestError> {
        let name = match &self.other_holder {
            Some(other_holder) if other_holder.entry.session == entry.session => other_holder.name.clone(),
            _ => session::info(&self.cluster, &entry.session)?.unwrap_or_default()["Name"]
                .as_str()
                .unwrap_or_default()
                .to_owned(),
        };
        let reason = format!("another session holds it: {} {name:?}", entry.session);
        self.wait_index = entry.modify_index;
        self.other_holder = Some(OtherHolder { entry, name, observed_at: Instant::now() });
        Ok(AcquireError::Temporary(reason))
    }

    /// Deleting or force-releasing a key starts no lock delay, so the previous holder may still be running its command.
    /// If it is another instance of this program, it destroys its session once the command has stopped, and this waits
    /// up to half a TTL for that. Other clients may keep their sessions, so they are not waited for.
    fn check_previous_holder_stopped(&self) -> Result<(), AcquireError> {
        if let Some(OtherHolder { entry, observed_at, .. }) = &self.other_holder
            && entry.value == Some(BASE64.encode(OWN_VALUE))
            && observed_at.elapsed() < self.args.ttl / 2
            && session::info(&self.cluster, &entry.session)?.is_some()
        {
            return Err(AcquireError::Temporary("its last holder is stopping its command".to_owned()));
        }
        Ok(())
    }

    /// Acquires the key, unless it has changed since it was read: a Consul semaphore may have taken it over. `version`
    /// is the modify index that was read, or `None` if the key did not exist.
    fn lock(&self, session: &Session, version: Option<u64>) -> Result<KvEntry, AcquireError> {
        let check = if version.is_some() { "check-index" } else { "check-not-exists" };
        let key = &self.key;
        let value = BASE64.encode(OWN_VALUE);
        let operations = json!([
            { "KV": { "Verb": check, "Key": key, "Index": version } },
            { "KV": { "Verb": "lock", "Key": key, "Value": value, "Flags": LOCK_FLAGS, "Session": session.id } },
        ]);
        let request = Request::new(Method::Put, "/txn").body(operations.to_string());
        let response = self.cluster.send(&request, Some(409))?;
        let Ok(outcome) = serde_json::from_slice::<Value>(&response.body) else {
            return Err(AcquireError::Permanent(String::from_utf8_lossy(&response.body).into_owned()));
        };
        let result = outcome["Results"].as_array().and_then(|results| results.last());
        if let Some(entry) = result.and_then(|result| serde_json::from_value(result["KV"].clone()).ok()) {
            return Ok(entry);
        }
        let reason = outcome["Errors"][0]["What"].as_str().unwrap_or("the attempt was refused");
        if is_invalid_session(reason) {
            session.mark_lost("its session has ended");
        }
        Err(AcquireError::Temporary(
            reason.strip_prefix(&format!("key {key:?}: ")).unwrap_or(reason).to_owned(),
        ))
    }

    /// Releases the key, which avoids the lock delay, and destroys the session.
    pub(super) fn release(&mut self) -> Result<(), RequestError> {
        let Some(session) = &self.session else { return Ok(()) };
        let release = Request::new(Method::Put, kv::path(&self.key))
            .parameter("release", Some(&session.id))
            .parameter("flags", Some(LOCK_FLAGS));
        let send = |request: &Request| {
            let send = || self.cluster.send(request, None).map(drop);
            send().or_else(|_| send()).or_else(|_| send())
        };
        let _ = send(&release);
        send(&Request::new(Method::Put, format!("/session/destroy/{}", session.id)))?;
        self.session = None;
        Ok(())
    }
}

/// Watches the key, and marks the lock as lost once the key is released, deleted or acquired again.
fn watch(cluster: &Failover, session: &Session, mut held: KvEntry) {
    loop {
        match read(cluster, &held.key, held.modify_index, QUERY_WAIT) {
            Ok(Some(entry)) if (&entry.session, entry.lock_index) == (&held.session, held.lock_index) => {
                held = entry;
            }
            Ok(_) => return session.mark_lost("its key was released or deleted"),
            Err(_) => std::thread::sleep(RETRY_PAUSE),
        }
    }
}
