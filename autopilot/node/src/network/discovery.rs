//! Finds the addresses to join: fixed ones, those that commands print, and those that the application's functions return.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::{BoxFuture, join_all};
use tokio::runtime::Handle;
use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;

use crate::network::address;
use crate::system::shell;

/// How long a command or function may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a result is reused. Callers retry more often than a cloud's API should be called.
const REUSE_FOR: Duration = Duration::from_secs(3);
const OUTPUT_BYTES_MAX: usize = 64 << 10;
/// Each attempt to join sends a datagram to every address.
const ADDRESSES_MAX: usize = 1024;

pub(crate) type JoinFunction = Arc<dyn Fn() -> BoxFuture<'static, io::Result<Vec<String>>> + Send + Sync>;

/// Returns the command of an entry of `join` that has the form `exec=COMMAND`.
pub(crate) fn command(entry: &str) -> Option<&str> {
    entry.trim().strip_prefix("exec=")
}

/// The sources of a server's join addresses.
#[derive(Default)]
pub(crate) struct Discovery {
    sources: Vec<Source>,
    /// Locked during a lookup, so that concurrent callers share one.
    latest: tokio::sync::Mutex<Option<(Instant, Found)>>,
    failure: parking_lot::Mutex<Option<String>>,
}

/// The result of a lookup.
#[derive(Clone, Debug)]
pub(crate) struct Found {
    /// Each is `host:port`.
    pub(crate) addresses: Vec<String>,
    /// Whether every source succeeded.
    pub(crate) is_complete: bool,
}

enum Source {
    Address(String),
    Command(String),
    /// It runs on the application's runtime, where it cannot block the server.
    Function(JoinFunction, Handle),
}

impl Discovery {
    /// Takes the validated entries of `join`.
    pub(crate) fn new(join: &[String]) -> Self {
        let source = |entry: &String| match command(entry) {
            Some(command) => Source::Command(command.to_owned()),
            None => Source::Address(entry.clone()),
        };
        Self { sources: join.iter().map(source).collect(), ..Self::default() }
    }

    pub(crate) fn with_functions(mut self, functions: &[JoinFunction], runtime: &Handle) -> Self {
        self.sources.extend(functions.iter().map(|it| Source::Function(Arc::clone(it), runtime.clone())));
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.sources.is_empty()
    }

    /// Returns why the last lookup was incomplete.
    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().clone()
    }

    /// Asks all sources, unless it has just done so. Cancel safe.
    pub(crate) async fn lookup(&self) -> Found {
        let mut latest = self.latest.lock().await;
        if let Some((_, found)) = latest.as_ref().filter(|(at, _)| at.elapsed() < REUSE_FOR) {
            return found.clone();
        }
        let mut addresses = Vec::new();
        let mut failure = None;
        for result in join_all(self.sources.iter().map(Source::lookup)).await {
            match result {
                Ok(found) => addresses.extend(found),
                Err(error) => {
                    tracing::warn!("{error}; will retry");
                    failure = Some(error);
                }
            }
        }
        let found = Found { addresses, is_complete: failure.is_none() };
        *self.failure.lock() = failure;
        *latest = Some((Instant::now(), found.clone()));
        found
    }
}

/// Leaves out the commands, which may hold credentials.
impl fmt::Debug for Discovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Discovery").finish_non_exhaustive()
    }
}

impl Source {
    async fn lookup(&self) -> Result<Vec<String>, String> {
        let (kind, result) = match self {
            Self::Address(address) => return Ok(vec![address.clone()]),
            Self::Command(command) => {
                ("command", addresses_in(shell::output(command, OUTPUT_BYTES_MAX)).await)
            }
            Self::Function(function, runtime) => {
                let function = Arc::clone(function);
                let task = AbortOnDropHandle::new(runtime.spawn(async move { function().await }));
                ("function", addresses_in(async { Ok(task.await??.join(" ")) }).await)
            }
        };
        result.map_err(|error| format!("the join {kind} failed: {error}"))
    }
}

/// Waits for a list of addresses, and parses it.
async fn addresses_in(output: impl Future<Output = io::Result<String>>) -> Result<Vec<String>, String> {
    let output =
        tokio::time::timeout(TIMEOUT, output).await.map_err(|_| format!("it took over {TIMEOUT:?}"))?;
    let text = output.map_err(|error| error.to_string())?;
    // An empty list must not let a server conclude that it is the first, and bootstrap alone.
    if text.trim().is_empty() {
        return Err("it returned no address".to_owned());
    }
    let addresses = address::gossip(&text).map_err(|(part, _)| {
        let part: String = part.chars().take(80).collect();
        // Clients see the error, and the output may hold credentials.
        tracing::warn!("{part:?} is not a gossip address");
        "it returned something other than HOST or HOST:PORT; see the server's log".to_owned()
    })?;
    if addresses.len() > ADDRESSES_MAX {
        return Err(format!("it returned {} addresses, the limit is {ADDRESSES_MAX}", addresses.len()));
    }
    Ok(addresses)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[tokio::test]
    async fn command_prints_addresses() {
        let found =
            Discovery::new(&[r"exec=seq 50000 >&2; printf 'a\tb:1\r\n::1,c\n'".to_owned()]).lookup().await;
        assert_eq!(found.addresses, ["a:8301", "b:1", "[::1]:8301", "c:8301"]);
        assert!(found.is_complete);
    }

    #[tokio::test]
    async fn failed_command_is_reported_and_leaves_other_addresses() {
        for (command, detail) in [
            ("echo a; seq 1000 >&2; echo secret >&2; exit 3", "status: 3"),
            ("true", "no address"),
            ("echo a key=secret", "HOST:PORT"),
            ("printf %09999d 0", "HOST:PORT"),
            ("yes", "65536"),
            ("yes a | head -n 1025", "1025"),
        ] {
            let discovery = Discovery::new(&[format!("exec={command}"), "fixed:1".to_owned()]);
            let found = discovery.lookup().await;
            assert!(found.addresses == ["fixed:1"] && !found.is_complete, "{command}: {found:?}");
            let failure = discovery.failure().expect(command);
            assert!(failure.contains(detail) && !failure.contains("secret"), "{command}: {failure}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn function_is_called_again_after_a_hang_or_panic() {
        let calls = AtomicUsize::new(0);
        let function: JoinFunction = Arc::new(move || match calls.fetch_add(1, Ordering::Relaxed) {
            0 => Box::pin(std::future::pending()),
            1 => panic!("a bug in the application"),
            _ => Box::pin(async { Ok(vec!["a".to_owned()]) }),
        });
        let discovery = Discovery::default().with_functions(&[function], &Handle::current());
        for _ in 0..2 {
            assert!(!discovery.lookup().await.is_complete);
            assert!(!discovery.lookup().await.is_complete, "the result is reused");
            tokio::time::advance(REUSE_FOR).await;
        }
        assert_eq!(discovery.lookup().await.addresses, ["a:8301"]);
        assert_eq!(discovery.failure(), None);
    }
}
