//! Keeps the state in redb, so that a restart neither restores a snapshot nor replays the log.
//!
//! Run `cargo run -p raft --example durable -- DIRECTORY` several times: the value keeps growing.

mod server;
mod store;

use std::path::PathBuf;

use raft::sessions::{Session, SessionStateMachine};

#[tokio::main]
async fn main() -> Result<(), server::Error> {
    let dir = PathBuf::from(std::env::args_os().nth(1).ok_or("usage: durable DIRECTORY")?);
    std::fs::create_dir_all(&dir)?;
    let store = store::Store::open(&dir.join("state.redb"))?;
    let raft = server::start(&dir, SessionStateMachine::new(store)).await?;

    // With a session, a retry is applied only once.
    let mut session = Session::open(&raft).await?;
    let applied = session.request("runs=x").send(&raft).await?;
    println!("this is run {}", String::from_utf8_lossy(&applied.response));
    raft.shutdown().await;
    Ok(())
}
