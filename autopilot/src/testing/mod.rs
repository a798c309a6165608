//! Test support for promotion policies and for programs that embed autopilot: a cluster fixture ([`Situation`]),
//! conformance suites for [`Promoter`](crate::Promoter) and [`Cluster`](crate::Cluster), and fakes of the Raft
//! implementation and the application.

// Runs autopilot on each server of a test cluster.
#[cfg(feature = "tokio")]
mod autopilots;
#[cfg(feature = "tokio")]
mod clock;
// The conformance suite for promotion policies.
mod conformance;
// The conformance suite for `Cluster` adapters, which connect a Raft implementation (an engine).
#[cfg(feature = "tokio")]
mod engine;
mod fake;
// The conformance suite for such adapters under hung disks and failed links.
#[cfg(feature = "tokio")]
mod faults;
// Runs rounds of the control loop on a `Situation` until no change remains.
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
