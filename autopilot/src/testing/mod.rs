//! For tests of policies and of programs that embed autopilot: situations to judge, suites that every
//! [`Promoter`](crate::Promoter) and every [`Cluster`](crate::Cluster) must pass, and an engine and an
//! application that are played.

#[cfg(feature = "tokio")]
mod clock;
mod conformance;
#[cfg(feature = "tokio")]
mod engine;
mod fake;
#[cfg(feature = "tokio")]
mod faults;
#[cfg(feature = "tokio")]
mod pilots;
mod situation;

#[cfg(feature = "tokio")]
pub use clock::runtime_clock;
pub use conformance::promoter_conformance;
#[cfg(feature = "tokio")]
pub use engine::{TestCluster, cluster_conformance};
pub use fake::{Behaviour, FakeApplication, FakeCluster};
#[cfg(feature = "tokio")]
pub use faults::{FaultScenario, FaultyCluster, fault_conformance};
pub use situation::Situation;
