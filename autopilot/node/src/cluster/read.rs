//! Reads with Consul's consistency modes, and the headers that say how fresh a response is.

use std::fmt;
use std::time::Duration;

use autopilot_operator::http::params::Consistency;
use autopilot_operator::http::{ApiError, Reply};
use raft::core::Role;
use raft::{Raft, ReadError};

use super::status::{self, Status};

/// Consul's header for the requested mode: `leader`, `consistent` or `stale`.
pub(crate) const EFFECTIVE_CONSISTENCY: &str = "x-consul-effective-consistency";
pub(crate) const LAST_CONTACT: &str = "x-consul-lastcontact";
/// The header that holds a [`ReadBy`].
pub const READ_BY: &str = "x-autopilot-read-by";

/// How a read was served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReadBy {
    /// Under the leader's lease, without a round trip.
    Lease,
    /// After a quorum confirmed the leader.
    ReadIndex,
    /// Through the log, like a write.
    Log,
    /// From the local state, unverified.
    Local,
}

impl fmt::Display for ReadBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Lease => "lease",
            Self::ReadIndex => "read-index",
            Self::Log => "log",
            Self::Local => "local",
        })
    }
}

/// Runs `query`, which reads the local state, unless that is known not to be the cluster's. Every read goes through
/// here.
pub(crate) fn local<T>(raft: &Raft, query: impl FnOnce() -> T) -> Result<T, ApiError> {
    check_sound(raft).map(|()| query())
}

pub(crate) fn check_sound(raft: &Raft) -> Result<(), ApiError> {
    let metrics = raft.current_metrics();
    match Status::of_data(&metrics) {
        // An operator may want to see the data of a conflict before choosing.
        Status::Serving | Status::Conflict { is_intact: true } => Ok(()),
        _ => Err(status::explain_data("this server", &metrics)
            .map_or_else(|| ReadError::Quarantined.into(), ApiError::Unavailable)),
    }
}

/// Fails on a server whose state is still being built: it would deny data that exists. A confirmed read needs no such
/// check.
pub(crate) fn check_has_state(raft: &Raft) -> Result<(), ApiError> {
    if raft.current_metrics().has_cluster_state {
        return Ok(());
    }
    check_sound(raft)?;
    Err(ApiError::Unavailable(
        "this server does not have the cluster's state yet; retry later or use another server".to_owned(),
    ))
}

/// Whether the local state is intact, but is not served because of a fence. An operator can still back it up.
pub(crate) fn is_only_fenced(raft: &Raft) -> bool {
    Status::of_data(&raft.current_metrics()) == Status::Fenced { is_intact: true }
}

/// Runs `query` once the state has the requested consistency. It may run twice; the last result is returned.
///
/// # Errors
/// No quorum confirms the read, a stale one finds no state of the cluster on this server, or `query` fails.
pub async fn read<T>(
    raft: &Raft,
    consistency: Consistency,
    query: impl Fn() -> Result<T, ApiError>,
) -> Result<(T, ReadBy), ApiError> {
    match consistency {
        Consistency::Stale => {
            check_has_state(raft)?;
            return Ok((local(raft, query)??, ReadBy::Local));
        }
        Consistency::Default => {
            let permission = raft.lease_read().await?;
            let result = local(raft, &query)??;
            // Check after the read: the process may have been paused, and another server may lead by now.
            if permission.is_valid() {
                let read_by = if permission.is_by_lease() { ReadBy::Lease } else { ReadBy::ReadIndex };
                return Ok((result, read_by));
            }
        }
        Consistency::Consistent => {}
    }
    raft.linearizable_read().await?;
    Ok((local(raft, query)??, ReadBy::ReadIndex))
}

/// Adds headers for the requested consistency and how the read was served.
pub fn with_source(reply: Reply, consistency: Consistency, read_by: ReadBy) -> Reply {
    let consistency = match consistency {
        Consistency::Default => "leader",
        Consistency::Consistent => "consistent",
        Consistency::Stale => "stale",
    };
    reply.with_header(EFFECTIVE_CONSISTENCY, consistency).with_header(READ_BY, read_by)
}

