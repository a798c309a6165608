//! Merges the sources of settings. Each layer overrides the settings that it sets, and keeps the rest.

use std::sync::Arc;

use super::agent::AgentConfig;
use super::error::ConfigError;
use super::extra::{ExtraArgs, ExtraFile};
use super::server::ServerConfig;
use super::settings::{self, AgentArgs, Settings};

/// The arguments of `autopilot agent` that are settings.
#[derive(Clone, Debug, Default)]
#[cfg_attr(feature = "cli", derive(clap::Args), command(mut_args = super::help::group))]
pub(crate) struct SetupArgs {
    #[cfg_attr(feature = "cli", command(flatten))]
    pub(crate) agent: AgentArgs,
    #[cfg_attr(feature = "cli", command(flatten))]
    pub(crate) extra: ExtraArgs,
}

#[derive(Clone, Debug)]
pub(crate) enum Layer {
    /// The command-line flags, and the configuration file that they name and override. Each load reads the file again.
    Arguments(Arc<SetupArgs>),
    /// Settings in the form of a configuration file, but given as a value.
    Values(Arc<(Settings, ExtraFile)>),
    /// A configuration before and after the program changed it.
    Changes(Arc<(AgentConfig, AgentConfig)>),
}

/// Applies the layers to the defaults, from the lowest to the highest. Does not validate the [`AgentConfig`].
pub(super) fn merge(layers: &[Layer]) -> Result<ServerConfig, ConfigError> {
    let mut config = AgentConfig::default();
    let mut extra = ExtraFile::default();
    let no_arguments = SetupArgs::default();
    for layer in layers {
        let ((file, file_extra), args) = match layer {
            Layer::Arguments(args) => (
                args.agent.config.as_deref().map(settings::read_file).transpose()?.unwrap_or_default(),
                &**args,
            ),
            Layer::Values(values) => ((**values).clone(), &no_arguments),
            Layer::Changes(changes) => {
                apply_changes(&mut config, &changes.0, &changes.1);
                continue;
            }
        };
        config.apply(file, &file_extra, &args.agent)?;
        extra = extra.overridden_by(file_extra).overridden_by_flags(&args.extra);
    }
    ServerConfig::new(config, extra)
}

/// Copies each listed field that differs. The pattern is exhaustive, so a new field must be listed.
macro_rules! copy_changed {
    ($type:path, $target:expr, $before:expr, $after:expr, [$($field:ident),*] $(, nested: $($nested:ident),*)?) => {{
        use $type as Type;
        let Type { $($field,)* $($($nested: _,)*)? } = $after;
        $(if *$field != $before.$field {
            $target.$field.clone_from($field);
        })*
    }};
}

/// Copies the settings that the program changed between `before` and `after` into `config`.
fn apply_changes(config: &mut AgentConfig, before: &AgentConfig, after: &AgentConfig) {
    copy_changed!(AgentConfig, config, before, after, [
        node_name, node_id, data_dir, advertise, raft_addr, http_addr, gossip_addr, bootstrap_expect, join, zone,
        read_replica, datacenter, promoter, log_level, update_interval, reconcile_interval
    ], nested: meta, autopilot, raft, raft_tls);
    config.meta.retain(|key, _| after.meta.contains_key(key) || !before.meta.contains_key(key));
    let changed = after.meta.iter().filter(|(key, value)| before.meta.get(*key) != Some(value));
    config.meta.extend(changed.map(|(key, value)| (key.clone(), value.clone())));
    copy_changed!(
        autopilot_operator::settings::AutopilotSettings,
        config.autopilot,
        before.autopilot,
        &after.autopilot,
        [
            cleanup_dead_servers,
            last_contact_threshold,
            max_trailing_logs,
            min_quorum,
            server_stabilization_time,
            redundancy_zone_tag,
            disable_upgrade_migration,
            upgrade_version_tag,
            health,
            removal,
            changes
        ]
    );
    copy_changed!(
        raft::Config,
        config.raft,
        before.raft,
        &after.raft,
        [
            heartbeat_interval,
            election_timeout,
            leader_lease_timeout,
            pre_vote,
            append_entries_max,
            append_bytes_max,
            inflight_max,
            inflight_bytes_max,
            log_bytes_max,
            lease_reads,
            clock_drift_permille,
            uncommitted_bytes_max,
            command_bytes_max,
            snapshot_threshold,
            snapshot_interval,
            snapshot_threshold_bytes,
            trailing_logs,
            snapshots_retained,
            proposal_queue,
            restore_on_start,
            shutdown_on_remove,
            disk_stall_limit,
            apply_stall_limit
        ]
    );
    copy_changed!(
        super::agent::RaftTls,
        config.raft_tls,
        before.raft_tls,
        &after.raft_tls,
        [cert, key, ca, name, ids]
    );
}
