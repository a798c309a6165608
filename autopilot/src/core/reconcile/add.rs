//! Plans the addition of a server. Members that have the same address under another id are removed first.
//!
//! That eviction needs a healthy quorum without the member, even when an operator adds the server. While the member responds to
//! the leader, `min_quorum` applies too, and an automatic join (`admit`) is refused (`still-answers`).

use raft_types::{Configuration, ServerAddress, ServerId, Suffrage};

use crate::core::input::contact;
use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::core::safety::checks::Safety;
use crate::model::{Reason, State};

/// The changes needed to add a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddPlan {
    /// It is already a member at this address.
    Unchanged,
    /// Apply the removals, then add the server.
    Change {
        /// Other members with the same address, voters first.
        removals: Vec<ServerId>,
        /// Whether to add it as a voter, because it already is one and only its address changes.
        as_voter: bool,
        /// Whether it is a member already.
        member: bool,
    },
}

/// Why a server must not be added.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AddRefusal {
    /// Too many voters have its address.
    TooManyRemovals {
        /// The number of voters that would be removed.
        would_remove: usize,
        /// The number of voters that may be removed.
        allowed: usize,
    },
    /// The leader has its address.
    AddressOfLeader {
        /// The leader, which is never evicted.
        leader: ServerId,
    },
}

/// Plans the addition of a server, with the same limit as hashicorp/raft-autopilot: it evicts at most as many voters as
/// the cluster can lose while keeping a quorum. The leader is never evicted, and an addition that evicts no member is
/// always allowed.
///
/// # Errors
/// Fails if the leader or too many voters would have to be removed.
pub fn plan_add(
    configuration: &Configuration,
    leader: Option<&ServerId>,
    id: &ServerId,
    address: &ServerAddress,
) -> Result<AddPlan, AddRefusal> {
    let existing = configuration.server(id);
    if existing.is_some_and(|server| server.address == *address) {
        return Ok(AddPlan::Unchanged);
    }
    let (mut voters, mut nonvoters) = (Vec::new(), Vec::new());
    for other in configuration.servers().iter().filter(|it| it.address == *address && it.id != *id) {
        if Some(&other.id) == leader {
            return Err(AddRefusal::AddressOfLeader { leader: other.id.clone() });
        }
        if other.suffrage == Suffrage::Voter {
            voters.push(other.id.clone());
        } else {
            nonvoters.push(other.id.clone());
        }
    }
    let allowed = configuration.voters_count().saturating_sub(configuration.quorum());
    if voters.len() > allowed {
        return Err(AddRefusal::TooManyRemovals { would_remove: voters.len(), allowed });
    }
    Ok(AddPlan::Change {
        removals: [voters, nonvoters].concat(),
        as_voter: existing.is_some_and(|server| server.suffrage == Suffrage::Voter),
        member: existing.is_some(),
    })
}

/// Checks, in order, the removals that [`plan_add`] requires: after each, the healthy voters must form a quorum,
/// and no running voter may be removed below `min_quorum`.
///
/// If the addition `is_automatic`, a member that still responds to the leader is not evicted either: the
/// response proves that it owns the address.
///
/// # Errors
/// The member that must stay, and the reason.
pub fn check_evictions(
    inputs: &Inputs,
    state: &State,
    evicted: &[ServerId],
    is_automatic: bool,
) -> Result<(), (ServerId, Reason)> {
    let config = Settings::of(inputs);
    let mut safety = Safety::new(inputs, &config, state);
    for id in evicted {
        let Some(server) = state.server(id) else { continue };
        if is_automatic && contact::responds(inputs, &config, server) {
            return Err((
                id.clone(),
                Reason::StillAnswers { last_contact: contact::silence(inputs, server) },
            ));
        }
        safety.check_and_apply_eviction(server).map_err(|reason| (id.clone(), reason))?;
    }
    Ok(())
}
