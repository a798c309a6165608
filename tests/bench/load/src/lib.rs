//! A closed-loop load generator: each client sends a request as soon as its previous one completes.
//!
//! `hashicorp/load.go` implements the same loop in Go. Keep the two in sync.

mod options;
pub mod sql;

use std::time::{Duration, Instant};

pub use options::Options;

/// The contents of every command and value.
pub static PAYLOAD: [u8; 256] = [b'x'; 256];

const WARM_UP: Duration = Duration::from_millis(300);
const ERROR_BACKOFF: Duration = Duration::from_millis(5);

/// The failure of a request, or of a benchmark's setup.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// A source of sequential requests.
pub trait Client: Send + 'static {
    /// Sends one request and waits for the response.
    fn request(&mut self) -> impl Future<Output = Result<(), Error>> + Send;
}

impl<F, R> Client for F
where
    F: FnMut() -> R + Send + 'static,
    R: Future<Output = Result<(), Error>> + Send,
{
    fn request(&mut self) -> impl Future<Output = Result<(), Error>> + Send {
        self()
    }
}

#[derive(Default)]
struct Samples {
    /// Successful requests that started after the warm-up.
    latencies: Vec<Duration>,
    /// Failed requests, including those of the warm-up.
    errors: u64,
    last_error: Option<String>,
}

async fn drive(mut client: impl Client, start: Instant, end: Instant) -> Samples {
    let mut samples = Samples::default();
    loop {
        let sent = Instant::now();
        if sent >= end {
            return samples;
        }
        match client.request().await {
            Ok(()) if sent >= start => samples.latencies.push(sent.elapsed()),
            Ok(()) => {}
            Err(error) => {
                samples.errors += 1;
                samples.last_error = Some(error.to_string());
                tokio::time::sleep(ERROR_BACKOFF).await;
            }
        }
    }
}

/// Runs the clients concurrently for a warm-up plus `seconds`, then prints the result as one line of JSON.
pub async fn measure(clients: Vec<impl Client>, seconds: f64) {
    let start = Instant::now() + WARM_UP;
    let end = start + Duration::from_secs_f64(seconds);
    let tasks: Vec<_> = clients.into_iter().map(|client| tokio::spawn(drive(client, start, end))).collect();
    let mut all = Samples::default();
    for task in tasks {
        let samples = task.await.expect("a client panicked");
        all.latencies.extend(samples.latencies);
        all.errors += samples.errors;
        all.last_error = samples.last_error.or(all.last_error);
    }
    all.latencies.sort_unstable();
    let percentile_ms = |percent: usize| {
        let index = all.latencies.len().saturating_sub(1) * percent / 100;
        all.latencies.get(index).map_or(0.0, |latency| latency.as_secs_f64() * 1e3)
    };
    let result = serde_json::json!({
        "rate": all.latencies.len() as f64 / seconds,
        "p99_ms": percentile_ms(99),
        "max_ms": percentile_ms(100),
        "errors": all.errors,
        "last_error": all.last_error,
    });
    println!("{result}");
}
