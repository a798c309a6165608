//! Lets the requests that a server has accepted finish before it stops.

use std::time::Duration;

use tokio::time::Instant;
use tokio_util::task::TaskTracker;

use crate::cluster::replica::Replica;
use crate::cluster::status::Status;

const TIMEOUT: Duration = Duration::from_secs(10);
/// How long requests wait for a server that cannot serve them, unless elections take longer.
const OUTAGE_MAX: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Closes the HTTP port and waits for its `requests`, and then for the application's other proposals and reads.
pub(super) async fn run(replica: &Replica, requests: &TaskTracker) {
    replica.closing.cancel();
    let finish = async {
        // A handler may still make new calls.
        requests.wait().await;
        let _no_calls = replica.calls.write().await;
        replica.halted.cancel();
    };
    tokio::select! {
        () = finish => {}
        () = replica.halted.cancelled() => {}
        () = cannot_serve(replica) => {}
        () = tokio::time::sleep(TIMEOUT) => tracing::warn!("stopping with requests that have not finished in {TIMEOUT:?}"),
    }
}

/// Resolves once waiting is futile, as when all servers are stopped at once.
async fn cannot_serve(replica: &Replica) {
    let limit = OUTAGE_MAX.max(3 * replica.raft.reloadable_config().election_timeout);
    let mut served_at = Instant::now();
    while served_at.elapsed() < limit {
        tokio::time::sleep(POLL_INTERVAL).await;
        if replica.raft.current_metrics().leader.is_some() && replica.status() == Status::Serving {
            served_at = Instant::now();
        }
    }
}
