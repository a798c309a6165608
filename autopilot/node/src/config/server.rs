//! The complete settings of a server. Every public way to configure one ends here.

use std::time::Duration;

use autopilot_operator::duration::Span;
use autopilot_operator::settings::Policy;

use super::agent::AgentConfig;
use super::backup::BackupConfig;
use super::error::ConfigError;
use super::extra::ExtraFile;
use super::modes::ModesConfig;
use super::name::check_name;
use super::security::SecurityConfig;
use crate::network::gossip::{KeyError, Keyring};

const CHECK_INTERVAL: Duration = Duration::from_secs(30);
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(1500);
const CHECK_INTERVAL_MAX: Duration = Duration::from_secs(24 * 3600);
const MEMORY_BUDGET_MIB: usize = 64;

/// A new setting goes here: [`AgentConfig`] is public and exhaustive, so it cannot grow.
#[derive(Clone, Debug, Default)]
pub(crate) struct ServerConfig {
    pub(crate) base: AgentConfig,
    /// The initial policy of a cluster that this server bootstraps.
    pub(crate) policy: Policy,
    pub(crate) gossip: Keyring,
    pub(crate) security: SecurityConfig,
    pub(crate) log_json: bool,
    /// Keeps a server without data out of clusters with another name.
    pub(crate) cluster_name: Option<String>,
    /// How long a shutdown waits for a moment at which stopping this server is safe for the quorum.
    pub(crate) shutdown_wait: Option<Duration>,
    /// Whether damaged data is replaced at the start; `None` leaves it to the program.
    pub(crate) repair_at_start: Option<bool>,
    pub(crate) backup: Option<BackupConfig>,
    pub(crate) modes: ModesConfig,
    pub(super) fast_repair: Option<bool>,
    pub(super) check_interval: Option<Duration>,
    pub(super) memory_budget_mib: Option<usize>,
    pub(super) below_meta: Vec<String>,
}

impl ServerConfig {
    /// Reads the files that the settings name.
    pub(super) fn new(base: AgentConfig, file: ExtraFile) -> Result<Self, ConfigError> {
        file.keys.cluster_name.iter().try_for_each(|name| check_name("cluster_name", name))?;
        let check_interval = file.keys.check_interval.map(|Span(interval)| interval);
        if check_interval
            .is_some_and(|interval| !(CHECK_INTERVAL_MIN..=CHECK_INTERVAL_MAX).contains(&interval))
        {
            return Err(ConfigError::Value {
                key: "check_interval",
                message: "must be from 1.5s to 24h".to_owned(),
            });
        }
        if file.keys.memory_budget_mib.is_some_and(|mib| !(16..=2048).contains(&mib)) {
            return Err(ConfigError::Value {
                key: "memory_budget_mib",
                message: "must be from 16 to 2048".to_owned(),
            });
        }
        let mut gossip = file.gossip.keyring()?;
        let security = file.security.validate()?;
        if let Some(cluster_key) = &security.cluster_key {
            let invalid =
                |error: KeyError| ConfigError::Value { key: "gossip.keys", message: error.to_string() };
            gossip = cluster_key.gossip(&gossip).map_err(invalid)?;
        }
        Ok(Self {
            base,
            policy: file.policy.policy,
            gossip,
            security,
            log_json: file.keys.log_json.unwrap_or(false),
            cluster_name: file.keys.cluster_name,
            shutdown_wait: file.keys.shutdown_wait.map(|Span(wait)| wait),
            repair_at_start: file.keys.repair_at_start,
            fast_repair: file.keys.fast_repair,
            check_interval,
            memory_budget_mib: file.keys.memory_budget_mib,
            backup: file.keys.backup.validate()?,
            modes: file.keys.modes.validate()?,
            below_meta: file.below_meta,
        })
    }

