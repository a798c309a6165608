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

use autopilot_operator::http::{NOT_APPLIED, Reply};
use axum::Router;
use axum::http::{HeaderValue, Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::accept::{self, Entry};
use super::access;
use super::connection_limit::{self, Connection, Place, Room};
use crate::security::Security;

/// The connection limit.
const CONNECTIONS_MAX: usize = 2048;
/// The header size limit of a request.
const HEADER_BYTES_MAX: usize = 64 * 1024;
/// The pause after a failed accept, as when file descriptors run out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long a write to a client may stall.
const STUCK_TIMEOUT: Duration = Duration::from_secs(30);

/// Serves until `stop`, then gives in-flight requests a moment to finish.
pub(crate) async fn serve(
    listener: TcpListener,
    router: Router,
    security: Arc<Security>,
    stop: CancellationToken,
) {
    let connections = TaskTracker::new();
    let mut room = Room::new(connections_max());
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, &mut room) => accepted,
            () = stop.cancelled() => break,
        };
        match accepted {
            Ok((stream, from, place)) => {
                let connection =
                    enter(stream, from, Arc::clone(&security), router.clone(), place, stop.clone());
                connections.spawn(connection);
            }
            Err(error) => {
                tracing::warn!(%error, "cannot accept an HTTP connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    connections.close();
    let _ = tokio::time::timeout(Duration::from_secs(2), connections.wait()).await;
}

/// Allows at most half of the file descriptor limit; the rest is for data files.
fn connections_max() -> usize {
    let limit = getrlimit(Resource::Nofile);
    // The soft limit exists for programs that cannot handle more than 1,024 files.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });
    let files = getrlimit(Resource::Nofile).current.and_then(|files| usize::try_from(files).ok());
    files.map_or(CONNECTIONS_MAX, |files| CONNECTIONS_MAX.min(files / 2))
}

async fn accept(listener: &TcpListener, room: &mut Room) -> io::Result<(TcpStream, IpAddr, Place)> {
    let (stream, from) = listener.accept().await?;
    stream.set_nodelay(true)?;
    let place = room.place().await;
    place.connection.rest();
    Ok((stream, from.ip(), place))
}

/// Serves an accepted connection until it closes.
async fn enter(
    stream: TcpStream,
    from: IpAddr,
    security: Arc<Security>,
    router: Router,
    place: Place,
    stop: CancellationToken,
) {
    let connected = security.limits.connected(from, Instant::now());
    let entry = tokio::select! {
        entry = accept::open(stream, from, security.certificates.as_deref()) => entry,
        () = stop.cancelled() => Err(io::ErrorKind::Interrupted.into()),
        () = async { place.connection.end.cancelled().await; place.connection.stalled().await } => {
            Err(io::ErrorKind::TimedOut.into())
        }
    };
    match entry {
        Ok(Entry::Welcome(stream, visitor)) => {
            let refuse = |request: &mut Request<Incoming>| {
                request.extensions_mut().insert(visitor);
                // A rate-limited probe would take a healthy server out of service.
                if !connected.crowds && ["/livez", "/readyz"].contains(&request.uri().path()) {
                    return None;
                }
                access::count(&security, visitor, request.headers(), connected.crowds)
            };
            serve_connection(stream, router, refuse, place, stop).await;
        }
        Ok(Entry::Plain(stream)) => {
            serve_connection(stream, router, |_| Some(speaks_https()), place, stop).await;
        }
        Err(error) => tracing::debug!(%from, %error, "HTTP connection"),
    }
}

/// Serves a connection's requests with `refuse` or the router.
async fn serve_connection(
    stream: impl AsyncRead + AsyncWrite + Unpin,
    router: Router,
    refuse: impl Fn(&mut Request<Incoming>) -> Option<Reply>,
    place: Place,
    stop: CancellationToken,
) {
    let mut builder = http1::Builder::new();
    // Title-case header names as Go does: some clients match them exactly.
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(None)
        .max_buf_size(HEADER_BYTES_MAX)
        .title_case_headers(true);
    let stream = TokioIo::new(Unstuck { stream, stuck: None, connection: Arc::clone(&place.connection) });
    let router = TowerToHyperService::new(router);
    let (place, router) = (&place, &router);
    let service = service_fn(|mut request: Request<Incoming>| {
        place.connection.work();
        let helps = connection_limit::is_helper(&request);
        let refusal = refuse(&mut request);
        async move {
            let served = refusal.is_some() || place.serves(helps).await;
            let mut answer = match refusal {
                Some(refusal) => Ok(refusal.into_response()),
                None if served => router.call(request).await,
                None => Ok(full_house()),
            };
            if let Ok(answer) = &mut answer
                && (!served || place.is_scarce())
            {
                answer.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
            }
            place.connection.rest();
            answer
        }
    });
    let mut connection = pin!(builder.serve_connection(stream, service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        () = stop.cancelled() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
        () = place.connection.end.cancelled() => {
            connection.as_mut().graceful_shutdown();
            tokio::select! {
                ended = connection => ended,
                () = place.connection.stalled() => return,
            }
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "HTTP connection");
    }
}

/// The response to plain HTTP on a TLS port, as in Go's servers.
fn speaks_https() -> Reply {
    let text = "this server requires HTTPS; use an https:// address and specify its CA certificate";
    Reply::new(StatusCode::BAD_REQUEST, "text/plain; charset=utf-8", text).with_header("connection", "close")
}

/// The response at the connection limit. Nothing was changed.
fn full_house() -> Response {
    let text = "this server has reached its connection limit; retry later or use another server";
    let reply = Reply::new(StatusCode::SERVICE_UNAVAILABLE, "text/plain; charset=utf-8", text);
    reply.with_header(NOT_APPLIED, 1).with_header("retry-after", 1).into_response()
}

/// A connection that fails when a write stalls for [`STUCK_TIMEOUT`], so that its response is not held forever.
struct Unstuck<S> {
    stream: S,
    /// Runs while a write is blocked.
    stuck: Option<Pin<Box<Sleep>>>,
    connection: Arc<Connection>,
}

impl<S> Unstuck<S> {
    fn judge<T>(&mut self, context: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.stuck = None;
            return written;
        }
        let stuck = self.stuck.get_or_insert_with(|| Box::pin(tokio::time::sleep(STUCK_TIMEOUT)));
        stuck.as_mut().poll(context).map(|()| Err(io::ErrorKind::TimedOut.into()))
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Unstuck<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Unstuck<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        if written.is_ready() {
            self.connection.took();
        }
        self.judge(context, written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, parts);
        if written.is_ready() {
            self.connection.took();
        }
        self.judge(context, written)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.judge(context, flushed)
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

    #[tokio::test(start_paused = true)]
    async fn a_client_that_never_reads_is_dropped_and_a_slow_one_is_not() {
        let (client, stream) = tokio::io::duplex(16);
        let mut server = Unstuck { stream, stuck: None, connection: Connection::new() };
        let dropped = server.write_all(&[7; 100]).await.expect_err("it does not read");
        assert_eq!(dropped.kind(), io::ErrorKind::TimedOut);
        drop(client);

        let (mut client, stream) = tokio::io::duplex(16);
        let mut server = Unstuck { stream, stuck: None, connection: Connection::new() };
        let slow = async {
            for _ in 0..10 {
                tokio::time::sleep(STUCK_TIMEOUT * 2 / 3).await;
                client.read_exact(&mut [0; 10]).await.expect("there is more");
            }
        };
        let (written, ()) = tokio::join!(server.write_all(&[7; 100]), slow);
        written.expect("it reads");
    }

    async fn asked(stream: &mut TcpStream) -> String {
        asked_for("/", stream).await
    }

    async fn asked_for(path: &str, stream: &mut TcpStream) -> String {
        let request = format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n");
        stream.write_all(request.as_bytes()).await.expect("it is open");
        let mut answer = vec![0; 1024];
        let length = stream.read(&mut answer).await.expect("an answer");
        String::from_utf8_lossy(&answer[..length]).into_owned()
    }

    async fn is_over(stream: &mut TcpStream) {
        assert_eq!(stream.read(&mut [0; 16]).await.expect("an end"), 0);
    }

    /// Starts a server with this connection limit that accepts every request.
    async fn small(size: usize) -> std::net::SocketAddr {
        serving(size, Router::new().fallback(async || "here")).await
    }

    async fn serving(size: usize, router: Router) -> std::net::SocketAddr {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let address = listener.local_addr().expect("an address");
        let mut room = Room::new(size);
        tokio::spawn(async move {
            loop {
                let (stream, _, place) = accept(&listener, &mut room).await.expect("a connection");
                let (router, never) = (router.clone(), CancellationToken::new());
                tokio::spawn(serve_connection(
                    stream,
                    router,
                    |_: &mut Request<Incoming>| None,
                    place,
                    never,
                ));
            }
        });
        address
    }

    #[tokio::test]
    async fn connections_are_kept_while_there_is_room_and_their_end_is_announced() {
        let address = small(8).await;
        let mut clients = Vec::new();
        for _ in 0..5 {
            let mut client = TcpStream::connect(address).await.expect("there is room");
            assert!(!asked(&mut client).await.contains("Connection: close"));
            clients.push(client);
        }
        tokio::time::pause();
        tokio::time::advance(Duration::from_secs(3600)).await;
        assert!(asked(&mut clients[0]).await.starts_with("HTTP/1.1 200"), "nothing ends it");
        let mut client = TcpStream::connect(address).await.expect("there is room");
        assert!(asked(&mut client).await.contains("Connection: close"), "room gets short");
        is_over(&mut client).await;
    }

    #[tokio::test]
    async fn those_that_have_been_idle_for_longest_make_room() {
        let address = small(3).await;
        let mut silent = Vec::new();
        for _ in 0..3 {
            silent.push(TcpStream::connect(address).await.expect("there is room"));
        }
        let mut client = TcpStream::connect(address).await.expect("it waits in the backlog");
        assert!(asked(&mut client).await.starts_with("HTTP/1.1 200"));
        is_over(&mut silent[0]).await;
    }

    #[tokio::test]
    async fn where_all_are_busy_others_are_refused_at_once_and_operators_are_not() {
        let waiting = Arc::new(tokio::sync::Semaphore::new(0));
        let counted = Arc::clone(&waiting);
        // Simulates a blocking query.
        let wait = async move || {
            counted.add_permits(1);
            std::future::pending::<String>().await
        };
        let router = Router::new().route("/wait", axum::routing::get(wait)).fallback(async || "here");
        let address = serving(8, router).await;
        let mut busy = Vec::new();
        for _ in 0..7 {
            let mut client = TcpStream::connect(address).await.expect("there is room");
            client.write_all(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("it is open");
            busy.push(client);
        }
        let _all = waiting.acquire_many(7).await.expect("never closed");
        for _ in 0..20 {
            let mut client = TcpStream::connect(address).await.expect("it listens");
            let answer = asked(&mut client).await;
            assert!(answer.starts_with("HTTP/1.1 503") && answer.contains("Connection: close"), "{answer}");
            is_over(&mut client).await;
        }
        let mut operator = TcpStream::connect(address).await.expect("it listens");
        assert!(asked_for("/v1/operator/autopilot/health", &mut operator).await.starts_with("HTTP/1.1 200"));
        drop((operator, busy.pop()));
        let mut client = TcpStream::connect(address).await.expect("it listens");
        assert!(asked(&mut client).await.starts_with("HTTP/1.1 200"), "somebody went");
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_never_ends_holds_no_place() {
        let address = small(1).await;
        let mut endless = TcpStream::connect(address).await.expect("there is room");
        endless.write_all(b"GET / HTTP/1.1\r\n").await.expect("it is open");
        tokio::spawn(async move {
            while endless.write_all(b"A: b\r\n").await.is_ok() {
                tokio::time::sleep(HEADER_TIMEOUT / 2).await;
            }
        });
        // Others are refused until it times out.
        for _ in 0..1000 {
            let mut client = TcpStream::connect(address).await.expect("it listens");
            if asked(&mut client).await.starts_with("HTTP/1.1 200") {
                return;
            }
            tokio::time::sleep(HEADER_TIMEOUT / 50).await;
        }
        panic!("nobody else is served");
    }
}
