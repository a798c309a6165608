//! Chooses the target of every leadership transfer that does not name one, and checks those that the promoter names.

use raft_types::ServerId;

use super::plan::Candidate;
use super::what_if;
use crate::core::input::evidence::Evidence;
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
    input.overrides().blocked_by(&server.id, input.now).map_or(Ok(()), Err)?;
    safety.check_transfer(server)?;
    match promoter.bars(server) {
        true => Err(promoter.never_votes(server)),
        false => promoter.ineligibility(input, server).map_or(Ok(()), Err),
    }
}

/// The other voters, in the order in which they should take over from the leader.
pub(crate) struct Succession<'a> {
    leader: Option<&'a ServerId>,
    /// Best first, each with whether the promoter would leave leadership with it.
    eligible: Vec<(&'a ServerState, bool)>,
    ineligible: Vec<(&'a ServerState, Reason)>,
}

impl<'a> Succession<'a> {
    pub(crate) fn new(
        input: &PromoterInput<'a>,
        safety: &Safety<'_>,
        promoter: &mut GuardedPromoter<'_>,
    ) -> Self {
        let (mut ranked, mut ineligible) = (Vec::new(), Vec::new());
        for voter in input.voters().filter(|voter| !voter.is_leader()) {
            match check(input, safety, promoter, voter) {
                Ok(()) => {
                    let is_impaired =
                        safety.evidence.is_lasting_outlier(&voter.id) || safety.check_links(voter).is_err();
                    ranked.push(((is_impaired, promoter.leader_rank(input, voter)), voter));
                }
                Err(reason) => ineligible.push((voter, reason)),
            }
        }
        ranked.sort_by(|(a_key, a), (b_key, b)| a_key.cmp(b_key).then_with(|| candidate_order(a, b)));
        ranked.truncate(CONSIDERED_MAX);
        ineligible.truncate(CONSIDERED_MAX);
        let accept = |(key, voter): (_, &'a ServerState)| {
            (key, voter, what_if::accepts_leader(input, promoter, &voter.id))
        };
        let mut ranked: Vec<_> = ranked.into_iter().map(accept).collect();
        ranked.sort_by_key(|(key, _, is_accepted)| (*key, !is_accepted));
        let eligible = ranked.into_iter().map(|(_, voter, is_accepted)| (voter, is_accepted)).collect();
        Self { leader: input.state.leader.as_ref(), eligible, ineligible }
    }

    pub(crate) fn best(&self) -> Option<&'a ServerState> {
        self.eligible.first().map(|(voter, _)| *voter)
    }

    /// Returns the eligible voters, best first, each with whether the promoter would leave leadership with it.
    pub(crate) fn eligible(&self) -> impl Iterator<Item = (&'a ServerState, bool)> {
        self.eligible.iter().copied()
    }

    /// Returns the transfer to `target`. Without one, returns a refusal for the leader, and the obstacle of each voter
    /// that is not eligible.
    pub(crate) fn transfer(&self, target: Option<&ServerState>, reason: Reason) -> Vec<Candidate> {
        if let Some(ServerState { id, .. }) = target {
            let result = Ok((Step::Transfer { id: id.clone() }, reason));
            return vec![Candidate { server: id.clone(), action: Action::Transfer, result }];
        }
        let refused = |id, reason| Candidate::refused(id, Action::Transfer, reason);
        let mut obstacles = self.ineligible.iter().map(|(_, reason)| reason);
        let refusals = match obstacles.find(|reason| matches!(reason, Reason::Unsupported { .. })) {
            Some(unsupported) => {
                return self.leader.map(|id| refused(id, unsupported.clone())).into_iter().collect();
            }
            None => self.ineligible.iter().map(|(voter, reason)| refused(&voter.id, reason.clone())),
        };
        self.leader.map(|id| refused(id, Reason::NoSuccessor)).into_iter().chain(refusals).collect()
    }
}

/// Returns the voters that may take over from the leader, best first.
///
/// # Errors
/// If there is none: the obstacle of each other voter.
pub fn successors(
    inputs: &Inputs,
    evidence: &Evidence,
    state: &State,
    promoter: &dyn Promoter,
) -> Result<Vec<ServerId>, Vec<(ServerId, Reason)>> {
    let config = Settings::of(inputs, evidence);
    let input = inputs.promoter_input(&config, state);
    let safety = Safety::new(inputs, evidence, &config, state);
    let Succession { eligible, ineligible, .. } =
        Succession::new(&input, &safety, &mut GuardedPromoter::new(inputs, promoter));
    match eligible.is_empty() {
        true => Err(ineligible.into_iter().map(|(voter, reason)| (voter.id.clone(), reason)).collect()),
        false => Ok(eligible.into_iter().map(|(voter, _)| voter.id.clone()).collect()),
    }
}