    /// Describes the settings that are valid, but unlikely to do what was meant.
    pub(crate) fn warnings(&self) -> Vec<String> {
        let tags = [&self.base.autopilot.redundancy_zone_tag, &self.base.autopilot.upgrade_version_tag];
        let misplaced = self.below_meta.iter().filter(|key| !tags.contains(key)).map(|key| {
            format!("{key} is below [meta], so it is only metadata; if it is meant as a setting, move it to the top of the file")
        });
        misplaced.chain(self.security.tokens.warnings()).collect()
    }

    /// In bytes.
    pub(crate) fn memory_budget(&self) -> usize {
        self.memory_budget_mib.unwrap_or(MEMORY_BUDGET_MIB) << 20
    }

    pub(crate) fn fast_repair(&self) -> bool {
        self.fast_repair.unwrap_or(true)
    }

    pub(crate) fn check_interval(&self) -> Duration {
        let implied =
            self.base.reconcile_interval.saturating_mul(3).clamp(CHECK_INTERVAL_MIN, CHECK_INTERVAL);
        self.check_interval.unwrap_or(implied)
    }

    /// Returns `check_interval`, if `reconcile_interval` has moved it from its default.
    pub(crate) fn implied_check_interval(&self) -> Option<Duration> {
        Some(self.check_interval()).filter(|it| self.check_interval.is_none() && *it != CHECK_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use crate::config::Setup;

    fn effective(settings: &Value) -> (bool, u64, bool) {
        let config = Setup::from_settings(settings).expect("valid").resolve();
        (config.fast_repair(), config.check_interval().as_secs(), config.implied_check_interval().is_some())
    }

    #[test]
    fn reconcile_interval_decides_only_a_check_interval_that_is_not_set() {
        assert_eq!(effective(&json!({})), (true, 30, false));
        let [short, long] = ["2s", "1h"].map(|interval| json!({ "reconcile_interval": interval }));
        assert_eq!(effective(&json!({ "autopilot": short })), (true, 6, true));
        assert_eq!(effective(&json!({ "autopilot": long })), (true, 30, false));
        assert_eq!(effective(&json!({ "autopilot": short, "check_interval": "1m" })), (true, 60, false));
        assert_eq!(effective(&json!({ "fast_repair": false })), (false, 30, false));
    }

    #[test]
    fn mode_is_one_of_its_names() {
        let setup = |name| Setup::from_settings(&json!({ "modes": { "voter_floor": name } }));
        let floor = setup("stable-size").expect("valid").resolve().modes.voter_floor;
        assert_eq!(floor, Some(autopilot::config::VoterFloor::StableSize));
        let error = setup("stable").expect_err("unknown").to_string();
        assert!(error.contains("stable-size, min-quorum"), "{error}");
    }

    #[test]
    fn only_likely_mistakes_get_a_warning() {
        let warnings =
            |settings: Value| Setup::from_settings(&settings).expect("valid").warnings().join("\n");
        let token = |prefix: &str| warnings(json!({ "token": [{ "name": "anonymous", "read": [prefix] }] }));
        for (prefix, cause) in
            [("app/*", "wildcard"), ("/app/", "slash"), ("app/,web/", "one prefix"), ("app/ ", "whitespace")]
        {
            assert!(token(prefix).contains(cause), "{prefix}");
        }
        assert_eq!(["", "app/", "my app/"].map(token), ["", "", ""]);
        for key in ["data_dir", "cluster_name"] {
            assert!(warnings(json!({ "meta": { key: "a" } })).starts_with(key));
        }
        let meta = json!({ "rack": "a", "zone": "b", "backup": "daily" });
        assert_eq!(warnings(json!({ "meta": meta, "autopilot": { "redundancy_zone_tag": "zone" } })), "");
        let error =
            Setup::from_settings(&json!({ "meta": { "bootstrap_expect": 3 } })).expect_err("no string");
        assert!(error.to_string().contains("move it from [meta]"), "{error}");
    }

    #[test]
    fn check_interval_is_bounded() {
        for interval in ["0s", "25h"] {
            let error =
                Setup::from_settings(&json!({ "check_interval": interval })).expect_err("out of bounds");
            assert!(error.to_string().contains("from 1.5s to 24h"), "{error}");
        }
    }
}
