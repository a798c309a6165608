//! Groups the watches that make the same request, so that they share one question to the leader and one response.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Instant;

use autopilot_operator::http::{ApiError, Call, Reply};
use autopilot_operator::internals::{SMALL_BYTES, SharedReply};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::sync::{Notify, OnceCell};

use crate::network::security::caller::client_address;
use crate::network::security::capacity::{Capacity, WatchPermit};
use crate::system::memory::{Account, Holder, MemoryBudget};

pub(super) const INDEX: &str = "x-consul-index";
/// A shared response takes at most this fraction of the memory budget. A larger one is streamed to each client.
const BUDGET_DIVISOR: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Groups(Mutex<HashMap<Arc<str>, Weak<Group>>>);

#[derive(Debug)]
pub(super) struct Group {
    groups: Arc<Groups>,
    /// The path of the endpoint.
    pub(super) route: &'static str,
    /// The path and query of the request, without `wait` and the token.
    pub(super) target: Arc<str>,
    /// The index that the clients have.
    pub(super) index: u64,
    is_stale: bool,
    may_have_changed: Notify,
    has_changed: AtomicBool,
    /// By [`Source`]. `None` if it is too large.
    responses: [OnceCell<Option<Box<Response>>>; 2],
}

#[derive(Debug)]
struct Response {
    started: Instant,
    reply: SharedReply,
}

/// Whose state a response shows.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Source {
    Local,
    Leader,
}

/// One blocking query. Its call holds it until the response has its memory.
#[derive(Debug)]
pub(crate) struct Watch {
    pub(super) group: Arc<Group>,
    permit: OnceLock<WatchPermit>,
}

impl Groups {
    /// Makes the call a [`Watch`], if it is a blocking query.
    pub(crate) fn join(self: &Arc<Self>, call: &mut Call, route: &'static str) {
        let Ok(Some(blocking)) = call.params.blocking() else { return };
        let query: Vec<&str> = call.query.split('&').filter(|part| !part.starts_with("wait=")).collect();
        let target = format!("{}?{}", call.path, query.join("&"));
        let mut groups = self.0.lock();
        let group = groups.get(&*target).and_then(Weak::upgrade).unwrap_or_else(|| {
            let group = Arc::new(Group {
                groups: Arc::clone(self),
                route,
                target: target.into(),
                index: blocking.index,
                is_stale: call.params.flag("stale"),
                may_have_changed: Notify::new(),
                has_changed: AtomicBool::new(false),
                responses: Default::default(),
            });
            groups.insert(Arc::clone(&group.target), Arc::downgrade(&group));
            group
        });
        drop(groups);
        call.extensions.insert(Arc::new(Watch { group, permit: OnceLock::new() }));
    }

    /// Returns the groups that must not miss a change.
    pub(super) fn not_stale(&self) -> Vec<Arc<Group>> {
        // A group must not be dropped under the lock.
        let mut groups: Vec<_> = self.0.lock().values().filter_map(Weak::upgrade).collect();
        groups.retain(|group| !group.is_stale);
        groups
    }
}

impl Group {
    /// Wakes the watches unless the leader has their index.
    pub(super) fn compare(&self, leaders_index: Option<u64>) {
        if leaders_index != Some(self.index) {
            self.has_changed.store(leaders_index.is_some(), SeqCst);
            self.may_have_changed.notify_waiters();
        }
    }

    /// Waits until [`Group::compare`] wakes the watches, and returns whether the change is certain.
    pub(super) async fn woken(&self) -> bool {
        self.may_have_changed.notified().await;
        self.has_changed.load(SeqCst)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        let mut groups = self.groups.0.lock();
        // A new group may have taken its place.
        if groups.get(&self.target).is_some_and(|group| group.strong_count() == 0) {
            groups.remove(&self.target);
        }
    }
}

impl Watch {
    pub(crate) fn of(call: &Call) -> Option<&Self> {
        call.extensions.get::<Arc<Self>>().map(Arc::as_ref)
    }

    /// Counts it against the server's limit. Once admitted, it is never refused.
    pub(crate) fn admit(&self, capacity: &Capacity, call: &Call) -> Result<(), ApiError> {
        if !self.is_admitted() {
            let _ = self.permit.set(capacity.admit_watch(client_address(call))?);
        }
        Ok(())
    }

