//! Stage 4: promotions, demotions, removals and leadership transfers.
//!
//! Each rule yields candidate steps: `proposed_changes` those of the promoter, `failed_voters` those that take the vote
//! of a server that does not work, `removal` those that remove dead servers, and so on. `plan` chooses at most one.
//! `add`, `leave`, `departure` and `standbys` serve requests instead.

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
mod what_if;
