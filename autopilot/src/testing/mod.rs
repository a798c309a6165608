//! Test support for promoters and for programs that embed autopilot: a cluster fixture ([`Situation`]),
//! conformance suites for [`Promoter`](crate::Promoter) and [`Cluster`](crate::Cluster), and fakes of the Raft
//! implementation and the application.
//!
//! # Test a promoter
//!
//! [`Situation`] is a fixture that describes a cluster, and runs a round on it.
//!
//! ```
//! use autopilot::testing::{Conformance, Situation};
//! use autopilot::{Changes, Promoter, PromoterInput, Step};
//!
//! /// At most three voters.
//! struct Three;
//!
//! impl Promoter for Three {
//!     fn name(&self) -> &str {
//!         "three"
//!     }
//!
//!     fn changes(&self, input: &PromoterInput<'_>) -> Changes {
//!         input.changes_to(input.reliable_voters().chain(input.candidates()).take(3), "three servers vote")
//!     }
//! }
//!
//! Conformance::new().check(&Three);
//! let round = Situation::new("n1").voter("n2").nonvoter("n3").nonvoter("n4").round(&Three);
//! assert_eq!(round.plan.step.unwrap().step, Step::Promote { id: "n3".into(), address: "n3.test:8300".into() });
//! ```
//!
//! To test a promoter against the rounds of a real cluster, pass
//! [`Autopilot::recorded_rounds`](crate::Autopilot::recorded_rounds) to a [`Replay`](crate::core::Replay).

#[cfg(feature = "tokio")]
mod autopilots;
#[cfg(feature = "tokio")]
mod clock;
mod conformance;
#[cfg(feature = "tokio")]
mod engine;
mod fake;
#[cfg(feature = "tokio")]
mod faults;
mod settle;
mod situation;
mod voter_loss;

#[cfg(feature = "tokio")]
pub use clock::runtime_clock;
pub use conformance::{Conformance, promoter_conformance};
#[cfg(feature = "tokio")]
pub use engine::{TestCluster, cluster_conformance};
pub use fake::{Behaviour, FakeApplication, FakeCluster};
#[cfg(feature = "tokio")]
pub use faults::{FaultScenario, FaultyCluster, fault_conformance};
pub use situation::Situation;
