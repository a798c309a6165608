//! Consul's blocking queries: reads in the requested consistency mode that can wait until their result changes.
//!
//! One that waits is a *watch*. It waits on this server, and the node answers it from the leader if this server falls
//! behind.
//!
//! The index of a response advances when the requested keys change or are deleted. It can also advance without a change
//! after a restart, or after thousands of deletions nearby. `X-Consul-LastContact` is 0 for a plain read in the default
//! mode, and 9223372036854 if the server has not been current since it started.
//!
//! For a watch that is not `stale`:
//!
//! * If its server falls behind, loses its link to the leader or is removed, then after about 3 s that server asks the
//!   leader once a second which of its watches have changed.
//! * It looks for a leader for 5 s, like a plain read: when it begins, and when its `wait` ends. So an outage can delay its
//!   response, and so can a queue for memory.
//! * It returns after a restore, a recovery, or a choice between two sides.
//!
//! A watch returns after about a second if the cluster has not reached its `index`, as after a rebuild from a backup. A
//! `stale` one needs its server to hear from the leader for that, and fails with 500 on a server that was removed.
//!
//! Once admitted, a watch never gets 429. Watches with the same path and query share one encoded response to a change, if
//! that is not very large.

use std::time::Duration;

use autopilot_node::internals::Watches;
use autopilot_node::internals::read::{self, ReadBy, with_freshness, with_source};
use autopilot_operator::http::params::{Blocking, Consistency};
use autopilot_operator::http::{ApiError, Call, Reply};
use autopilot_operator::internals::SMALL_BYTES;
use rand::RngExt;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::service::Service;
use crate::kv::{Subscription, Topic};

pub(super) const KEY_ROUTE: &str = "/v1/kv/{*key}";
pub(super) const SESSION_LIST_ROUTE: &str = "/v1/session/list";
const INDEX: &str = "x-consul-index";
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// The first watchers of a change are back while the last still wait for it. Their consistent read can wait this long.
const CONFIRM_AFTER: Duration = Duration::from_millis(100);
/// How long a watch whose time is up waits for an election.
const LAST_READ: Duration = Duration::from_millis(500);
/// The next watch may wait 5 s for a leader, and a lock holder must learn within 10 s that there is none.
const UNCONFIRMED_AGE_MAX: Duration = Duration::from_millis(4500);
/// Keeps a client that never lowers its index from spinning.
const WAIT_AFTER_RESTORE: Duration = Duration::from_secs(1);

/// Returns the response from the local state, and its index.
type Query<'a> = &'a (dyn Fn() -> Result<(Reply, u64), ApiError> + Sync);

struct Read<'a> {
    service: &'a Service,
    call: &'a Call,
    consistency: Consistency,
    topic: &'a Topic,
    query: Query<'a>,
}

pub(super) async fn read(
    service: &Service,
    call: &Call,
    topic: &Topic,
    query: Query<'_>,
) -> Result<Reply, ApiError> {
    let blocking = call.params.blocking()?;
    let read = Read { service, call, consistency: call.params.consistency()?, topic, query };
    let Some(blocking) = blocking else { return read.plain().await };
    tokio::select! {
        biased;
        reply = Box::pin(read.watch(blocking)) => reply,
        () = service.node.stopping() => Err(ApiError::Unavailable("this server is shutting down".to_owned())),
    }
}

/// A response with the requested consistency.
struct Current {
    reply: Reply,
    index: u64,
    local_index: u64,
    read_by: ReadBy,
}

impl Current {
    /// Takes the index that the leader gave before this read, unless the local one has changed since `local_before`. Then
    /// the data has changed, at the same index on every server.
    fn with_index(self, leaders_index: Option<u64>, local_before: u64) -> Self {
        match leaders_index {
            Some(index) if self.index == local_before => {
                Self { reply: self.reply.with_header(INDEX, index), index, ..self }
            }
            _ => self,
        }
    }
}

