//! Leader election over HTTP. Start three processes, each with its own address followed by all three addresses:
//!
//! ```sh
//! cargo run -p raft --example election -- 127.0.0.1:7001 127.0.0.1:7001 127.0.0.1:7002 127.0.0.1:7003
//! ```

use std::error::Error;
use std::time::Duration;

use axum::{Router, body::Bytes, extract::State, http::StatusCode, routing::post};
use raft::election::{Election, ElectionConfig, ElectionRpc, Request, Response};

struct Http(ureq::Agent);

impl ElectionRpc for Http {
    async fn send(&self, peer: &str, request: Request) -> Result<Response, Box<dyn Error + Send + Sync>> {
        let call = self.0.post(format!("http://{peer}/rpc"));
        let response = tokio::task::spawn_blocking(move || call.send_json(request)?.body_mut().read_json());
        Ok(response.await??)
    }
}

async fn receive(State(election): State<Election>, body: Bytes) -> Result<Vec<u8>, (StatusCode, String)> {
    let bad_request = |error: serde_json::Error| (StatusCode::BAD_REQUEST, error.to_string());
    let request = serde_json::from_slice(&body).map_err(bad_request)?;
    serde_json::to_vec(&election.receive(request)).map_err(bad_request)
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let address = arguments.next().ok_or("usage: election ADDRESS PEER...")?;
    let listener = tokio::net::TcpListener::bind(&address).await?;

    let mut config = ElectionConfig::new(address, arguments);
    config.heartbeat_timeout = Duration::from_secs(1);
    config.election_timeout = Duration::from_secs(1);
    let http = ureq::Agent::config_builder().timeout_global(Some(Duration::from_secs(1))).build();
    let election = Election::start(config, Http(http.into())).map_err(|error| error.to_string())?;
    election.on_change(|leader| println!("leader: {}", leader.unwrap_or("nobody")));

    axum::serve(listener, Router::new().route("/rpc", post(receive)).with_state(election)).await?;
    Ok(())
}
