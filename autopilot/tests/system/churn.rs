//! More servers come and go than autopilot keeps tombstones.

use std::time::Duration;

use autopilot::core::History;
use autopilot::{Cluster, EventKind};
use tokio::time::sleep;

use crate::support::fakes::{TERM, address, fail_over, fakes};
use crate::support::{id, sleep_secs};

/// Servers that come and go under new ids must not fill the table of overrides.
#[tokio::test(start_paused = true)]
async fn overrides_of_removed_servers_expire_with_tombstones() {
    let count = History::TOMBSTONES_MAX + 9;
    let (cluster, _, builder) = fakes(1, 0);
    let builder = builder.reconciliation(false);
    let autopilot = builder.start(TERM).await;
    autopilot.cordon("new", "not before its disk is checked").await.unwrap();
    for number in 0..count {
        // One at a time, because the cost of a round grows with the number of members.
        let name = &*format!("old{number}");
        cluster.add_nonvoter(id(name), address(name).into(), None).await.unwrap();
        autopilot.drain(name, "scaled down").await.unwrap();
        autopilot.remove_server(name).await.unwrap();
        sleep(Duration::from_millis(1)).await;
    }
    let overrides = autopilot.last_overrides();
    assert_eq!((overrides.cordoned.len(), overrides.drained.len()), (1, History::TOMBSTONES_MAX));
    assert!(!overrides.drained.contains_key(&id("old8")) && overrides.drained.contains_key(&id("old9")));
    let lifted = autopilot.audit().await.unwrap().iter().filter(|e| e.what == EventKind::Undrained).count();
    assert_eq!(lifted, 9, "each expired drain should be audited");
    sleep_secs(3).await;
    let next = fail_over(&cluster, &builder, &autopilot).await;
    assert_eq!(next.last_overrides().drained.len(), History::TOMBSTONES_MAX);
    let audit = next.audit().await.unwrap();
    assert!(
        audit.iter().all(|event| event.what != EventKind::DrainDone),
        "the first leader already reported the drains"
    );
    next.stop().await;
}
