//! Stage 4: promotions, demotions, removals and leadership transfers.
//!
//! Each rule yields candidate steps: `proposed_changes` those of the promoter, `failed_voters` those that take the vote
//! of a server that does not work, `removal` those that remove dead servers, and so on. `plan` chooses at most one.
//! `add`, `leave`, `departure` and `standbys` serve requests instead.
//!
//! The first allowed step of this list is taken, and each of the others gets a reason:
//!
//! 1. A leadership transfer away from a leader that is stalled, unreachable or unable to serve, if a quorum still replicates.
//!    It does not wait for the reconcile interval.
//! 2. A swap for a drained voter, or the next step in the replacement of a failed one. That includes any unhealthy voter that the
//!    promoter wants demoted.
//! 3. The steps of `autoscaling::last_resort`, and the remaining steps of drains: a leadership transfer, and then the demotion.
//! 4. Promotions, in the promoter's order. Without `removal.swap` and with an odd number of voters, one unhealthy voter is demoted
//!    first. So is an ineligible voter that the last promotion replaced, if the promoter asks for more voters.
//! 5. Demotions, in the promoter's order. For each promotion that is refused, one demotion waits (`awaits-promotion`).
//! 6. A leadership transfer that the promoter requests, unless the target is flapping; or one that lets the next leader demote
//!    this one, or that replaces an ineligible leader.
//! 7. Demotions of failed voters that have no replacement.
//! 8. Steps for outliers: a swap, a leadership transfer.
//! 9. Removals: stale non-voters, failed non-voters, stale voters, failed voters; each by id.

pub(crate) mod add;
pub(crate) mod departure;
pub(crate) mod drain;
pub(crate) mod failed_voters;
pub(crate) mod faulty_leader;
pub(crate) mod leave;
pub(crate) mod outliers;
pub(crate) mod plan;
pub(crate) mod proposed_changes;
pub(crate) mod removal;
pub(crate) mod standbys;
pub(crate) mod successor;
mod wanted;
pub(crate) mod what_if;

#[cfg(test)]
mod leave_tests;
