//! Test support for promotion policies and for programs that embed autopilot: a cluster fixture ([`Situation`]),
//! conformance suites for [`Promoter`](crate::Promoter) and [`Cluster`](crate::Cluster), and fakes of the Raft
//! implementation and the application.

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
