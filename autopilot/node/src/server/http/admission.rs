//! Admits large requests and responses to the memory budget. Small ones never wait.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use autopilot_operator::http::{ApiError, Call, Reply};
use autopilot_operator::internals::SMALL_BYTES;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::response::Response;
use bytes::Bytes;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use tokio::time::timeout;

use super::connection_limit::is_for_operators;
use super::server::WRITE_TIMEOUT;
use super::watches::Watch;
use crate::network::security::caller::client_address;
use crate::network::security::capacity::{Capacity, Limit};
use crate::system::memory::{Account, Download, Holder, MemoryBudget, Reservation};

/// What axum's extractors accept by default. A route that takes more may stream it.
const ROUTE_BODY_BYTES_MAX: usize = 2 << 20;
/// How long a write waits for memory, and how long a read waits for its queue to move.
const WAIT: Duration = Duration::from_secs(5);
/// Servers forward the commands of their clients to this path.
const PROPOSE: &str = "/v1/agent/propose";
const EXHAUSTED: &str = "too many large requests and responses are in progress; retry later, use another server, or raise memory_budget_mib";

#[derive(Clone, Copy)]
pub(crate) struct Admission<'a> {
    pub(crate) memory: &'a Arc<MemoryBudget>,
    pub(crate) capacity: &'a Capacity,
}

fn account_of(call: &Call) -> Account {
    if is_for_operators(&call.path) && call.path != PROPOSE {
        return Account::Operator;
    }
    Account::Client(client_address(call))
}

fn is_large(response: &Response) -> bool {
    response.body().size_hint().lower() > SMALL_BYTES as u64
}

