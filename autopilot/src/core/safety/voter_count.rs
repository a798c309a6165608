//! How many servers should vote. That follows from the promoter, `min_quorum` and the floor of three, and never from the
//! advice about machines.
//!
//! The *floor* is the number of voters that the automatic removal of dead servers must leave. In the mode `stable-size`, it is the
//! largest number of voters that were stable together. It falls when an operator, a promoter or a leaving server deliberately
//! reduces the voters, and never by a failure. A new leader without a ledger assumes an odd number: five, if it finds five or six voters.
//!
//! If the promoter requires a number of voters, the floor is at most that, or `min_quorum` or three if those are more. If it
//! requires none, an even floor is rounded down: four voters with a dead one tolerate no failure, whereas the three others alone
//! tolerate one. There is no rounding with `removal.only_when_replaced`, or on an engine without demotions.
//!
//! A cluster that is already below the floor or `min_quorum` must still replace a failed voter. Where that takes a promotion and
//! then a demotion, the promotion pays for the demotion: the voters may fall back to their [`settled`] number.

use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::model::{Config, Reason, ServerState, State, VoterFloor};

/// The fewest voters that tolerate a failure.
pub(crate) const VOTERS_KEPT: usize = 3;

/// How many servers should vote, and who says so.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoterCount {
    /// The promoter is moving the votes to other servers, and will end with this many
    /// ([`Promoter::voters_wanted`](crate::Promoter::voters_wanted)).
    Migrating(usize),
    /// The promoter's requirement, but at least `min_quorum` and three.
    Stated(usize),
    /// The promoter decides from the servers at hand, so the cluster keeps the voters that it has had.
    Observed,
}

impl VoterCount {
    /// `required` is [`Requirements::voters`](crate::promoter::Requirements::voters).
    pub(crate) fn new(config: &Config, state: &State, required: Option<usize>) -> Self {
        match (state.voters_wanted(), required) {
            (Some(voters), _) => Self::Migrating(voters),
            // A promoter that meets the minimum may keep the number odd.
            (None, Some(voters)) if voters < config.min_quorum => Self::Stated(config.min_quorum | 1),
            (None, Some(voters)) => Self::Stated(voters.max(VOTERS_KEPT)),
            (None, None) => Self::Observed,
        }
    }

    /// Returns [`State::stable_size`]: as much of this number as the cluster has reached. `eligible` servers may vote.
    pub(crate) fn stable_size(self, state: &State, reached: Option<usize>, eligible: usize) -> Option<usize> {
        match self {
            Self::Migrating(voters) => {
                // Above five, round up to an odd size, so that a cluster of seven keeps its size while one server is missing.
                // Otherwise an upgrade policy without memory would mistake its six voters for three old and three new servers.
                let eligible = if eligible > 5 { eligible | 1 } else { eligible };
                Some(voters.min(eligible.max(reached.unwrap_or_default())))
            }
            Self::Stated(voters) if state.voters.len() > voters => Some(voters),
            Self::Stated(voters) => reached.map(|size| size.min(voters)),
            Self::Observed => reached,
        }
    }

    /// Checks that `remaining` voters are enough after the automatic removal of dead ones.
    pub(crate) fn check_floor(
        self,
        inputs: &Inputs,
        config: &Settings,
        state: &State,
        remaining: usize,
    ) -> Result<(), Reason> {
        // Without a history, an even number of voters means that a replacement is in progress.
        let stable = state.stable_size.unwrap_or(state.voters.len().saturating_sub(1) | 1);
        let size = match config.voter_floor {
            _ if config.removal.only_when_replaced => stable,
            VoterFloor::MinQuorum => 0,
            VoterFloor::Three => stable.min(VOTERS_KEPT),
            // Nobody has asked for an even number, and keeping it with a dead voter would cost a failure of tolerance.
            // An engine without demotions, such as etcd, can undo no change, so its operator decides.
            VoterFloor::StableSize if self == Self::Observed && inputs.capabilities.demotion => {
                fewest_as_tolerant(stable)
            }
            VoterFloor::StableSize => stable,
        };
        match config.removal.only_when_replaced {
            _ if remaining >= size => Ok(()),
            true => Err(Reason::NotReplaced { voters: remaining, size }),
            false => Err(Reason::Floor { voters: remaining, size }),
        }
    }
}

/// Returns the most voters that were stable together, less those that an operator, the promoter or a leave has taken away
/// since. A removal for silence does not lower it.
pub(crate) fn reached(inputs: &Inputs, state: &State) -> Option<usize> {
    let previous = inputs.history.stable_size;
    if !inputs.view.is_leader {
        return previous;
    }
    let voters = state.voters.len();
    // An uncommitted removal may be autopilot's own, which has not been recorded yet.
    let reduction = match state.configuration_committed {
        true => inputs.history.voters.saturating_sub(voters),
        false => 0,
    };
    let reduced = previous.map(|size| size.saturating_sub(reduction).max(size.min(voters)));
    // Flapping delays only promotions.
    let is_stable = |voter: &ServerState| {
        voter.is_stable(inputs.now) || voter.health.is_stable(state.server_stabilization_time, inputs.now)
    };
    let mut all = state.servers.values().filter(|server| server.is_voter());
    match voters > 0 && all.all(is_stable) {
        true => Some(reduced.unwrap_or_default().max(voters)),
        false => reduced,
    }
}

/// Returns the number of voters, without one whose promotion has made it even while another voter had failed. `previous` is
/// the result of the previous round, possibly under another leader.
pub(crate) fn settled(state: &State, previous: Option<usize>) -> usize {
    let voters = state.voters.len();
    let has_failure = state.servers.values().any(|it| it.is_voter() && !it.is_undoubted_voter());
    let has_grown = previous.or(state.stable_size).is_some_and(|previous| previous < voters);
    if has_failure && has_grown && voters.is_multiple_of(2) { voters - 1 } else { voters }
}

/// Returns the fewest voters that tolerate as many failures as this many. Two are not reduced to one, which would
/// commit without a second copy.
pub(crate) const fn fewest_as_tolerant(voters: usize) -> usize {
    if voters > 2 { (voters - 1) | 1 } else { voters }
}
