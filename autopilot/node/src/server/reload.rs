//! Reloads settings while the server runs. A reload applies all of them or none, and never weakens the security
//! posture.

use std::fmt::{Debug, Display};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use raft::internals::current_keys;
use raft::transport::tls::Keyring;
use raft::{ReloadError, ReloadableConfig};

use crate::config::{AgentConfig, Layer, RaftTls, ServerConfig, Setup};
use crate::maintenance::backup::schedule::Schedule;
use crate::network::security::certificates::{Certificates, LoadedCertificates, TlsConfig};
use crate::network::security::chain::date;
use crate::network::security::cluster_key::KeyConfig;
use crate::server::log::Logger;
use crate::server::monitor::SecurityMonitor;
use crate::system::tasks::spawn_blocking;

fn refused(reason: impl Display) -> ReloadError {
    ReloadError::Refused { reason: reason.to_string() }
}

pub(crate) fn log_refusal(error: &dyn Display) {
    tracing::error!("configuration reload failed, nothing was changed: {error}");
}

#[derive(Debug)]
pub(crate) struct Reloader {
    /// The configuration that the server started with.
    pub(super) started: ServerConfig,
    /// The sources of the settings, such as arguments and files, which a reload reads again.
    pub(super) layers: Vec<Layer>,
    pub(crate) shutdown_wait: Mutex<Option<Duration>>,
    pub(super) monitor: Arc<SecurityMonitor>,
    pub(super) schedule: Arc<Schedule>,
    pub(crate) logger: Option<Arc<dyn Logger>>,
}

impl Reloader {
    /// Reads the arguments and files that the server was started from, and applies them.
    pub(crate) fn reread(&self) -> BoxFuture<'_, Result<(), ReloadError>> {
        Box::pin(async {
            if !self.layers.iter().any(|layer| matches!(layer, Layer::Arguments(_))) {
                return Err(refused("this server was not started from arguments or a configuration file"));
            }
            let layers = self.layers.clone();
            let loaded = spawn_blocking(move || Setup::load(layers)).await.map_err(refused)?;
            let setup = loaded.map_err(refused)?;
            setup.warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
            self.apply(&setup.config, Some(setup.resolve())).await
        })
    }

    fn fixed_settings_changed(&self, new: &ServerConfig) -> impl Iterator<Item = &'static str> {
        let changes = [
            ("cluster_name", new.cluster_name != self.started.cluster_name),
            ("memory_budget_mib", new.memory_budget() != self.started.memory_budget()),
            ("log_json", new.log_json != self.started.log_json),
            ("http_names", new.security.http_names != self.started.security.http_names),
            ("modes", new.modes != self.started.modes),
            ("fast_repair", new.fast_repair() != self.started.fast_repair()),
            ("check_interval", new.check_interval() != self.started.check_interval()),
        ];
        changes.into_iter().filter_map(|(key, differs)| differs.then_some(key))
    }

    /// Checks everything, then applies it. Without `settings`, tokens, keys and certificates stay as they are.
    pub(crate) async fn apply(
        &self,
        config: &AgentConfig,
        settings: Option<ServerConfig>,
    ) -> Result<(), ReloadError> {
        let monitor = &self.monitor;
        let _reloading = monitor.security.reloading.lock().await;
        let mut needs_restart = restart_required_for(&self.started.base, config);
        let mut certificates = Vec::new();
        if let Some(settings) = &settings {
            let identity = |tls: &TlsConfig| (tls.name.clone(), tls.optional);
            let running =
                monitor.security.certificates.as_ref().map(|running| identity(&running.current().config));
            if running != settings.security.tls.as_ref().map(identity) {
                needs_restart.push("tls");
            }
            needs_restart.extend(self.fixed_settings_changed(settings));
            let (monitor, settings) = (Arc::clone(monitor), settings.clone());
            let checked = spawn_blocking(move || check_security(&monitor, &settings));
            certificates = checked.await.map_err(refused)??;
        }
        let before = monitor.raft.reloadable_config();
        let mut requested = ReloadableConfig::from(&config.raft);
        if self.started.base.raft.lease_reads && requested.election_timeout != before.election_timeout {
            // The promise on which leases rest is stored at the start.
            requested.election_timeout = before.election_timeout;
            needs_restart.push("raft.election_timeout");
            if config.raft.validate().is_ok() && requested.applied_to(&config.raft).validate().is_err() {
                requested.heartbeat_interval = before.heartbeat_interval;
                needs_restart.push("raft.heartbeat_interval");
            }
        }
        let mut changed = changes(&before, &requested);
        if !changed.is_empty() {
            // The last step that a setting can make fail.
            monitor.raft.reload_config(requested).await?;
        }
        if let Some(key) = settings.as_ref().and_then(|settings| settings.security.cluster_key.as_ref()) {
            changed.extend(replace_keys(&monitor.security.keyring, key)?);
        }
        for (running, loaded) in certificates {
            changed.push(format!("the certificate expires on {}", date(loaded.expires)));
            running.replace(loaded);
        }
        if let Some(ServerConfig { security, gossip, shutdown_wait, backup, .. }) = settings {
            let replaced = [
                (
                    std::mem::replace(&mut *self.shutdown_wait.lock(), shutdown_wait) != shutdown_wait,
                    "shutdown_wait changed",
                ),
                (self.schedule.configure(backup), "backup settings changed"),
                (monitor.security.replace_tokens(security.tokens), "tokens changed"),
                (monitor.security.limits.renew(security.limits), "limits changed"),
                (monitor.members.set_keyring(gossip), "gossip keys changed"),
            ];
            changed.extend(
                replaced.into_iter().filter(|(differs, _)| *differs).map(|(_, text)| text.to_owned()),
            );
            let (posture, data_dir) = (monitor.posture(), self.started.base.data_dir.clone());
            let _ = spawn_blocking(move || posture.record(&data_dir)).await;
        }
        if self.logger.as_ref().is_some_and(|logger| logger.set_level(config.log_level)) {
            changed.push(format!("log_level is {:?}", config.log_level).to_lowercase());
        }
        let (changed, needs_restart) = (changed.join(", "), needs_restart.join(", "));
        match (changed.is_empty(), needs_restart.is_empty()) {
            (true, true) => tracing::info!("reloaded the configuration: no changes"),
            (false, true) => tracing::info!("reloaded the configuration: {changed}"),
            (true, false) => {
                tracing::warn!("reloaded the configuration; restart required for: {needs_restart}");
            }
            (false, false) => {
                tracing::warn!(
                    "reloaded the configuration: {changed}; restart required for: {needs_restart}"
                );
            }
        }
        Ok(())
    }
}

