//! The library, as a program of one's own uses it.

use std::time::Duration;

use autopilot::{Cluster, ClusterError, EventKind};
use autopilot_etcd::{EtcdCluster, Options, Settings, Watcher, WatcherMode};
use base64::prelude::*;
use live_tests::wait;
use serde_json::json;
use tokio::runtime::Runtime;

use super::members::Etcd;

pub(super) fn adapter(etcd: &Etcd) -> EtcdCluster {
    let mut options = Options::new([&etcd.members[0].client]);
    options.timeout = Duration::from_secs(1);
    EtcdCluster::new(options).unwrap()
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_change_is_refused_when_somebody_else_has_changed_the_members() {
    let etcd = Etcd::of_three();
    let (runtime, adapter) = (Runtime::new().unwrap(), adapter(&etcd));
    let view = wait("a view", || runtime.block_on(adapter.view()).map_err(|error| error.to_string()));
    etcd.add();
    wait("a refusal", || match runtime.block_on(adapter.remove_server(view.id.clone(), None)) {
        Err(ClusterError::ConfigurationMoved { index }) if index > view.configuration_index => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
#[ignore = "slow: runs etcd"]
fn a_watcher_that_has_lost_the_lock_unawares_changes_nothing() {
    let mut etcd = Etcd::of_three();
    etcd.add();
    let mut settings = Settings::default();
    settings.act_as = Some("this test".to_owned());
    (settings.config.server_stabilization_time, settings.intervals.reconcile) =
        (Duration::ZERO, Duration::ZERO);
    let (runtime, mut watcher) = (Runtime::new().unwrap(), Watcher::new(adapter(&etcd), settings));
    wait("the lock", || match runtime.block_on(watcher.poll()) {
        Ok(report) if report.duty == WatcherMode::Acting => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // Its lease lives on, and its autopilot runs on without another look.
    etcd.insist(0, "kv/put", &json!({ "key": BASE64_STANDARD.encode("/autopilot/lock"), "value": "YQ==" }));
    etcd.start(3, 4, "existing");
    wait("a refusal", || {
        let mut failed = watcher.events().into_iter().filter(|event| event.what == EventKind::Failed);
        failed
            .find(|event| event.reason.to_string().contains("does not hold the lock"))
            .ok_or_else(|| etcd.listed_by(0))
    });
    assert_eq!(etcd.listed_by(0), "n0 n1 n2 (n3)");
}
