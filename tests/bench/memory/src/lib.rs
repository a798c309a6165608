//! The runtimes of the in-process benchmarks: one for the three servers, another for the clients.

use load::{Client, Options};
use tokio::runtime::{Builder, Runtime};

fn runtime(name: &str, workers: usize) -> Runtime {
    let mut builder = Builder::new_multi_thread();
    builder.worker_threads(workers).thread_name(name).enable_all().build().expect("failed to start a runtime")
}

/// Creates the servers' runtime, with `--workers` threads.
pub fn server_runtime(options: &Options) -> Runtime {
    runtime("server", options.require("workers"))
}

/// Runs `--clients` copies of `client` on one thread for `--seconds` and prints the result.
pub fn measure(options: &Options, client: impl Client + Clone) {
    let clients = vec![client; options.require("clients")];
    runtime("client", 1).block_on(load::measure(clients, options.require("seconds")));
}