/// Activates the cluster keys, and describes them if they have changed.
fn replace_keys(keyring: &Keyring, key: &KeyConfig) -> Result<Option<String>, ReloadError> {
    let before = current_keys(keyring);
    keyring.replace(&key.keys, key.plaintext()).map_err(refused)?;
    let keys = current_keys(keyring);
    if (keys.ids(), keys.plaintext()) == (before.ids(), before.plaintext()) {
        return Ok(None);
    }
    let plain = format!("{:?}", key.plain).to_lowercase();
    Ok(Some(format!("the cluster keys are {} with cluster_key_plain = {plain}", keys.ids().join(" and "))))
}

/// Refuses weaker security, and loads the certificates that have changed. Blocks.
fn check_security(
    monitor: &SecurityMonitor,
    settings @ ServerConfig { base: config, security, .. }: &ServerConfig,
) -> Result<Vec<(Arc<Certificates>, LoadedCertificates)>, ReloadError> {
    let raft_tls = config.raft_tls_config().map_err(refused)?;
    if let Some(weaker) = settings.posture().weaker_than(&monitor.posture()) {
        return Err(refused(format!(
            "a reload never weakens security, and in the new settings {weaker}; if that is intended, restart the server with insecure. To revoke the last token, replace it with a new one"
        )));
    }
    settings.check_one_source_of_tls().map_err(refused)?;
    if let Err(error) = settings.check_exposure() {
        tracing::warn!("a start with these settings would be refused: {error}");
    }
    let running = current_keys(&monitor.security.keyring);
    match &security.cluster_key {
        Some(_) if monitor.security.all_certificates().next().is_some() => {
            return Err(refused(
                "a change from certificates to a cluster key needs a restart of all servers",
            ));
        }
        Some(key) if monitor.has_peers() => key.check_step_from(&running).map_err(refused)?,
        // Its peers may already use the key.
        None if running.plaintext().is_some() => {
            return Err(refused("removing cluster_key_file needs a restart"));
        }
        _ => {}
    }
    // Newly configured TLS takes effect only at a restart. Until then, no certificate authenticates this server.
    let mut effective = security.clone();
    effective.tls = effective.tls.filter(|_| monitor.security.certificates.is_some());
    let tokens = monitor.security.tokens();
    if !tokens.is_enabled() || tokens.server_token.is_some() {
        effective.check_server_identity(monitor.has_peers() || config.expects_peers()).map_err(refused)?;
    }
    let mut changed = Vec::new();
    for (running, requested) in [
        (&monitor.security.certificates, security.tls.clone()),
        (&monitor.security.raft_certificates, raft_tls),
    ] {
        match (running, requested) {
            (Some(running), Some(requested)) => {
                let loaded = running.prepare(requested, monitor.has_peers()).map_err(refused)?;
                changed.extend(loaded.map(|loaded| (Arc::clone(running), loaded)));
            }
            (None, Some(requested)) => {
                drop(Certificates::load(requested, monitor.raft.id().clone()).map_err(refused)?);
            }
            (_, None) => {}
        }
    }
    Ok(changed)
}

