//! Serves each connection on its own task, and shuts them down together.
//!
//! A client may write to a kept-alive connection at any time, so closing it can lose a request. Connections therefore
//! stay open while there is capacity. Near the limit, responses carry `Connection: close`, which loses nothing. Only
//! at the limit are the longest idle ones closed without notice; if none is idle, new ones are refused. See
//! [`super::connection_limit`].

use std::io;
use std::net::IpAddr;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use autopilot_operator::http::Reply;
use autopilot_operator::internals::NOT_APPLIED;
use axum::Router;
use axum::http::{HeaderValue, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Sleep;
use tokio_util::either::Either;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::accept::{self, Accepted};
use super::access;
use super::connection_limit::{self, Connection, Limiter, Slot};
use crate::network::security::Security;
use crate::network::security::capacity::Limit;

/// Thousands of watchers connect at once after a restart.
const BACKLOG: i32 = 4096;
/// A machine that loses power closes no connections.
const KEEPALIVE: TcpKeepalive = TcpKeepalive::new().with_time(Duration::from_secs(600));
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// The pause after a failed accept, as when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a write to a client may stall.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long open connections are still served after the port has closed. A request may be on its way, and its response tells
/// the client not to send another.
const LINGER: Duration = Duration::from_millis(100);
/// How long the last responses may take to be sent.
const SEND_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a request may go on once plaintext is refused.
const LAST_PLAINTEXT_REQUEST: Duration = Duration::from_secs(10);

/// The stages in which a port stops serving.
#[derive(Clone, Default)]
pub(crate) struct Stop {
    /// Closes the port.
    closing: CancellationToken,
    /// Closes the idle connections, [`LINGER`] later.
    lingered: CancellationToken,
    /// Ends the wait for the requests.
    stopping: CancellationToken,
    /// The running handlers. It is closed once no further request is read.
    pub(crate) requests: TaskTracker,
}

impl Stop {
    pub(crate) fn new(closing: &CancellationToken, stopping: &CancellationToken) -> Self {
        Self { closing: closing.clone(), stopping: stopping.clone(), ..Self::default() }
    }
}

pub(crate) async fn serve(listener: TcpListener, router: Router, security: Arc<Security>, stop: Stop) {
    let connections = TaskTracker::new();
    let mut limiter = Limiter::new(security.capacity.sizes.connections);
    let _ = SockRef::from(&listener).listen(BACKLOG);
    let mut backlog = BACKLOG;
    while backlog > 0 {
        let accepted = tokio::select! {
            // Closing the port would reset the connections that wait in its backlog.
            biased;
            accepted = accept(&listener, &mut limiter) => accepted,
            () = stop.closing.cancelled() => break,
        };
        backlog -= i32::from(stop.closing.is_cancelled());
        match accepted {
            Ok((stream, from, slot)) => {
                let (security, stop) = (Arc::clone(&security), stop.clone());
                connections.spawn(handle_connection(stream, from, security, router.clone(), slot, stop));
            }
            Err(_) if stop.closing.is_cancelled() => break,
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    connections.close();
    stop.stopping.run_until_cancelled(tokio::time::timeout(LINGER, connections.wait())).await;
    stop.lingered.cancel();
    stop.requests.close();
    stop.stopping.cancelled().await;
    let _ = tokio::time::timeout(SEND_TIMEOUT, connections.wait()).await;
}

async fn accept(listener: &TcpListener, limiter: &mut Limiter) -> io::Result<(TcpStream, IpAddr, Slot)> {
    let (stream, from) = listener.accept().await?;
    stream.set_nodelay(true)?;
    SockRef::from(&stream).set_tcp_keepalive(&KEEPALIVE)?;
    let slot = limiter.acquire().await;
    slot.connection.mark_idle();
    Ok((stream, from.ip(), slot))
}

async fn handle_connection(
    stream: TcpStream,
    from: IpAddr,
    security: Arc<Security>,
    router: Router,
    slot: Slot,
    stop: Stop,
) {
    let connected = security.limits.connected(from, Instant::now());
    let accepted = tokio::select! {
        // Boxed, or every connection would keep the room for a TLS handshake.
        accepted = Box::pin(accept::open(stream, from, &security)) => accepted,
        () = stop.lingered.cancelled() => Err(io::ErrorKind::Interrupted.into()),
        () = async { slot.connection.evicted.cancelled().await; slot.connection.stalled().await } => {
            Err(io::ErrorKind::TimedOut.into())
        }
    };
    let on_full = || security.capacity.record_refusal(Limit::Connections, from);
    match accepted {
        Ok(Accepted::Ready(stream, remote, revocation)) => {
            let is_plaintext = matches!(stream, Either::Left(_));
            let refuse = |request: &mut Request<Incoming>| {
                request.extensions_mut().insert(remote);
                // A refused probe would take a healthy server out of service.
                if !connected.is_over_limit && ["/livez", "/readyz"].contains(&request.uri().path()) {
                    return None;
                }
                if is_plaintext
                    && let Some(refusal) = access::refuse_foreign_host(&security, request.headers())
                {
                    return Some(refusal);
                }
                access::rate_limit(&security, remote, request.headers(), connected.is_over_limit)
            };
            let connection = Arc::clone(&slot.connection);
            let revoked = async {
                revocation?.await;
                // The request in progress was accepted, and may be the reload that has caused this.
                if is_plaintext {
                    connection.evicted.cancel();
                    Box::pin(tokio::time::sleep(LAST_PLAINTEXT_REQUEST)).await;
                }
                Some(())
            };
            tokio::select! {
                biased;
                Some(()) = revoked => {}
                () = serve_connection(stream, router, refuse, on_full, slot, stop) => {}
            }
        }
        Ok(Accepted::TlsRequired(stream)) => {
            serve_connection(stream, router, |_| Some(https_required_response()), on_full, slot, stop).await;
        }
        Err(error) => tracing::debug!(%from, %error, "HTTP connection"),
    }
}

/// Serves a connection's requests. The router handles each one, unless `refuse` returns a rejection for it.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
    refuse: impl Fn(&mut Request<Incoming>) -> Option<Reply>,
    on_full: impl Fn(),
    slot: Slot,
    stop: Stop,
) {
    let mut builder = http1::Builder::new();
    // Title-case header names as Go does: some clients match them exactly.
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .max_buf_size(HEADER_BYTES_MAX)
        .title_case_headers(true);
    let stream =
        TokioIo::new(WriteTimeout { stream, deadline: None, connection: Arc::clone(&slot.connection) });
    let router = TowerToHyperService::new(router);
    let (slot, router, on_full, stop) = (&slot, &router, &on_full, &stop);
    let service = service_fn(|mut request: Request<Incoming>| {
        slot.connection.mark_busy();
        let is_privileged = connection_limit::is_privileged(&request);
        let refusal = refuse(&mut request);
        let running = stop.requests.token();
        async move {
            let _running = running;
            let served = refusal.is_some() || slot.admits(is_privileged).await;
            let mut response = match refusal {
                Some(refusal) => Ok(refusal.into_response()),
                None if served => router.call(request).await,
                None => {
                    on_full();
                    Ok(connection_limit_response())
                }
            };
            if let Ok(response) = &mut response
                && (!served || slot.is_near_limit() || stop.closing.is_cancelled())
            {
                response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            slot.connection.mark_idle();
            response
        }
    });
    let mut connection = pin!(builder.serve_connection(stream, service));
    let result = tokio::select! {
        result = connection.as_mut() => result,
        () = stop.lingered.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        () = slot.connection.evicted.cancelled() => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                result = connection => result,
                () = slot.connection.stalled() => return,
            }
        }
    };
    if let Err(error) = result {
        tracing::debug!(%error, "HTTP connection");
    }
}

/// The response to plain HTTP on a TLS port, as in Go's servers.
fn https_required_response() -> Reply {
    let text = "this server requires HTTPS; use an https:// address and specify its CA certificate";
    Reply::new(StatusCode::BAD_REQUEST, "text/plain; charset=utf-8", text).with_header("connection", "close")
}

/// The response at the connection limit. Nothing was changed.
fn connection_limit_response() -> Response {
    let text = "this server has reached its connection limit; retry later or use another server";
    let reply = Reply::new(StatusCode::SERVICE_UNAVAILABLE, "text/plain; charset=utf-8", text);
    reply.with_header(NOT_APPLIED, 1).with_header("retry-after", 1).into_response()
}

/// A connection that fails when a write stalls for [`WRITE_TIMEOUT`], so that its response is not held forever.
struct WriteTimeout<S> {
    stream: S,
    /// Runs while a write is blocked.
    deadline: Option<Pin<Box<Sleep>>>,
    connection: Arc<Connection>,
}

impl<S> WriteTimeout<S> {
    fn check_deadline<T>(
        &mut self,
        context: &mut Context<'_>,
        written: Poll<io::Result<T>>,
    ) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.deadline = None;
            return written;
        }
        let deadline = self.deadline.get_or_insert_with(|| Box::pin(tokio::time::sleep(WRITE_TIMEOUT)));
        deadline.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if written.is_ready() {
            self.connection.record_write();
        }
        self.check_deadline(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        if written.is_ready() {
            self.connection.record_write();
        }
        self.check_deadline(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.check_deadline(context, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::super::connection_limit::HEADER_TIMEOUT;
    use super::*;
    use crate::testing::support::wait_until;

    #[tokio::test(start_paused = true)]
    async fn stalled_client_is_dropped_but_slow_client_is_not() {
        let (client, stream) = tokio::io::duplex(16);
        let mut server = WriteTimeout { stream, deadline: None, connection: Connection::new() };
        let error = server.write_all(&[7; 100]).await.expect_err("the client does not read");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        drop(client);

        let (mut client, stream) = tokio::io::duplex(16);
        let mut server = WriteTimeout { stream, deadline: None, connection: Connection::new() };
        let slow = async {
            for _ in 0..10 {
                tokio::time::sleep(WRITE_TIMEOUT * 2 / 3).await;
                client.read_exact(&mut [0; 10]).await.expect("more data");
            }
        };
        let (written, ()) = tokio::join!(server.write_all(&[7; 100]), slow);
        written.expect("a slow client keeps its connection");
    }

    async fn get_root(stream: &mut TcpStream) -> String {
        get("/", stream).await
    }

    async fn get(path: &str, stream: &mut TcpStream) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("the connection is open");
        let mut response = vec![0; 1024];
        let length = stream.read(&mut response).await.expect("a response");
        String::from_utf8_lossy(&response[..length]).into_owned()
    }

    async fn assert_closed(stream: &mut TcpStream) {
        assert_eq!(stream.read(&mut [0; 16]).await.expect("end of stream"), 0);
    }

    /// Starts a server with this connection limit that accepts every request.
    async fn start_server(size: usize) -> std::net::SocketAddr {
        start_server_with(size, Router::new().fallback(async || "here")).await
    }

    async fn start_server_with(size: usize, router: Router) -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        let mut limiter = Limiter::new(size);
        tokio::spawn(async move {
            loop {
                let (stream, _, slot) = accept(&listener, &mut limiter).await.expect("a connection");
                let (router, never) = (router.clone(), Stop::default());
                tokio::spawn(serve_connection(
                    stream,
                    router,
                    |_: &mut Request<Incoming>| None,
                    || {},
                    slot,
                    never,
                ));
            }
        });
        address
    }

    #[tokio::test]
    async fn connections_stay_open_until_near_the_limit() {
        let address = start_server(8).await;
        let mut clients = Vec::new();
        for _ in 0..5 {
            let mut client = TcpStream::connect(address).await.expect("a free slot");
            assert!(!get_root(&mut client).await.contains("Connection: close"));
            clients.push(client);
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3600)).await;
        assert!(get_root(&mut clients[0]).await.starts_with("HTTP/1.1 200"), "an idle connection stays open");
        let mut client = TcpStream::connect(address).await.expect("a free slot");
        assert!(get_root(&mut client).await.contains("Connection: close"), "the server is near its limit");
        assert_closed(&mut client).await;
    }

    #[tokio::test]
    async fn longest_idle_connection_is_evicted() {
        let address = start_server(3).await;
        let mut idle = Vec::new();
        for _ in 0..3 {
            idle.push(TcpStream::connect(address).await.expect("a free slot"));
        }
        let mut client = TcpStream::connect(address).await.expect("the connection waits in the backlog");
        assert!(get_root(&mut client).await.starts_with("HTTP/1.1 200"));
        assert_closed(&mut idle[0]).await;
    }

    #[tokio::test]
    async fn full_server_rejects_clients_but_serves_operators() {
        let waiting = Arc::new(tokio::sync::Semaphore::new(0));
        let started = Arc::clone(&waiting);
        // Simulates a blocking query.
        let wait = async move || {
            started.add_permits(1);
            std::future::pending::<String>().await
        };
        let router = Router::new().route("/wait", axum::routing::get(wait)).fallback(async || "here");
        let address = start_server_with(8, router).await;
        let mut busy = Vec::new();
        for _ in 0..7 {
            let mut client = TcpStream::connect(address).await.expect("a free slot");
            client.write_all(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("the connection is open");
            busy.push(client);
        }
        let _all = waiting.acquire_many(7).await.expect("never closed");
        // More clients than the server has slots, so that a refusal that keeps its slot shows.
        for _ in 0..9 {
            let mut client = TcpStream::connect(address).await.expect("the server listens");
            let response = get_root(&mut client).await;
            assert!(
                response.starts_with("HTTP/1.1 503") && response.contains("Connection: close"),
                "{response}"
            );
            assert_closed(&mut client).await;
        }
        let mut operator = TcpStream::connect(address).await.expect("the server listens");
        assert!(get("/v1/operator/autopilot/health", &mut operator).await.starts_with("HTTP/1.1 200"));
        drop((operator, busy.pop()));
        wait_until("a slot is freed", async || {
            let mut client = TcpStream::connect(address).await.expect("the server listens");
            get_root(&mut client).await.starts_with("HTTP/1.1 200")
        })
        .await;
    }

    #[tokio::test(start_paused = true)]
    async fn endless_request_loses_its_slot() {
        let address = start_server(1).await;
        let mut endless = TcpStream::connect(address).await.expect("a free slot");
        endless.write_all(b"GET / HTTP/1.1\r\n").await.expect("the connection is open");
        tokio::spawn(async move {
            while endless.write_all(b"A: b\r\n").await.is_ok() {
                tokio::time::sleep(HEADER_TIMEOUT / 2).await;
            }
        });
        // Others are refused until it times out.
        for _ in 0..1000 {
            let mut client = TcpStream::connect(address).await.expect("the server listens");
            if get_root(&mut client).await.starts_with("HTTP/1.1 200") {
                return;
            }
            tokio::time::sleep(HEADER_TIMEOUT / 50).await;
        }
        panic!("the endless request never released its slot");
    }
}