/// Adds headers that say how fresh the response is.
pub fn with_freshness(raft: &Raft, reply: Reply) -> Reply {
    let leader = raft.current_metrics().leader.is_some();
    reply.with_header("x-consul-knownleader", leader).with_header(LAST_CONTACT, staleness(raft).as_millis())
}

/// The age reported if it is unknown: about 292 years, as in Consul.
const AGE_MAX: Duration = Duration::from_nanos(i64::MAX.unsigned_abs());

/// Returns the local state's maximum age: zero on the leader, else the time since it last had all committed entries.
#[must_use]
pub fn staleness(raft: &Raft) -> Duration {
    let metrics = raft.current_metrics();
    match metrics.role {
        Role::Leader => Duration::ZERO,
        Role::Follower | Role::Candidate => {
            let age = metrics.fresh_as_of.map_or(AGE_MAX, |at| raft.now().since(at));
            age.max(Duration::from_millis(1))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;
    use std::task::{Context, Waker};
    use std::time::Duration;

    use raft::core::Role;
    use raft::storage::{MemoryLog, MemorySnapshots};
    use raft::transport::MemoryNetwork;
    use raft::{Config, Configuration, Executor, Server};

    use super::*;
    use crate::machine::{applier::Build, in_memory::MemoryStore, typed::TypedMachine};
    use crate::tests::Counter;

    async fn leader(lease_reads: bool) -> Raft {
        let store =
            MemoryStore::<Counter>::new(std::sync::Arc::default(), std::sync::Arc::default(), "".as_ref());
        let machine = TypedMachine::new(store, std::sync::Arc::default(), Build::default());
        let network = MemoryNetwork::new();
        let raft = Raft::builder("a", machine)
            .config(Config { lease_reads, ..Config::default() })
            .log_store(MemoryLog::new())
            .snapshots(MemorySnapshots::default())
            .transport(network.transport("a"))
            // Use no threads, or the paused clock would advance while waiting for them.
            .executor(Executor::tasks(|_| Duration::ZERO))
            .start()
            .await
            .expect("start");
        let only = Server::voter(raft.id().clone(), raft.address().clone());
        raft.bootstrap(Configuration::new(vec![only])).await.expect("a fresh cluster");
        let mut metrics = raft.metrics();
        let is_leader = metrics.wait_for(|metrics| metrics.role == Role::Leader && metrics.has_cluster_state);
        is_leader.await.expect("Raft is running");
        raft
    }

    /// Advances the paused clock at once.
    fn advance_clock(time: Duration) {
        let mut jump = pin!(tokio::time::advance(time));
        let _ = jump.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    }

    #[tokio::test(start_paused = true)]
    async fn each_consistency_mode_reports_its_source() {
        let raft = leader(true).await;
        for (consistency, read_by) in [
            (Consistency::Default, ReadBy::Lease),
            (Consistency::Consistent, ReadBy::ReadIndex),
            (Consistency::Stale, ReadBy::Local),
        ] {
            assert_eq!(read(&raft, consistency, || Ok(7)).await, Ok((7, read_by)), "{consistency:?}");
        }
        raft.shutdown().await;
        assert_eq!(read(&raft, Consistency::Stale, || Ok(7)).await, Ok((7, ReadBy::Local)));
        assert!(read(&raft, Consistency::Default, || Ok(7)).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn read_without_lease_uses_read_index() {
        let raft = leader(false).await;
        assert_eq!(read(&raft, Consistency::Default, || Ok(())).await, Ok(((), ReadBy::ReadIndex)));
        raft.shutdown().await;
    }

    #[tokio::test(start_paused = true)]
    async fn read_is_repeated_if_lease_expires() {
        let raft = leader(true).await;
        let calls = Cell::new(0);
        let query = || {
            calls.set(calls.get() + 1);
            if calls.get() == 1 {
                // Simulate a process pause between the lease check and the read.
                advance_clock(Duration::from_secs(1));
            }
            Ok(calls.get())
        };
        assert_eq!(read(&raft, Consistency::Default, query).await, Ok((2, ReadBy::ReadIndex)));
        raft.shutdown().await;
    }
}