impl Admission<'_> {
    /// Waits for `room`. A write must not wait long, or a server that has forwarded it would not learn its outcome.
    async fn wait<T>(
        self,
        call: &Call,
        holder: Holder,
        room: impl Future<Output = T>,
    ) -> Result<T, ApiError> {
        let account = account_of(call);
        // A watch outlasts the clients that have stopped reading.
        let is_watch = Watch::of(call).is_some_and(Watch::is_admitted);
        let patience = if is_watch { WRITE_TIMEOUT + WAIT } else { WAIT };
        let mut room = pin!(room);
        loop {
            let progress = self.memory.progress(account, holder);
            if let Ok(room) = timeout(patience, &mut room).await {
                return Ok(room);
            }
            if !call.is_read() || self.memory.progress(account, holder) == progress {
                let is_greedy =
                    !is_watch && call.path != PROPOSE && self.memory.has_its_share(account, holder);
                return Err(self.refuse(call, if is_greedy { ApiError::Busy } else { ApiError::Unavailable }));
            }
        }
    }

    fn refuse(self, call: &Call, error: fn(String) -> ApiError) -> ApiError {
        self.capacity.record_refusal(Limit::Memory, client_address(call));
        error(EXHAUSTED.to_owned())
    }

    async fn reserve(
        self,
        call: &Call,
        holder: Holder,
        bytes: usize,
    ) -> Result<Option<Reservation>, ApiError> {
        if bytes <= SMALL_BYTES {
            return Ok(None);
        }
        // Boxed, or every watch would keep the room for it.
        Box::pin(self.wait(call, holder, self.memory.reserve(account_of(call), holder, bytes)))
            .await
            .map(Some)
    }

    async fn wait_to_be_charged(self, call: &Call, is_write: bool) -> Result<(), ApiError> {
        let account = account_of(call);
        if self.memory.may_be_charged(account, is_write) {
            return Ok(());
        }
        Box::pin(self.wait(call, Holder::Response, self.memory.wait_to_be_charged(account, is_write))).await
    }

    /// Reserves the memory for a body, until the call is dropped.
    pub(super) async fn body(self, mut call: Call, bytes: usize) -> Result<Call, ApiError> {
        let reservation = self.reserve(&call, Holder::Request, bytes).await?;
        call.extensions.insert(Arc::new(reservation));
        Ok(call)
    }

    pub(crate) async fn result(self, call: &Call, bytes: usize) -> Result<Option<Reservation>, ApiError> {
        let reservation = self.reserve(call, Holder::Result, bytes).await?;
        // Responses may have piled up meanwhile.
        if reservation.is_some() && !self.memory.may_be_charged(account_of(call), false) {
            return Err(self.refuse(call, ApiError::Unavailable));
        }
        Ok(reservation)
    }

    /// Admits a request that cannot be repeated. Its response is always sent, so unless that is known to be small, the
    /// client must have read the earlier ones.
    async fn proposal(self, call: &Call) -> Result<Option<Reservation>, ApiError> {
        if account_of(call) == Account::Operator || call.path.starts_with("/v1/session/") {
            return Ok(None);
        }
        if !call.path.starts_with("/v1/kv/") {
            self.wait_to_be_charged(call, true).await?;
        }
        self.reserve(call, Holder::Proposal, call.body.len()).await
    }

    /// An application's handler runs once, so its read has to wait before that. It does so only if the same request has a
    /// large response in progress, because small ones never wait.
    async fn before_download(self, call: &Call) -> Result<Option<Download>, ApiError> {
        if self.memory.may_be_charged(account_of(call), false) {
            return Ok(None);
        }
        let Some(download) = self.memory.downloads.find(&call.path, &call.query) else { return Ok(None) };
        self.wait_to_be_charged(call, false).await?;
        Ok(Some(download))
    }

    /// Admits the large response to such a read. Waiting with it would hold its memory just as sending it does.
    fn download(self, call: &Call, awaited: Option<Download>) -> Result<Download, ApiError> {
        if awaited.is_none() && self.memory.is_at_ceiling(account_of(call)) {
            return Err(self.refuse(call, |text| {
                ApiError::Failed(format!("the handler has run, but its response was dropped: {text}"))
            }));
        }
        Ok(awaited.unwrap_or_else(|| self.memory.downloads.add(&call.path, &call.query)))
    }

    /// Serves an endpoint, and reserves the memory of its response until the client has read it.
    pub(super) async fn endpoint<F: Future<Output = Result<Reply, ApiError>>>(
        self,
        call: &Arc<Call>,
        is_repeatable: bool,
        serve: impl Fn(Arc<Call>) -> F,
    ) -> Result<Reply, ApiError> {
        let _proposal = if call.is_read() { None } else { self.proposal(call).await? };
        let awaited =
            if is_repeatable || !call.is_read() { None } else { self.before_download(call).await? };
        let reply = serve(Arc::clone(call)).await?;
        let (account, bytes) = (account_of(call), reply.memory_bytes());
        if bytes <= SMALL_BYTES {
            return Ok(reply);
        }
        if !call.is_read() {
            return Ok(reply.holding(self.memory.charge(account, bytes, true)));
        }
        if !is_repeatable {
            return Ok(
                reply.holding((self.download(call, awaited)?, self.memory.charge(account, bytes, false)))
            );
        }
        // A stream of events or a backup may last for hours.
        if reply.is_streamed() && account == Account::Operator {
            return Ok(reply);
        }
        let mut reserve = pin!(tokio::task::unconstrained(self.reserve(call, Holder::Response, bytes)));
        if reply.is_shared() {
            return Ok(reply.holding(reserve.await?));
        }
        if let Some(reservation) = reserve.as_mut().now_or_never() {
            return Ok(reply.holding(reservation?));
        }
        // Waiting with the response would hold its memory. A blocking query has already waited.
        drop(reply);
        let reservation = reserve.await?;
        let has_blocked = call.wait().is_ok_and(|wait| !wait.is_zero());
        let call =
            if has_blocked { Arc::new(call.waiting(Duration::from_millis(1))?) } else { Arc::clone(call) };
        Ok(Box::pin(serve(call)).await?.holding(reservation))
    }

    /// Serves one of the application's own routes. A body that may be a stream is passed on unread.
    pub(super) async fn route<F: Future<Output = Result<Response, ApiError>>>(
        self,
        mut call: Call,
        request: Request,
        serve: impl FnOnce(Request) -> F,
    ) -> Result<Response, ApiError> {
        let (head, mut body) = request.into_parts();
        let (account, is_write) = (account_of(&call), !call.is_read() || !body.is_end_stream());
        let length = body.size_hint().exact().and_then(|length| usize::try_from(length).ok());
        if let Some(length) =
            length.filter(|length| (SMALL_BYTES + 1..=ROUTE_BODY_BYTES_MAX).contains(length))
        {
            let reserve = |call, bytes| self.body(call, bytes);
            call = call.read_body(body, length, reserve, || self.memory.is_contended()).await?;
            body = call.body.clone().into();
        }
        let _proposal = if is_write { self.proposal(&call).await? } else { None };
        let awaited = if is_write { None } else { self.before_download(&call).await? };
        let response = serve(Request::from_parts(head, body)).await?;
        if !is_large(&response) {
            return Ok(response);
        }
        let download = if is_write { None } else { Some(self.download(&call, awaited)?) };
        // By chunk, because a long response may come from a file.
        let memory = Arc::clone(self.memory);
        let charge = move |data: Bytes| {
            let reservation = memory.charge(account, data.len(), is_write);
            Bytes::from_owner(Chunk { _reservation: reservation, _download: download.clone(), data })
        };
        Ok(response.map(|body| Body::new(body.map_frame(move |frame| frame.map_data(&charge)))))
    }
}

