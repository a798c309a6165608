//! Chooses the target of every leadership transfer that does not name one, and checks those that the promoter names.

use raft_types::ServerId;

use super::plan::Candidate;
use super::what_if;
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::input::settings::Settings;
use crate::core::safety::checks::Safety;
use crate::model::{Action, Reason, ServerState, State, Step, candidate_order};
use crate::promoter::{Promoter, PromoterInput};

/// How many voters the promoter is asked about, and how many are named in a refusal. Each question copies the state.
const CONSIDERED_MAX: usize = 16;

/// Checks that the server may lead: it is a healthy voter that neither an override nor the promoter bars.
pub(crate) fn check(
    input: &PromoterInput<'_>,
    safety: &Safety<'_>,
    promoter: &mut GuardedPromoter<'_>,
    server: &ServerState,
) -> Result<(), Reason> {
    if let Some(reason) = input.overrides().blocked_by(&server.id, input.now) {
        return Err(reason);
    }
    safety.check_transfer(server)?;
    if promoter.bars(server) {
        return Err(promoter.never_votes(server));
    }
    match promoter.ineligibility(input, server) {
        Some(reason) => Err(reason),
        None => Ok(()),
    }
}

/// A voter that may take over from the leader. The fields after the first are in the order of their weight.
pub(super) struct Successor<'a> {
    pub(super) voter: &'a ServerState,
    /// Whether it is an outlier, or has a broken link.
    is_impaired: bool,
    /// The promoter's preference; lower is better.
    rank: i32,
    /// Whether the promoter would leave leadership with it.
    pub(super) is_accepted: bool,
}

impl Successor<'_> {
    /// Returns the transfer to this voter, as the only candidate.
    pub(super) fn transfer(&self, reason: Reason) -> Vec<Candidate> {
        vec![Candidate::allowed(Step::Transfer { id: self.voter.id.clone() }, reason)]
    }
}

/// The other voters, in the order in which they should take over from the leader.
pub(crate) struct Succession<'a> {
    /// Best first.
    pub(super) eligible: Vec<Successor<'a>>,
    /// Each with its obstacle.
    ineligible: Vec<(ServerId, Reason)>,
}

impl<'a> Succession<'a> {
    pub(crate) fn new(
        input: &PromoterInput<'a>,
        safety: &Safety<'_>,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Self {
        let (mut eligible, mut ineligible) = (Vec::new(), Vec::new());
        for voter in input.voters().filter(|voter| !voter.is_leader()) {
            match check(input, safety, promoter, voter) {
                Ok(()) => eligible.push(Successor {
                    voter,
                    is_impaired: safety.evidence.is_lasting_outlier(&voter.id)
                        || safety.check_links(voter).is_err(),
                    rank: promoter.leader_rank(input, voter),
                    is_accepted: false,
                }),
                Err(obstacle) => ineligible.push((voter.id.clone(), obstacle)),
            }
        }
        ineligible.truncate(CONSIDERED_MAX);

        // The promoter is asked only about the voters that are best by the other criteria. The sorts are stable, so
        // each breaks the ties of the next.
        eligible.sort_by(|a, b| candidate_order(a.voter, b.voter));
        eligible.sort_by_key(|it| (it.is_impaired, it.rank));
        eligible.truncate(CONSIDERED_MAX);
        for successor in &mut eligible {
            successor.is_accepted = what_if::accepts_leader(input, promoter, &successor.voter.id);
        }
        eligible.sort_by_key(|it| (it.is_impaired, it.rank, !it.is_accepted));
        Self { eligible, ineligible }
    }

    /// Returns the transfer to the best successor, or why there is none.
    pub(crate) fn transfer_to_best(self, leader: &ServerId, reason: Reason) -> Vec<Candidate> {
        match self.eligible.first() {
            Some(best) => best.transfer(reason),
            None => self.refusals(leader),
        }
    }

    /// Returns a refusal for the leader, and the obstacle of each voter that is not eligible.
    pub(super) fn refusals(self, leader: &ServerId) -> Vec<Candidate> {
        let mut refusals = vec![Candidate::refused(leader, Action::Transfer, Reason::NoSuccessor)];
        for (voter, obstacle) in self.ineligible {
            // If the engine has no transfers, the other obstacles do not matter.
            if matches!(obstacle, Reason::Unsupported { .. }) {
                return vec![Candidate::refused(leader, Action::Transfer, obstacle)];
            }
            refusals.push(Candidate::refused(&voter, Action::Transfer, obstacle));
        }
        refusals
    }
}

/// Returns the voters that may take over from the leader, best first.
///
/// # Errors
/// If there is none: the obstacle of each other voter.
pub fn successors(
    inputs: &Inputs,
    state: &State,
    promoter: &dyn Promoter,
) -> Result<Vec<ServerId>, Vec<(ServerId, Reason)>> {
    let config = Settings::of(inputs);
    let input = inputs.promoter_input(&config, state);
    let safety = Safety::new(inputs, &config, state);
    let succession = Succession::new(&input, &safety, &mut GuardedPromoter::new(inputs, promoter));
    if succession.eligible.is_empty() {
        return Err(succession.ineligible);
    }
    Ok(succession.eligible.iter().map(|it| it.voter.id.clone()).collect())
}
