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
//!
//! # Why the JSON gateway
//!
//! A gRPC client for etcd would need `protoc` and minutes of build time for a dozen small requests. The gateway needs
//! only the HTTP client that the binary already has. The cost is that certificates cannot authenticate etcd users.
//!
//! # Health
//!
//! The last contact of a member comes from polling it, and the progress of a snapshot transfer from the leader's
//! `/metrics`. Sync times come from each member's `etcd_disk_wal_fsync_duration_seconds`, so a watcher that acts can
//! transfer leadership away from a leader whose disk is an outlier. Links are not compared. With zones, the state also
//! shows the zone tolerance.
//!
//! A watcher that acts sends write probes. A probe lists the alarms twice, because etcd reports an index before syncing
//! it. That appends two log entries, creates no revision and uses no quota. If the leader does not respond, a follower
//! forwards the probe. If the leader's disk hangs, the next entry stops its heartbeats, and etcd elects another leader.
//!
//! The alarm for split brain means that two leaders each confirm a quorum, as after `--force-new-cluster`. A deposed
//! leader that still claims leadership does not count.
//!
//! # Dead members
//!
//! A member is dead when it does not respond to the watcher, and the leader's `/metrics` show no connection to it, or
//! no traffic from it for 10 s. Any other unresponsive member has unknown status: it is unhealthy, but never removed.
//! The time until a removal counts from the last response or unknown status. Reason messages call the watcher "the
//! application".
//!
//! etcd cannot undo a promotion. So with a target number of voters, a learner replaces a dead voter only if that voter
//! may be removed: not during its hold or maintenance window, and not with cleanup disabled. The removal follows
//! without a second wait, even if etcd elects a leader in between.
//!
//! The learner should be added in advance. etcd 3.7 adds a member only if the connected voters would be a quorum of the
//! larger cluster, and older versions, such as 3.4, refuse while any voter is down.
//!
//! # The lock
//!
//! Only the watcher whose lease holds the lock is active. The lease lasts 10 s. The watchers share three keys, and
//! write them only on change, so an idle watcher adds no revisions:
//!
//! | key | holds |
//! |---|---|
//! | `/autopilot/lock` | the active watcher's name; for the command, its process and host. A copy without a lease, as from `make-mirror`, counts as free |
//! | `/autopilot/intent` | the last requested change |
//! | `/autopilot/ledger` | a line with the Unix time in seconds, then the ledger: operator overrides, the floor and rate limit usage. An unreadable value blocks membership changes until it is deleted |
//!
//! etcd cannot make a membership change conditional on a lock or a configuration. So before each change, the watcher:
//!
//! 1. renews its lease;
//! 2. writes the intent, in a transaction that requires the lock;
//! 3. polls all members again, and checks that the membership is unchanged, a quorum follows the leader, and any member
//!    to be removed is still dead;
//! 4. sends the change, unless more than 3 s have passed since the renewal.
//!
//! One race remains: the process or the request is delayed after that, or an operator changes the membership at the same
//! time. Only etcd's `strict-reconfig-check` then protects the cluster.

#![allow(clippy::disallowed_methods, reason = "an adapter reads the clock")]

// Ordered from the lowest layer up.
mod client;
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
pub use error::OptionsError;
pub use member_metrics::Database;
pub use options::Options;
pub use versions::Note;
pub use watcher::{Report, Settings, Watcher, WatcherMode};
