//! Replaces voters that are healthy but slow, and transfers leadership away from a slow leader.
//!
//! These rules apply under every promoter. A step for an outlier is optional, so it must not lower what the cluster
//! survives, and must gain something noticeable.

use std::collections::BTreeSet;
use std::time::Duration;

use super::plan::Candidate;
use super::successor::Succession;
use super::what_if;
use crate::core::input::evidence::NOTICEABLE;
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::core::safety::limits;
use crate::model::duration_text::short;
use crate::model::{Action, LatencyStats, Reason, ServerState};
use crate::promoter::PromoterInput;

pub(crate) struct OutlierRules<'a, 'p> {
    pub(crate) inputs: &'a Inputs,
    pub(crate) input: &'a PromoterInput<'a>,
    pub(crate) safety: &'a Safety<'a>,
    pub(crate) promoter: &'a mut GuardedPromoter<'p>,
}

impl OutlierRules<'_, '_> {
    /// Returns the candidate steps. `proposed` holds the promoter's proposals, which take precedence.
    pub(crate) fn candidates(&mut self, proposed: &[Candidate]) -> Vec<Candidate> {
        let PromoterInput { now, state, .. } = *self.input;
        let overrides = self.input.overrides();
        if self.safety.config.uses_hashicorp_health_rules() {
            return Vec::new();
        }
        // Voters that an operator has drained, put in maintenance or approved to stop are exempt.
        let is_not_exempt = |voter: &&ServerState| {
            let has_override = overrides.drained.contains_key(&voter.id)
                || overrides.maintenance_reason(Some(&voter.id), now).is_some();
            !has_override
                && overrides.stop_hold_remaining(&voter.id, now).is_none()
                && proposed.iter().all(|it| it.server != voter.id)
        };
        let is_outlier =
            |it: &&ServerState| it.is_healthy_voter() && self.safety.evidence.is_lasting_outlier(&it.id);
        let outliers = state.servers.values().filter(is_outlier).filter(is_not_exempt);
        let (leader, followers): (Vec<_>, Vec<_>) = outliers.partition(|voter| voter.is_leader());

        let mut candidates = Vec::new();
        let mut slow = Vec::new();
        for voter in followers {
            match self.promoter.keep_voter(self.input, voter) {
                Ok(()) => slow.push(voter),
                Err(veto) => candidates.push(Candidate::refused(&voter.id, Action::Demote, veto)),
            }
        }

        // A better leader comes before a swap, because a bad leader distorts the measurements of its followers.
        let mut transfer = leader.first().map(|leader| self.transfer(leader, None)).unwrap_or_default();
        let stays = transfer.iter().all(|it| it.result.is_err());
        if proposed.is_empty() {
            let swap = slow.iter().filter(|_| stays).find_map(|voter| self.swap(voter));
            if let Some(leader) = leader.first().filter(|_| stays && swap.is_none())
                && let Some(gain) = self.gain_of_replacing(leader)
            {
                transfer = self.transfer(leader, Some(&gain));
            }
            candidates.extend(swap);
        }
        candidates.extend(transfer);
        candidates
    }

