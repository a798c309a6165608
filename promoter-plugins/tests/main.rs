//! The integration tests of the policies, in one binary.

mod composition;
mod eligibility;
mod examples;
mod policies;
mod read_replica;
mod scenarios;
mod tables;
mod upgrade_size;