    pub(crate) fn is_admitted(&self) -> bool {
        self.permit.get().is_some()
    }

    /// Returns the result of a `read` that some watch of the group has started after `since`.
    pub(crate) async fn share<F: Future<Output = Result<Reply, ApiError>>>(
        &self,
        memory: &MemoryBudget,
        source: Source,
        since: Instant,
        read: impl Fn() -> F,
    ) -> Result<Reply, ApiError> {
        let cell = &self.group.responses[source as usize];
        if cell.initialized() || Arc::strong_count(&self.group) > 1 {
            let first = async || {
                let started = Instant::now();
                let reply = read().await.map_err(Err)?;
                // The others still wait for a change. An error has no index, and may concern only this client's token.
                if reply.header(INDEX).is_none_or(|index| index.parse() == Ok(self.group.index)) {
                    return Err(Ok(reply));
                }
                Ok(buffer(memory, reply).await.map(|reply| Box::new(Response { started, reply })))
            };
            match cell.get_or_try_init(first).await {
                Ok(Some(response)) if response.started >= since => return Ok(response.reply.clone().into()),
                Ok(_) => {}
                Err(own) => return own,
            }
        }
        read().await
    }
}

async fn buffer(memory: &MemoryBudget, reply: Reply) -> Option<SharedReply> {
    if reply.memory_bytes() <= SMALL_BYTES {
        return reply.into_shared(SMALL_BYTES, drop).await;
    }
    let limit = memory.bytes() / BUDGET_DIVISOR;
    let _room = tokio::task::unconstrained(memory.reserve(Account::SHARED, Holder::Response, limit))
        .now_or_never()?;
    reply.into_shared(limit, |bytes| memory.charge(Account::SHARED, bytes, false)).await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use axum::http::{Method, StatusCode};

    use super::*;

    fn watch(groups: &Arc<Groups>, query: &str) -> Call {
        let mut call = Call::new(Method::GET, "/a", query).expect("valid");
        groups.join(&mut call, "/a");
        call
    }

    #[test]
    fn group_has_the_same_requests_and_ends_with_the_last() {
        let groups = Arc::default();
        let queries =
            ["index=1", "wait=1s&index=1&token=t", "index=2", "index=1&raw", "index=1&stale", "raw"];
        let calls = queries.map(|query| watch(&groups, query));
        assert_eq!(groups.0.lock().len(), 4);
        assert_eq!(groups.not_stale().len(), 3);
        drop(calls);
        assert!(groups.0.lock().is_empty());
    }

    #[tokio::test]
    async fn response_is_shared_unless_it_is_too_old_too_large_or_no_change() {
        let memory = MemoryBudget::new(16 << 20);
        let (early, late) = (Instant::now(), Instant::now() + Duration::from_secs(3600));
        for (bytes, (header, index), source, since, is_shared) in [
            (1, (INDEX, 2), Source::Local, early, true),
            (1 << 20, (INDEX, 2), Source::Local, early, true),
            (2 << 20, (INDEX, 2), Source::Local, early, false),
            (1, (INDEX, 2), Source::Local, late, false),
            (1, (INDEX, 2), Source::Leader, early, false),
            (1, ("other", 2), Source::Local, early, false),
            (1, (INDEX, 1), Source::Local, early, false),
        ] {
            let (groups, reads) = (Arc::default(), Cell::new(0));
            let calls = [(); 2].map(|()| watch(&groups, "index=1"));
            let [first, second] = calls.each_ref().map(|call| Watch::of(call).expect("a watch"));
            let read = || {
                let body = vec![reads.replace(reads.get() + 1); bytes];
                std::future::ready(Ok(Reply::text(StatusCode::OK, body).with_header(header, index)))
            };
            let first = first.share(&memory, Source::Local, early, read).await.expect("a response");
            let second = second.share(&memory, source, since, read).await.expect("a response");
            assert_eq!(
                (first.body == second.body, second.body.len()),
                (is_shared, bytes),
                "{header} {source:?}"
            );
        }
    }
}
