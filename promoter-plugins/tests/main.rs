//! The integration tests of the policies, in one binary.

mod composition;
mod conformance;
mod eligibility;
mod examples;
mod external_crate;
mod policies;
mod read_replica;
mod scenarios;
