//! Replaces voters that are healthy but slow, and transfers leadership away from a slow leader.
//!
//! These rules apply under every promoter. A step for an outlier is optional, so it must not lower what the cluster
//! survives, and must gain something noticeable.
//!
//! A server's *commit time* is its sync time plus its round trip to a quorum. The *typical* one is what a quorum could reach with
//! the fastest disks among the members and the voters' round trips. A server is an outlier if its commit time exceeds four times
//! the typical one plus 50 ms, or if it cannot reach a member that others reach. After 25 s of that:
//!
//! | outlier | step | required gain |
//! |---|---|---|
//! | a follower | a swap for a standby | half the commit time and 50 ms less, or a higher failure tolerance |
//! | the leader | a leadership transfer | half the time per write and 50 ms less, at once or after its own swap, or more members reached |
//!
//! The promoter must accept the result, so that no move is reversed, and `Promoter::keep_voter` can veto a swap.
//!
//! A slow disk on the leader alone causes no transfer if the followers commit without it. A slow or broken link of the
//! leader shows only if the other voters report their round trips.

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
use crate::model::{Action, Reason, ServerState};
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
        if self.safety.config.uses_hashicorp_health_rules() {
            return Vec::new();
        }
        let mut candidates = Vec::new();
        let mut slow_leader = None;
        let mut slow_followers = Vec::new();
        for voter in self.input.state.servers.values() {
            let is_outlier = voter.is_healthy_voter() && self.safety.evidence.is_lasting_outlier(&voter.id);
            if !is_outlier || self.is_exempt(voter, proposed) {
                continue;
            }
            if voter.is_leader() {
                slow_leader = Some(voter);
            } else if let Err(veto) = self.promoter.keep_voter(self.input, voter) {
                candidates.push(Candidate::refused(&voter.id, Action::Demote, veto));
            } else {
                slow_followers.push(voter);
            }
        }

        // A better leader comes before a swap, because a bad leader distorts the measurements of its followers.
        let mut transfer = match slow_leader {
            Some(leader) => self.transfer(leader, None),
            None => Vec::new(),
        };
        if proposed.is_empty() && transfer.iter().all(|it| it.result.is_err()) {
            if let Some(swap) = slow_followers.iter().find_map(|voter| self.swap(voter)) {
                candidates.push(swap);
            } else if let Some(leader) = slow_leader
                && let Some(gain) = self.gain_of_replacing(leader)
            {
                // The transfer gains nothing by itself, but only a follower can be swapped.
                transfer = self.transfer(leader, Some(&gain));
            }
        }
        candidates.extend(transfer);
        candidates
    }

    /// Returns whether an operator or the promoter already has plans for the voter.
    fn is_exempt(&self, voter: &ServerState, proposed: &[Candidate]) -> bool {
        let overrides = self.input.overrides();
        overrides.drained.contains_key(&voter.id)
            || overrides.check_maintenance(&voter.id, self.input.now).is_err()
            || overrides.is_held(&voter.id, self.input.now)
            || proposed.iter().any(|it| it.server == voter.id)
    }

    fn swap(&mut self, voter: &ServerState) -> Option<Candidate> {
        let standby = self.replacement(self.input, voter)?;
        Some(match self.safety.check_swap(standby, voter) {
            Ok(()) => Candidate::swap(standby, voter, None, voter.outlier_cause().unwrap_or_default()),
            Err(reason) => Candidate::refused(&standby.id, Action::Swap, reason),
        })
    }

    /// Returns a better standby for which the voter could be swapped.
    fn replacement<'s>(&mut self, input: &PromoterInput<'s>, voter: &ServerState) -> Option<&'s ServerState> {
        if !self.input.config.removal.swap || !self.inputs.capabilities.atomic {
            return None;
        }
        what_if::replacement(input, self.safety, self.promoter, voter, |it| is_better(self.safety, it, voter))
    }

    /// Moves leadership to a voter that reaches more members, or under which writes are faster. With a `later_gain`,
    /// any sound voter will do.
    fn transfer(&mut self, leader: &ServerState, later_gain: Option<&String>) -> Vec<Candidate> {
        let (safety, now) = (self.safety, self.input.now);
        let succession = Succession::new(self.input, safety, self.promoter);
        if succession.eligible.is_empty() {
            return succession.refusals(&leader.id);
        }
        let mut refusal = Reason::NoGain;
        for successor in &succession.eligible {
            let voter = successor.voter;
            let is_sound = voter.is_stable(now) && !voter.is_outlier() && safety.check_links(voter).is_ok();
            if !is_sound {
                continue;
            }
            let Some(why) = self.gain_of_transfer(leader, voter).or(later_gain.cloned()) else { continue };
            if !successor.is_accepted {
                let text = String::from("it would move leadership again");
                refusal = Reason::KeptByPolicy { promoter: self.promoter.name().clone(), text };
                continue;
            }
            return match limits::check_transfer_rate(safety.config, safety.evidence, now) {
                Ok(()) => successor.transfer(Reason::Outlier { leader: leader.id.clone(), why }),
                Err(limit) => vec![Candidate::refused(&leader.id, Action::Transfer, limit)],
            };
        }
        vec![Candidate::refused(&leader.id, Action::Transfer, refusal)]
    }

    /// Describes the gain if the voter led instead.
    fn gain_of_transfer(&self, leader: &ServerState, voter: &ServerState) -> Option<String> {
        let latencies = &self.safety.evidence.latencies;
        let (current, next) = (latencies.get(&leader.id)?, latencies.get(&voter.id)?);
        // Speed does not make up for members that are cut off, so the next leader must reach them all.
        if let Some(count @ 1..) = current.unreachable {
            return match next.unreachable {
                Some(0) => {
                    Some(format!("it cannot reach {count} of the members that {} reaches", voter.label()))
                }
                _ => None,
            };
        }
        let (before, after) = (current.write_time?, next.write_time?);
        if !is_noticeable(before, after) {
            return None;
        }
        Some(format!(
            "a write takes {}, and would take {} if {} led",
            short(before),
            short(after),
            voter.label()
        ))
    }

    /// Describes the gain if writes wait for this leader's disk, and the next leader would swap it for a standby.
    fn gain_of_replacing(&mut self, leader: &ServerState) -> Option<String> {
        self.promoter.keep_voter(self.input, leader).ok()?;
        let next = Succession::new(self.input, self.safety, self.promoter).eligible.first()?.voter;
        let mut state = self.input.state.clone();
        what_if::set_leader(&mut state, &next.id);
        let standby = self.replacement(&PromoterInput { state: &state, ..*self.input }, leader)?;
        let latencies = &self.safety.evidence.latencies;
        let before = latencies.get(&leader.id)?.write_time?;
        let after = latencies.get(&standby.id)?.commit_time?;
        if !is_noticeable(before, after) {
            return None;
        }
        Some(format!(
            "a write takes {}, and the faster {} can then take its vote",
            short(before),
            standby.label()
        ))
    }
}

/// Returns whether the standby is faster than the voter, or would raise the failure tolerance in its place.
fn is_better(safety: &Safety<'_>, standby: &ServerState, voter: &ServerState) -> bool {
    let latencies = &safety.evidence.latencies;
    if let Some(before) = latencies.get(&voter.id).and_then(|it| it.commit_time)
        && let Some(after) = latencies.get(&standby.id).and_then(|it| it.commit_time)
        && is_noticeable(before, after)
        && !standby.is_outlier()
    {
        return true;
    }
    safety.current.after(Some(standby), Some(voter)).tolerance() > safety.current.tolerance()
}

/// The time must at least halve, so that the move will not be reversed.
fn is_noticeable(before: Duration, after: Duration) -> bool {
    before > after + after.max(NOTICEABLE)
}