fn changes(before: &ReloadableConfig, new: &ReloadableConfig) -> Vec<String> {
    let mut changed = Vec::new();
    let mut compare = |name: &str, before: &dyn Debug, new: &dyn Debug| {
        let (before, new) = (format!("{before:?}"), format!("{new:?}"));
        if before != new {
            changed.push(format!("raft.{name} is {new} and was {before}"));
        }
    };
    let ReloadableConfig {
        heartbeat_interval,
        election_timeout,
        snapshot_threshold,
        snapshot_interval,
        snapshot_threshold_bytes,
        trailing_logs,
    } = before;
    compare("heartbeat_interval", heartbeat_interval, &new.heartbeat_interval);
    compare("election_timeout", election_timeout, &new.election_timeout);
    compare("snapshot_threshold", snapshot_threshold, &new.snapshot_threshold);
    compare("snapshot_interval", snapshot_interval, &new.snapshot_interval);
    compare("snapshot_threshold_bytes", snapshot_threshold_bytes, &new.snapshot_threshold_bytes);
    compare("trailing_logs", trailing_logs, &new.trailing_logs);
    changed
}

/// Returns the changed settings that take effect only after a restart.
fn restart_required_for(started: &AgentConfig, new: &AgentConfig) -> Vec<&'static str> {
    // Destructure exhaustively, so that a new field must be classified.
    let AgentConfig {
        node_name,
        node_id,
        data_dir,
        advertise,
        raft_addr,
        http_addr,
        gossip_addr,
        bootstrap_expect,
        join,
        zone,
        read_replica,
        meta,
        datacenter,
        promoter,
        log_level: _,
        autopilot,
        update_interval,
        reconcile_interval,
        raft,
        raft_tls,
    } = started;
    // What can be reloaded is left out of the comparison.
    let new_raft = ReloadableConfig::from(raft).applied_to(&new.raft);
    let different = |before: &dyn Debug, new: &dyn Debug| format!("{before:?}") != format!("{new:?}");
    let raft_identity = |tls: &RaftTls| (tls.files().is_some(), tls.name.clone(), tls.ids);
    let all = [
        ("node_name", different(node_name, &new.node_name)),
        ("node_id", different(node_id, &new.node_id)),
        ("data_dir", different(data_dir, &new.data_dir)),
        ("advertise", different(advertise, &new.advertise)),
        ("raft_addr", different(raft_addr, &new.raft_addr)),
        ("http_addr", different(http_addr, &new.http_addr)),
        ("gossip_addr", different(gossip_addr, &new.gossip_addr)),
        ("bootstrap_expect", different(bootstrap_expect, &new.bootstrap_expect)),
        ("join", different(join, &new.join)),
        ("zone", different(zone, &new.zone)),
        ("read_replica", different(read_replica, &new.read_replica)),
        ("meta", different(meta, &new.meta)),
        ("datacenter", different(datacenter, &new.datacenter)),
        ("promoter", different(promoter, &new.promoter)),
        ("autopilot.update_interval", different(update_interval, &new.update_interval)),
        ("autopilot.reconcile_interval", different(reconcile_interval, &new.reconcile_interval)),
        ("raft.lease_reads", different(raft, &new_raft)),
        ("raft.tls", different(&raft_identity(raft_tls), &raft_identity(&new.raft_tls))),
    ];
    if different(autopilot, &new.autopilot) {
        tracing::warn!(
            "the cluster-wide settings in [autopilot] apply only at bootstrap; change them with: autopilot operator \
             autopilot set-config"
        );
    }
    all.into_iter().filter(|(_, different)| *different).map(|(key, _)| key).collect()
}
