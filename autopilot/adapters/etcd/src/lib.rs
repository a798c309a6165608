//! Autopilot for an existing cluster of etcd 3.4 to 3.7, through etcd's JSON gateway.
//!
//! [`EtcdCluster`] is the etcd adapter for your own [`Autopilot`](autopilot::Autopilot). A [`Watcher`] is the command
//! `autopilot watch etcd` without the printing: it follows etcd's leader, and uses a lock so that only one watcher
//! makes changes. See `docs/reference/engines.md` for the rules.
//!
//! ```
//! use autopilot_etcd::{EtcdCluster, Options, OptionsError, Settings, Watcher};
//!
//! async fn watch(endpoint: &str) -> Result<(), OptionsError> {
//!     let mut settings = Settings::default();
//!     settings.act_as = Some("my operator".to_owned());
//!     let mut watcher = Watcher::new(EtcdCluster::new(Options::new([endpoint]))?, settings);
//!     loop {
//!         println!("{:?}", watcher.poll().await.map(|report| report.state.severity));
//!         tokio::time::sleep(Watcher::PAUSE_MAX).await;
//!     }
//! }
//! ```

#![allow(clippy::disallowed_methods, reason = "an adapter reads the clock")]

// Ordered from the lowest layer up.
mod client;
mod compat;
mod error;
mod notes;
mod options;
mod wire;

mod member_metrics;
mod status;
mod versions;

mod cluster;
mod guard;
mod lock;

mod advice;
mod application;
mod policy;
mod watcher;

pub use cluster::EtcdCluster;
pub use compat::*;
pub use error::OptionsError;
pub use member_metrics::Database;
pub use options::Options;
pub use versions::Note;
pub use watcher::{Report, Settings, Watcher, WatcherMode};
