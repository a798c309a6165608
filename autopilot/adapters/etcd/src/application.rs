//! An [`ApplicationIntegration`] backed by etcd itself. It keeps the ledger in an etcd key, shared by all watchers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use autopilot::capacity::CapacityConfig;
use autopilot::ledger::{Ledger, StoredLedger};
use autopilot::{ApplicationError, ApplicationIntegration, Config, Event, KnownServer, State};
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::advice::ready_learner;
use crate::cluster::EtcdCluster;

/// The key of the ledger. Its value is a line with a Unix timestamp in seconds, followed by the ledger.
pub(crate) const LEDGER_KEY: &str = "/autopilot/ledger";
/// The maximum clock skew between two watchers.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(2);

/// The integration for one autopilot instance. It stores the ledger only if `is_active`, that is, while its watcher
/// holds the lock.
pub(crate) struct Application {
    pub(crate) cluster: Arc<EtcdCluster>,
    pub(crate) config: Config,
    pub(crate) wanted_servers: Option<usize>,
    pub(crate) is_active: bool,
    pub(crate) events: mpsc::Sender<Event>,
    /// The ledger that this instance last wrote to etcd.
    pub(crate) stored: Mutex<Option<Arc<Ledger>>>,
    /// Whether a learner is ready to replace a voter that is down.
    pub(crate) awaits_learner: AtomicBool,
}

fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}

#[async_trait]
impl ApplicationIntegration for Application {
    async fn config(&self) -> Option<Config> {
        Some(self.config.clone())
    }

    /// etcd takes no new member until the learner has replaced the voter, so none is asked for.
    async fn capacity_config(&self) -> CapacityConfig {
        let mut config = CapacityConfig::default();
        config.wanted_servers = self.wanted_servers;
        match self.awaits_learner.load(Ordering::Relaxed) {
            true => config.with_missing_after(Duration::MAX),
            false => config,
        }
    }

    async fn notify_state(&self, state: &Arc<State>) {
        let awaits = state.healthy_voters_count() < state.voters.len() && ready_learner(state).is_some();
        self.awaits_learner.store(awaits, Ordering::Relaxed);
    }

    async fn known_servers(&self) -> Result<Vec<KnownServer>, ApplicationError> {
        Ok(self.cluster.known_servers().await?)
    }

    async fn notify_events(&self, events: &[Event]) {
        for event in events {
            // Events are dropped if the caller does not drain the queue.
            let _ = self.events.try_send(event.clone());
        }
    }

    async fn load_ledger(&self) -> Result<Option<StoredLedger>, ApplicationError> {
        let Some(entry) = self.cluster.status().await?.leader()?.get(LEDGER_KEY).await? else {
            return Ok(None);
        };
        let text = String::from_utf8_lossy(&entry.value()).into_owned();
        let (stored_at, ledger) = text.split_once('\n').unwrap_or_default();
        // Fail here on a corrupt ledger. Otherwise autopilot would pause until an operator resumes it, and a watcher
        // has no command for resuming.
        Ledger::decode(ledger.as_bytes())
            .map_err(|error| format!("{error}; delete the key {LEDGER_KEY} to go on without it"))?;
        let age = stored_at
            .parse()
            .ok()
            .and_then(|stored_at| (unix_time() + CLOCK_SKEW_MAX).checked_sub(Duration::from_secs(stored_at)));
        // `age` is an upper bound on the ledger's age, and `age_min` a lower bound. An unknown age is reported as above
        // `AGE_MAX`, so that autopilot does not import the health history.
        Ok(Some(StoredLedger {
            ledger: ledger.into(),
            age: age.unwrap_or(Ledger::AGE_MAX * 2),
            age_min: age.unwrap_or_default().saturating_sub(CLOCK_SKEW_MAX * 2),
        }))
    }

    async fn store_ledger(&self, ledger: &Arc<Ledger>) -> Result<(), ApplicationError> {
        let Some(lock) = self.cluster.lock.as_ref().filter(|_| self.is_active) else { return Ok(()) };
        // Skip a write that would only update health history: by default etcd keeps every value that a key ever had,
        // until its disk quota is used up.
        if self.stored.lock().as_ref().is_some_and(|stored| ledger.adds_only_health_to(stored)) {
            return Ok(());
        }
        let value = [format!("{}\n", unix_time().as_secs()).into_bytes(), ledger.encode()].concat();
        lock.put(self.cluster.status().await?.leader()?, LEDGER_KEY, &value).await?;
        *self.stored.lock() = Some(Arc::clone(ledger));
        Ok(())
    }
}
