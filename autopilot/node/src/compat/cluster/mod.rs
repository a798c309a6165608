//! Works with members of earlier releases during an upgrade.

pub(crate) mod policy_support;
pub(crate) mod reports;
#[cfg(all(test, feature = "testing"))]
mod tests;
