//! Uses the etcd adapter as a library.

use std::time::Duration;

use autopilot::{Cluster, ClusterError, EventKind};
use autopilot_etcd::{EtcdCluster, Options, Settings, Watcher, WatcherMode};
use base64::prelude::*;
use live_tests::wait_for;
use serde_json::json;
use tokio::runtime::Runtime;

use super::members::Etcd;

pub(super) fn adapter(etcd: &Etcd) -> EtcdCluster {
    let mut options = Options::new([&etcd.members[0].client]);
    options.timeout = Duration::from_secs(1);
    EtcdCluster::new(options).unwrap()
}

#[test]
#[ignore = "needs etcd"]
fn change_is_refused_after_concurrent_membership_change() {
    let etcd = Etcd::with_three_voters();
    let (runtime, adapter) = (Runtime::new().unwrap(), adapter(&etcd));
    let view =
        wait_for("the cluster state", || runtime.block_on(adapter.view()).map_err(|error| error.to_string()));
    etcd.add_learner();
    wait_for("a refusal", || match runtime.block_on(adapter.remove_server(view.id.clone(), None)) {
        Err(ClusterError::ConfigurationMoved { index }) if index > view.configuration_index => Ok(()),
        other => Err(format!("{other:?}")),
    });
}

#[test]
#[ignore = "needs etcd"]
fn watcher_that_lost_its_lock_changes_nothing() {
    let mut etcd = Etcd::with_three_voters();
    etcd.add_learner();
    let mut settings = Settings::default();
    settings.act_as = Some("this test".to_owned());
    settings.config.server_stabilization_time = Duration::ZERO;
    settings.intervals.reconcile = Duration::ZERO;
    let runtime = Runtime::new().unwrap();
    let mut watcher = Watcher::new(adapter(&etcd), settings);
    wait_for("the lock", || match runtime.block_on(watcher.poll()) {
        Ok(report) if report.duty == WatcherMode::Acting => Ok(()),
        other => Err(format!("{other:?}")),
    });
    // Overwrite the lock key. The watcher's lease stays valid, and its autopilot keeps running without another poll.
    etcd.call_until_ok(
        0,
        "kv/put",
        &json!({ "key": BASE64_STANDARD.encode("/autopilot/lock"), "value": "YQ==" }),
    );
    // Start the learner n3 as one of four members, so that the watcher tries to promote it.
    etcd.start(3, 4, "existing");
    wait_for("a refusal", || {
        let mut failed = watcher.events().into_iter().filter(|event| event.what == EventKind::Failed);
        failed
            .find(|event| event.reason.to_string().contains("does not hold the lock"))
            .ok_or_else(|| etcd.member_list(0))
    });
    assert_eq!(etcd.member_list(0), "n0 n1 n2 (n3)");
}
