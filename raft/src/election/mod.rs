//! Standalone leader election, with no log and no storage. The application provides the transport.
//!
//! [`ElectionCore`] is the state machine and `Election` (feature `tokio`) drives it. It uses the messages of
//! the `election` package of [mailgun/holster](https://github.com/mailgun/holster); that compatibility is
//! tested only against a model of holster. By default there is one leader at a time, also during a network
//! partition. The examples `election` and `only_on_leader` are complete programs.
//!
//! ```
//! # #[cfg(feature = "tokio")] mod example {
//! use std::time::Duration;
//! use raft::election::{Election, ElectionConfig, ElectionRpc};
//!
//! /// Every server calls this. The job runs on the one that leads.
//! async fn clean_up_every_minute(id: &str, peers: Vec<String>, network: impl ElectionRpc) {
//!     let config = ElectionConfig::new(id, peers);
//!     let election = Election::start(config, network).expect("a list of peers with this server in it");
//!     loop {
//!         tokio::time::sleep(Duration::from_secs(60)).await;
//!         if election.is_leader() {
//!             println!("cleaning up");
//!         }
//!     }
//! }
//! # }
//! ```
//!
//! Pass incoming requests to `Election::receive`. Authenticate them first, because any sender can change the peer
//! list. When membership changes, call `set_peers` on every server.
//!
//! # Leadership overlap
//!
//! Leaderships overlap only if `leader_quorum_timeout` is set above `heartbeat_timeout`, and then by at most the difference.
//! A leader then keeps leading for longer when responses are late.
//!
//! This bound assumes:
//!
//! * **All servers have the same peer list**, and have had it for a `leader_quorum_timeout`. A server whose list
//!   contains only itself elects itself, unless `minimum_quorum` prevents it.
//! * **All servers have the same timeouts.**
//! * **Clock rates agree within 1 %**, and no clock jumps twice within a `heartbeat_timeout`. On Linux and Android,
//!   clocks advance during suspend. Elsewhere, a resumed leader may temporarily believe it still leads.
//! * **All servers run this library.** [mailgun/holster](https://github.com/mailgun/holster) servers use the same
//!   messages, but follow whichever leader they last heard from.
//!
//! A paused process detects lost leadership as soon as it resumes, but a running job continues.
//!
//! # Terms and fencing
//!
//! On the leader, `Election::leader_term` returns the term in which it was elected. A resource that rejects lower
//! terms can fence a deposed leader, provided all servers have the same peers and none has restarted. Terms are not
//! persisted, so they can repeat or decrease after restarts. Do not use them as fencing tokens for critical data.
//!
//! # When to use Raft
//!
//! Use [`Raft`](crate) if a second leader would cause damage beyond duplicate work, or if a leader needs its
//! predecessor's state. With Raft, only one leader can commit, and committed entries survive failover.
//!
//! # Coming from holster
//!
//! Both implementations can share an election. Leadership overlap is bounded only among this library's servers,
//! which follow a leader until it times out or resigns. A holster leader's resignation omits its id, so the next
//! election takes one `heartbeat_timeout` longer.
//!
//! | holster | this module | difference |
//! |---|---|---|
//! | `NewNode`, `Start`, `Stop` | `Election::start`, `Election::stop` | |
//! | `SendRPC`, `ReceiveRPC` | `ElectionRpc::send`, `Election::receive` | The same JSON |
//! | `SetPeers`, `Resign` | `Election::set_peers`, `Election::resign` | A list without the server itself is refused, and nothing changes |
//! | `GetState`, `GetLeader`, `IsLeader` | `Election::state`, `Election::leader`, `Election::is_leader` | They never wait |
//! | `OnUpdate` | `Election::on_change`, `Election::changes` | |
//! | `Config` | `ElectionConfig` | The same defaults |
//! | `WaitForConnect` | | Not needed: requests to a server that is not listening yet are retried |
//!
//! Reading order: [`Request`] and [`Response`], [`ElectionConfig`], [`ElectionCore`], `Election`.

mod config;
mod core;
#[cfg(feature = "tokio")]
mod driver;
mod message;
#[cfg(test)]
mod tests;

pub use config::{ElectionConfig, ElectionError};
pub use core::{Effect, ElectionCore, Input};
#[cfg(feature = "tokio")]
pub use driver::{Election, ElectionRpc, ElectionWatch};
pub use message::{Request, Response, Role, State};
