//! Promotion policies for autopilot. This server keeps one voter in each zone, and the zone's other servers as standbys:
//!
//! ```
//! use autopilot::ManagedRaft;
//! use promoter_plugins::{Policies, Zones};
//!
//! async fn start(parts: raft::RaftBuilder, zone: &str) -> Result<ManagedRaft, Box<dyn std::error::Error>> {
//!     let server = ManagedRaft::start(parts, Policies::from(Zones::by("zone"))).await?;
//!     server.join(["10.0.0.1:8300"], &[("zone", zone)]).await?;
//!     Ok(server)
//! }
//! ```
//!
//! * [`ReadReplicas`]: servers that declare themselves read replicas never vote.
//! * [`Upgrade`]: blue/green and rolling upgrades.
//! * [`Policies::target`]: a fixed number of voters.
//! * [`Zones`]: one voter per redundancy zone; the other servers are standbys.
//! * [`Spread`]: no region, zone, rack or host holds a majority of the voters.
//! * [`LeaderPreference`]: which servers should or should not lead.
//!
//! [`Policies`] combines any of them into one promoter.
//!
//! # Try a policy without servers
//!
//! ```
//! use autopilot::testing::Situation;
//! use promoter_plugins::{Policies, Zones};
//!
//! let policies = Policies::from(Zones::by("zone"));
//! // The voter of zone c failed. Its standby takes over.
//! let mut situation = Situation::new("n1").voter("n2").voter("n3").nonvoter("n4").nonvoter("n5").failed("n3");
//! for (server, zone) in [("n1", "a"), ("n2", "b"), ("n3", "c"), ("n4", "a"), ("n5", "c")] {
//!     situation = situation.meta(server, "zone", zone);
//! }
//! // Call the policies with the input that autopilot would give them for this cluster fixture.
//! let changes = situation.ask(&policies, |input| autopilot::Promoter::changes(&policies, input));
//! assert_eq!(changes.promotions[0].server.as_str(), "n5");
//! assert_eq!(changes.promotions[0].reason, "zone c has no healthy voter");
//! assert_eq!(changes.demotions[0].server.as_str(), "n3");
//! ```

mod leader;
mod notes;
mod policies;
mod read_replica;
mod upgrade;
mod warnings;
mod zones;

mod canary;
mod changes;
mod description;
mod desired_voters;
mod migration;
mod progress;
mod promoter;
mod rolling;
mod selection;
mod size;
mod standbys;
mod version;
mod view;

pub use leader::{LeaderPreference, Selector};
pub use policies::{Policies, Spread};
pub use read_replica::ReadReplicas;
pub use upgrade::{Upgrade, UpgradeInfo, UpgradeMode, UpgradeStatus, VersionServers};
pub use warnings::Warning;
pub use zones::{ZoneState, Zones};