struct Chunk {
    _reservation: Reservation,
    _download: Option<Download>,
    data: Bytes,
}

impl AsRef<[u8]> for Chunk {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use axum::http::{Method, StatusCode};
    use futures_util::future::join_all;
    use tokio::time::sleep;
    use tower_service::Service as _;

    use super::super::watches::Groups;
    use super::*;

    /// The last field counts the calls of the application's handler.
    struct Server(Arc<MemoryBudget>, Capacity, AtomicUsize);

    impl Server {
        fn new() -> Self {
            Self(MemoryBudget::new(16 << 20), Capacity::default(), AtomicUsize::new(0))
        }

        const fn admission(&self) -> Admission<'_> {
            Admission { memory: &self.0, capacity: &self.1 }
        }

        async fn send(&self, call: Call, mib: usize) -> Result<Reply, StatusCode> {
            let serve = |_| std::future::ready(Ok(Reply::text(StatusCode::OK, vec![0; mib << 20])));
            self.admission().endpoint(&Arc::new(call), true, serve).await.map_err(|error| error.status())
        }

        async fn route(&self, method: Method, mib: usize) -> Result<Response, ApiError> {
            let routes = axum::Router::new().route("/", axum::routing::get(async move || vec![0; mib << 20]));
            let serve = |request: Request| {
                self.2.fetch_add(1, Relaxed);
                routes.clone().call(request).map(|it| Ok(it.expect("infallible")))
            };
            self.admission()
                .route(Call::new(method, "/", &format!("mib={mib}"))?, Request::default(), serve)
                .await
        }
    }

    fn get() -> Call {
        Call::new(Method::GET, "/v1/kv/a", "index=1&wait=1s").expect("valid")
    }

    #[tokio::test(start_paused = true)]
    async fn unread_responses_stop_only_writes_that_may_add_to_them() {
        let server = Server::new();
        let put = |path, mib| server.send(Call::new(Method::PUT, path, "").expect("valid"), mib);
        let unread = [put("/v1/txn", 4).await, put("/v1/txn", 4).await, put("/v1/txn", 4).await];
        assert!(unread.iter().all(Result::is_ok) && server.1.finding("n1").is_none());
        assert_eq!(put("/v1/txn", 4).await.err(), Some(StatusCode::TOO_MANY_REQUESTS));
        assert!(format!("{:?}", server.1.finding("n1")).contains("memory_budget_mib"));
        assert!(put("/v1/session/renew/a", 0).await.is_ok() && put("/v1/kv/a", 0).await.is_ok());
        drop(unread);
        assert!(put("/v1/txn", 4).await.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn downloads_from_the_application_stop_only_other_downloads() {
        let server = Server::new();
        let mut unsent = Vec::new();
        for _ in 0..3 {
            let mut response = server.route(Method::GET, 4).await.expect("room");
            assert_eq!(response.headers()["content-length"], "4194304");
            unsent.push(response.frame().await);
        }
        assert!(matches!(server.route(Method::GET, 4).await, Err(ApiError::Busy(_))));
        assert!(server.route(Method::GET, 0).await.is_ok() && server.route(Method::POST, 0).await.is_ok());
        assert!(tokio::join!(biased; server.route(Method::GET, 4), async { drop(unsent) }).0.is_ok());
        assert_eq!(server.2.load(Relaxed), 6, "once for each response");
    }

    #[tokio::test(start_paused = true)]
    async fn refusal_after_the_handler_does_not_invite_a_retry() {
        let server = Server::new();
        let mut unsent = Vec::new();
        let error = loop {
            match server.route(Method::GET, 4 + unsent.len()).await {
                Ok(mut response) => unsent.push(response.frame().await),
                Err(error) => break error,
            }
            assert!(unsent.len() < 8, "the unread responses have no limit");
        };
        assert!(!error.may_be_retried() && error.to_string().contains("has run"), "{error}");
        assert_eq!(server.2.load(Relaxed), unsent.len() + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn endpoint_of_an_application_runs_once() {
        let (server, call) = (Server::new(), Arc::new(get()));
        let serve = async |_| {
            server.2.fetch_add(1, Relaxed);
            Ok(Reply::text(StatusCode::OK, vec![0; 6 << 20]))
        };
        let send = || server.admission().endpoint(&call, false, &serve);
        let unread = [send().await, send().await, send().await];
        assert!(tokio::join!(biased; send(), async { drop(unread) }).0.is_ok());
        assert_eq!(server.2.load(Relaxed), 4);
    }

    #[tokio::test(start_paused = true)]
    async fn reads_wait_while_the_queue_moves() {
        let server = Server::new();
        let download = async |_| {
            let reply = server.send(get(), 6).await;
            sleep(WAIT / 2).await;
            reply.is_ok()
        };
        assert_eq!(join_all((0..10).map(download)).await, [true; 10]);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_client_that_asks_for_too_much_gets_429() {
        let server = Server::new();
        let unread = server.send(get(), 6).await;
        assert_eq!(server.send(get(), 1).await.err(), Some(StatusCode::TOO_MANY_REQUESTS));
        let mut watch = get();
        Arc::new(Groups::default()).join(&mut watch, "/");
        Watch::of(&watch).expect("a watch").admit(&server.1, &watch).expect("room");
        assert_eq!(server.send(watch, 1).await.err(), Some(StatusCode::INTERNAL_SERVER_ERROR));

        drop(unread);
        let _others =
            [1, 2].map(|it| server.0.charge(Account::Client([10, 0, 0, it].into()), 6 << 20, false));
        assert_eq!(server.send(get(), 1).await.err(), Some(StatusCode::INTERNAL_SERVER_ERROR));
    }

    #[tokio::test(start_paused = true)]
    async fn read_that_waits_for_memory_is_repeated_without_blocking() {
        let server = Server::new();
        let waits = parking_lot::Mutex::new(Vec::new());
        let serve = async |call: Arc<Call>| {
            waits.lock().push(call.wait()?.as_millis());
            Ok(Reply::text(StatusCode::OK, vec![0; 6 << 20]))
        };
        let (unread, call) = (server.send(get(), 6).await, Arc::new(get()));
        let (second, ()) =
            tokio::join!(biased; server.admission().endpoint(&call, true, &serve), async { drop(unread) });
        assert!(second.is_ok());
        assert_eq!(*waits.lock(), [1000, 1]);
    }
}