impl Read<'_> {
    async fn plain(&self) -> Result<Reply, ApiError> {
        // In the default mode, a follower gets only large reads.
        let is_large = self.consistency == Consistency::Default && !self.service.node.is_leader();
        if is_large
            && !matches!(self.topic, Topic::Key(_))
            && let Some(local_index) = self.service.store.try_index_of(self.topic)
        {
            let leaders_index = self.leaders_index().await;
            return Ok(self.local().await?.with_index(leaders_index, local_index).reply);
        }
        Ok(self.local().await?.reply)
    }

    /// Asks only for the index, because a large body would take the leader's memory. The local read must follow, or the
    /// index could cover a change that the body lacks.
    async fn leaders_index(&self) -> Option<u64> {
        let route = if matches!(self.topic, Topic::Sessions) { SESSION_LIST_ROUTE } else { KEY_ROUTE };
        Watches(&self.service.node).index_at_leader(route, self.call).await
    }

    async fn watch(&self, blocking: Blocking) -> Result<Reply, ApiError> {
        let Service { node, store, .. } = self.service;
        let started = Instant::now();
        let mut subscription = store.subscribe(self.topic);
        let Current { reply, index, local_index, read_by } =
            Box::pin(self.first(blocking, &mut subscription)).await?;
        if index > blocking.index {
            return Ok(reply);
        }
        // It may be large, or hold a view of the keys.
        drop(reply);
        let confirmed_at = Instant::now().into_std();
        let _permit = Watches(node).admit_watch(self.call)?;
        let deadline = started + self.wait_time(blocking, index);
        let mut is_ahead = index < blocking.index && self.is_uncommitted(blocking.index);
        loop {
            store.wait_for_restore().await;
            if subscription.saw_restore() {
                break;
            }
            if store.index_of(self.topic) > blocking.index.max(local_index) {
                let read = || self.unconfirmed(&subscription);
                match Box::pin(Watches(node).share_reply(self.call, confirmed_at, read)).await {
                    Ok(reply) => return Ok(with_source(reply, self.consistency, read_by)),
                    Err(_) => break,
                }
            }
            if Instant::now() >= deadline {
                break;
            }
            let until = if is_ahead { deadline.min(Instant::now() + WAIT_AFTER_RESTORE) } else { deadline };
            if timeout_at(until, subscription.changed()).await.is_err() && !is_ahead {
                break;
            }
            // A stale client's index may be that of a server which is ahead, until this one has heard from the leader.
            is_ahead = is_ahead && self.is_uncommitted(blocking.index);
            if is_ahead && read::staleness(node.raft()) + WAIT_AFTER_RESTORE / 2 < started.elapsed() {
                break;
            }
        }
        Box::pin(self.last(blocking.index, &subscription, read_by)).await
    }

    /// Makes the consistent read with which a watch begins, and returns the indexes from which it waits.
    async fn first(
        &self,
        blocking: Blocking,
        subscription: &mut Subscription<'_>,
    ) -> Result<Current, ApiError> {
        let index = blocking.index;
        if self.service.store.try_index_of(self.topic) != Some(index) {
            return Box::pin(self.current(index)).await;
        }
        let _ = timeout(CONFIRM_AFTER.min(blocking.wait), subscription.changed()).await;
        Box::pin(Read { query: &|| Ok((Reply::empty(), index)), ..*self }.across_elections()).await
    }

    /// Commands that follow a current read need no confirmation. A snapshot may not be committed yet.
    async fn unconfirmed(&self, subscription: &Subscription<'_>) -> Result<Reply, ApiError> {
        let ((reply, _), _) = self.once(Consistency::Stale).await?;
        if subscription.saw_restore() { Err(ApiError::NoLeader) } else { Ok(reply) }
    }

    /// Ends a watch in time even during an election.
    async fn last(
        &self,
        known: u64,
        subscription: &Subscription<'_>,
        read_by: ReadBy,
    ) -> Result<Reply, ApiError> {
        let mut current = std::pin::pin!(self.current(known));
        if let Ok(current) = timeout(LAST_READ, &mut current).await {
            return Ok(current?.reply);
        }
        if read::staleness(self.service.node.raft()) < UNCONFIRMED_AGE_MAX
            && let Ok(reply) = self.unconfirmed(subscription).await
        {
            return Ok(with_source(reply, self.consistency, read_by));
        }
        Ok(current.await?.reply)
    }

    /// On a server that is current, such an index comes from another history.
    fn is_uncommitted(&self, index: u64) -> bool {
        index > self.service.node.raft().current_metrics().commit_index.0
    }

    fn wait_time(&self, blocking: Blocking, index: u64) -> Duration {
        // A restore between two requests lowers the index unnoticed.
        let metrics = self.service.node.raft().current_metrics();
        let restored_index = match self.consistency {
            Consistency::Stale => metrics.restored_index,
            // It may have preceded this server's start. A stale client's index may just be another server's.
            _ => metrics.restored_index.max(metrics.start_index),
        };
        let is_foreign = self.consistency != Consistency::Stale && self.is_uncommitted(blocking.index);
        let may_precede_restore =
            index < blocking.index && (blocking.index <= restored_index.0 || is_foreign);
        let wait = if may_precede_restore { blocking.wait.min(WAIT_AFTER_RESTORE) } else { blocking.wait };
        // Jitter of up to 1/16 of the wait, as in Consul, spreads out clients that started together.
        wait + wait.mul_f64(rand::rng().random_range(0.0..1.0 / 16.0))
    }

    /// Snapshots do not record deletions, so servers disagree about the index of a prefix or a missing key. Unless the
    /// client has `known` the local index, it gets the leader's, like every other read that is not stale.
    async fn current(&self, known: u64) -> Result<Current, ApiError> {
        let node = &self.service.node;
        let mut local = self.across_elections().await?;
        let is_exact = matches!(self.topic, Topic::Key(_)) && local.reply.status.is_success();
        let is_large = local.reply.memory_bytes() > SMALL_BYTES;
        if is_exact || local.index == known || self.consistency == Consistency::Stale || node.is_leader() {
            return Ok(local);
        }
        // Thousands of these may wait for the leader at once.
        local.reply = Reply::empty();
        if is_large {
            let leaders_index = self.leaders_index().await;
            return Ok(self.across_elections().await?.with_index(leaders_index, local.index));
        }
        if let Ok(Ok(reply)) = timeout(LEADER_TIMEOUT, Watches(node).read_at_leader(self.call)).await
            && let Some(index) = reply.header(INDEX).and_then(|text| text.parse().ok())
        {
            return Ok(Current { reply, index, ..local });
        }
        self.across_elections().await
    }

    async fn across_elections(&self) -> Result<Current, ApiError> {
        loop {
            match self.local().await {
                Err(error) if error.may_be_retried() && self.consistency != Consistency::Stale => {}
                result => return result,
            }
            sleep(RETRY_PAUSE).await;
            let _ = self.service.node.raft().status_changes().wait_for(|it| it.leader.is_some()).await;
        }
    }

    async fn local(&self) -> Result<Current, ApiError> {
        let ((reply, index), read_by) = self.once(self.consistency).await?;
        Ok(Current {
            reply: with_source(reply, self.consistency, read_by),
            index,
            local_index: index,
            read_by,
        })
    }

    async fn once(&self, consistency: Consistency) -> Result<((Reply, u64), ReadBy), ApiError> {
        let Service { node, store, .. } = self.service;
        let query = || {
            let result = (self.query)();
            store.check_keys().map_err(|text| ApiError::Unavailable(text.to_owned()))?;
            result.map(|(reply, index)| (with_freshness(node.raft(), reply.with_header(INDEX, index)), index))
        };
        store.wait_for_restore().await;
        read::read(node.raft(), consistency, query).await
    }
}
