//! Consul's blocking queries: reads in the requested consistency mode that can wait until their result changes.

use autopilot_node::read::{self, with_source};
use autopilot_operator::http::{ApiError, Call, Reply};
use rand::RngExt;
use tokio::sync::watch;

use super::service::Service;

/// Serves a read. `query` returns the response and its index. `index_of` returns only that index, and runs whenever
/// `changed` fires.
pub(super) async fn read(
    service: &Service,
    call: &Call,
    mut changed: watch::Receiver<u64>,
    query: impl Fn() -> Result<(Reply, u64), ApiError>,
    index_of: impl Fn() -> Result<u64, ApiError>,
) -> Result<Reply, ApiError> {
    let blocking = call.params.blocking()?;
    let consistency = call.params.consistency()?;
    let query = || {
        let result = query();
        service.store.check_keys().map_err(|text| ApiError::Unavailable(text.to_owned())).and(result)
    };
    let read = || async {
        service.store.wait_for_restore().await;
        read::read(service.node.raft(), consistency, &query).await
    };
    changed.borrow_and_update();
    // A snapshot restore can lower the indexes, so it always ends the wait.
    let restore_count = service.store.restore_count();
    let ((reply, index), read_method) = read().await?;
    let Some(blocking) = blocking.filter(|blocking| index <= blocking.index) else {
        return Ok(with_source(reply, consistency, read_method));
    };
    // It may be large, or hold a view of the keys.
    drop(reply);
    let _permit = service.node.operator().blocking_queries().try_acquire().map_err(|_| {
        ApiError::Busy("too many blocking queries; retry later or use another server".to_owned())
    })?;
    // Jitter of up to 1/16 of the wait, as in Consul, spreads out clients that started together.
    let jitter = blocking.wait.mul_f64(rand::rng().random_range(0.0..1.0 / 16.0));
    let deadline = tokio::time::Instant::now() + blocking.wait + jitter;
    loop {
        tokio::select! {
            change = changed.changed() => {
                service.store.wait_for_restore().await;
                // Anything applied after a fresh read has a higher index than that read.
                let restored = service.store.restore_count() != restore_count;
                if change.is_err() || restored || index_of()? > blocking.index {
                    let (reply, _) = query()?;
                    return Ok(with_source(reply, consistency, read_method));
                }
            }
            () = tokio::time::sleep_until(deadline) => {
                let ((reply, _), read_method) = read().await?;
                return Ok(with_source(reply, consistency, read_method));
            }
            () = service.node.stopping() => {
                return Err(ApiError::Unavailable("this server is shutting down".to_owned()));
            }
        }
    }
}
