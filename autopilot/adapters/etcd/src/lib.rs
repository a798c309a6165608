//! Autopilot for an existing cluster of etcd 3.4 to 3.7, through etcd's JSON gateway.
//!
//! [`EtcdCluster`] is the etcd adapter for your own [`Autopilot`](autopilot::Autopilot). A [`Watcher`] runs autopilot
//! beside the cluster, and is unrelated to etcd's watch API. It is the command `autopilot watch etcd` without the
//! printing: it follows etcd's leader, and uses a lock so that only one watcher makes changes. `Settings::act_as` is
//! the name under which it does so. See `docs/guides/engines.md` for the rules.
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
mod deprecated;
mod error;
mod options;
mod wire;

mod member_metrics;
// Polls the status of all members.
mod status;
// Warnings (`Note`) about etcd versions with known bugs.
mod versions;

mod cluster;
// The final safety check before a membership change.
mod guard;
mod lock;

// Tells the operator how to regain failure tolerance.
mod advice;
// Autopilot's `ApplicationIntegration`, which stores autopilot's state in an etcd key.
mod application;
// Decides which learners to promote.
mod policy;
mod watcher;

pub use cluster::EtcdCluster;
pub use deprecated::*;
pub use error::OptionsError;
// The disk usage of a member's database.
pub use member_metrics::Database;
pub use options::Options;
pub use versions::Note;
pub use watcher::{Report, Settings, Watcher, WatcherMode};