    /// Returns a standby that is faster than the voter, or raises the failure tolerance.
    fn replacement<'s>(&mut self, input: &PromoterInput<'s>, voter: &ServerState) -> Option<&'s ServerState> {
        if !self.input.config.removal.swap || !self.inputs.capabilities.atomic {
            return None;
        }
        let current = self.safety.current;
        let mut suitable = BTreeSet::new();
        for standby in self.input.candidates() {
            let after = current.after(Some(standby), Some(voter));
            let is_faster = !standby.is_outlier() && self.gain(voter, standby, |it| it.commit_time).is_some();
            let gains = is_faster || after.tolerance() > current.tolerance();
            if gains && after.is_as_strong_as(&current, self.promoter) {
                suitable.insert(&standby.id);
            }
        }
        what_if::replacement(input, self.promoter, voter, |it| suitable.contains(&it.id))
    }

    /// Describes the gain if writes wait for this leader's disk, and the next leader would swap it for a standby.
    fn gain_of_replacing(&mut self, leader: &ServerState) -> Option<String> {
        self.promoter.keep_voter(self.input, leader).ok()?;
        let next = Succession::new(self.input, self.safety, self.promoter).best()?;
        let mut state = self.input.state.clone();
        what_if::set_leader(&mut state, &next.id);
        let standby = self.replacement(&PromoterInput { state: &state, ..*self.input }, leader)?;
        let latencies = &self.safety.evidence.latencies;
        let before = latencies.get(&leader.id)?.write_time?;
        let after = latencies.get(&standby.id)?.commit_time?;
        is_noticeable(before, after).then(|| {
            format!(
                "a write takes {}, and the faster {} can then take its vote",
                short(before),
                standby.label()
            )
        })
    }

    fn swap(&mut self, voter: &ServerState) -> Option<Candidate> {
        let standby = self.replacement(self.input, voter)?;
        Some(match self.safety.check_swap(standby, voter) {
            Ok(()) => Candidate::swap(standby, voter, None, voter.outlier_cause().unwrap_or_default()),
            Err(reason) => Candidate::refused(&standby.id, Action::Swap, reason),
        })
    }

    /// Moves leadership to a voter that reaches more members, or under which writes are faster. With a `later_gain`,
    /// any sound voter will do.
    fn transfer(&mut self, leader: &ServerState, later_gain: Option<&String>) -> Vec<Candidate> {
        let succession = Succession::new(self.input, self.safety, self.promoter);
        let unreachable = |it: &ServerState| self.safety.evidence.latencies.get(&it.id)?.unreachable;
        let why = |it: &ServerState| match unreachable(leader).filter(|count| *count > 0) {
            Some(count) => (unreachable(it) == Some(0))
                .then(|| format!("it cannot reach {count} of the members that {} reaches", it.label())),
            None => self.gain(leader, it, |it| it.write_time).map(|(before, after)| {
                format!(
                    "a write takes {}, and would take {} if {} led",
                    short(before),
                    short(after),
                    it.label()
                )
            }),
        };
        let is_sound = |it: &ServerState| {
            it.is_stable(self.input.now) && !it.is_outlier() && self.safety.check_links(it).is_ok()
        };
        let better = succession.eligible().filter(|(it, _)| is_sound(it));
        let better: Vec<_> = better
            .filter_map(|(it, is_accepted)| Some((it, is_accepted, why(it).or(later_gain.cloned())?)))
            .collect();
        let refusal = match better.iter().find(|(_, is_accepted, _)| *is_accepted) {
            Some((target, _, why)) => {
                match limits::check_transfer_rate(self.safety.config, self.safety.evidence, self.input.now) {
                    Ok(()) => {
                        let reason = Reason::Outlier { leader: leader.id.clone(), why: why.clone() };
                        return succession.transfer(Some(target), reason);
                    }
                    Err(reason) => reason,
                }
            }
            None if succession.best().is_none() => return succession.transfer(None, Reason::NoSuccessor),
            None if better.is_empty() => Reason::NoGain,
            None => Reason::KeptByPolicy {
                promoter: self.promoter.name().clone(),
                text: String::from("it would move leadership again"),
            },
        };
        vec![Candidate::refused(&leader.id, Action::Transfer, refusal)]
    }

    /// Returns a time of both servers if that of `fast` is noticeably shorter.
    fn gain(
        &self,
        slow: &ServerState,
        fast: &ServerState,
        time: impl Fn(&LatencyStats) -> Option<Duration>,
    ) -> Option<(Duration, Duration)> {
        let time = |server: &ServerState| time(self.safety.evidence.latencies.get(&server.id)?);
        time(slow).zip(time(fast)).filter(|(slow, fast)| is_noticeable(*slow, *fast))
    }
}

/// The time must at least halve, so that the move will not be reversed.
fn is_noticeable(before: Duration, after: Duration) -> bool {
    before > after + after.max(NOTICEABLE)
}
