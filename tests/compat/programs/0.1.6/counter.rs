use std::process::ExitCode;

use autopilot_node::axum::{Router, extract::State, routing::get};
use autopilot_node::{Error, Node, Replicated};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl Replicated for Counter {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 = self.0.saturating_add(amount);
        self.0
    }
}

async fn add(State(node): State<Node<Counter>>) -> Result<String, Error> {
    Ok(node.propose(&1).await?.to_string())
}

async fn read(State(node): State<Node<Counter>>) -> Result<String, Error> {
    node.read(|counter| counter.0.to_string()).await
}

fn main() -> ExitCode {
    Node::builder("counter", Counter::default())
        .version(env!("CARGO_PKG_VERSION"))
        .routes(|node| Router::new().route("/counter", get(read).post(add)).with_state(node))
        .main()
}
