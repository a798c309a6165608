//! Demotes or replaces voters that are running but hung or slow, and transfers leadership away from a slow leader.
//!
//! These rules apply under every promoter. A step for an outlier is optional, so it must not lower what the cluster
//! survives, and must gain something noticeable.

use std::collections::BTreeSet;
use std::time::Duration;

use super::plan::Candidate;
use super::successor::Succession;
use super::{removal, what_if};
use crate::core::input::contact::Contact;
use crate::core::input::evidence::NOTICEABLE;
use crate::core::input::inputs::Inputs;
use crate::core::input::promoter::GuardedPromoter;
use crate::core::safety::checks::Safety;
use crate::core::safety::limits;
use crate::model::duration_text::short;
use crate::model::{Action, LatencyStats, NodeStatus, Reason, ServerState, Step};
use crate::promoter::PromoterInput;

/// How long a running voter must be unhealthy to count as hung. By then a crashed one is reported as failed.
const HUNG_AFTER: Duration = Duration::from_secs(10);

pub(crate) struct ImpairedRules<'a, 'p> {
    pub(crate) inputs: &'a Inputs,
    pub(crate) input: &'a PromoterInput<'a>,
    pub(crate) safety: &'a Safety<'a>,
    pub(crate) promoter: &'a mut GuardedPromoter<'p>,
}

impl ImpairedRules<'_, '_> {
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
        let impaired = |it: &&ServerState| {
            self.is_hung(it) || (it.health.healthy && self.safety.evidence.is_lasting_outlier(&it.id))
        };
        let voters =
            state.servers.values().filter(|server| server.is_voter()).filter(impaired).filter(is_not_exempt);
        let (hung, outliers): (Vec<_>, Vec<_>) = voters.partition(|voter| !voter.health.healthy);

        let mut candidates = Vec::new();
        let mut vetoed = |voter: &&ServerState, this: &mut Self| {
            let veto = this.promoter.keep_voter(this.input, voter).err();
            candidates
                .extend(veto.clone().map(|reason| Candidate::refused(&voter.id, Action::Demote, reason)));
            veto.is_some()
        };
        let hung: Vec<_> = hung.into_iter().filter(|voter| !vetoed(voter, self)).collect();
        let (leader, slow): (Vec<_>, Vec<_>) = outliers.into_iter().partition(|voter| voter.is_leader());
        let slow: Vec<_> = slow.into_iter().filter(|voter| !vetoed(voter, self)).collect();

        // A better leader comes before a swap, because a bad leader distorts the measurements of its followers.
        let mut transfer = leader.first().map(|leader| self.transfer(leader, None)).unwrap_or_default();
        let stays = transfer.iter().all(|it| it.result.is_err());
        if proposed.is_empty() {
            let swap = hung.iter().chain(slow.iter().filter(|_| stays)).find_map(|voter| self.swap(voter));
            if let Some(leader) = leader.first().filter(|_| stays && swap.is_none())
                && let Some(gain) = self.gain_of_replacing(leader)
            {
                transfer = self.transfer(leader, Some(&gain));
            }
            candidates.extend(swap);
        }
        candidates.extend(self.demotions(&hung));
        candidates.extend(transfer);
        candidates
    }

    fn is_hung(&self, voter: &ServerState) -> bool {
        let health = &voter.health;
        let cannot_serve = health.reasons.iter().any(|reason| reason.is_unready());
        (cannot_serve || matches!(voter.contact(), Contact::Stalled | Contact::Down))
            && voter.node_status == NodeStatus::Alive
            && !voter.is_leader()
            && self.input.now.since(health.stable_since) >= HUNG_AFTER
    }

    /// Demotes the hung voters if the failure tolerance is higher without them.
    fn demotions(&self, hung: &[&ServerState]) -> Vec<Candidate> {
        let state = self.input.state;
        let quorum = (state.voters.len() - hung.len()) / 2 + 1;
        let before = state.failure_tolerance;
        let after = state.healthy_voters_count().saturating_sub(quorum);
        if after <= before || !self.inputs.capabilities.demotion {
            return Vec::new();
        }
        let demote = |voter: &&ServerState| {
            let allowed = self
                .safety
                .check_demotion(voter)
                .and_then(|()| removal::check_vote_loss(self.inputs, self.input, voter));
            let result =
                allowed.map(|()| (Step::Demote { id: voter.id.clone() }, Reason::Hung { before, after }));
            Candidate { server: voter.id.clone(), action: Action::Demote, result }
        };
        hung.iter().map(demote).collect()
    }

    /// Returns any standby for a hung voter, and for an outlier one that is faster or raises the failure tolerance.
    fn replacement<'s>(&mut self, input: &PromoterInput<'s>, voter: &ServerState) -> Option<&'s ServerState> {
        if !self.input.config.removal.swap || !self.inputs.capabilities.atomic {
            return None;
        }
        let failure = voter.health.reasons.first();
        let current = self.safety.current;
        let mut suitable = BTreeSet::new();
        for standby in self.input.candidates() {
            let after = current.after(Some(standby), Some(voter));
            let is_faster = !standby.is_outlier() && self.gain(voter, standby, |it| it.commit_time).is_some();
            let gains = failure.is_some() || is_faster || after.tolerance() > current.tolerance();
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
        let failure = voter.health.reasons.first();
        let why = failure.map(ToString::to_string).or_else(|| voter.outlier_cause()).unwrap_or_default();
        let (id, address, out) = (standby.id.clone(), standby.address.clone(), voter.id.clone());
        let reason = Reason::Replaces { server: out.clone(), why };
        let step = Step::Swap { id: id.clone(), address, out, class: None };
        Some(Candidate {
            server: id,
            action: Action::Swap,
            result: self.safety.check_swap(standby, voter).map(|()| (step, reason)),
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
