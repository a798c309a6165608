//! The guarantee, as debug assertions on every permit. They share no arithmetic with the checks that ensure it.

use raft_types::ServerId;

use super::checklist::{Check, Origin};
use super::gate::Gate;
use super::probe::Probe;
use crate::core::input::contact::Contact;
use crate::core::input::inputs::Inputs;
use crate::core::input::settings::Settings;
use crate::model::{Change, NodeStatus, Reason, ServerState, VoterFloor};

impl Gate<'_> {
    /// Panics if the change would break the guarantee or its row of the checklist.
    pub(crate) fn assert_kept(
        &self,
        origin: Origin,
        change: &Change,
        reason: &Reason,
        probe: Option<&Probe>,
    ) {
        if !cfg!(debug_assertions) {
            return;
        }
        let Some(inputs) = self.round else { return };
        let (Self { now, state, overrides, .. }, view) = (*self, &inputs.view);
        assert!(view.is_leader && view.term == inputs.term, "{change}: only this term's leader decides");
        let is_settled = view.configuration_committed && !view.configuration.is_joint();
        assert!(is_settled || change.is_transfer(), "{change}: a change is under way");
        assert!(
            !origin.requires(Check::Ledger) || inputs.overrides_load_error.is_none(),
            "{change}: the ledger is unread"
        );
        assert!(
            !origin.requires(Check::Pause) || overrides.pause_reason(now).is_none(),
            "{change}: autopilot is paused"
        );

        let before: Vec<_> = state.voters.iter().collect();
        if let Change::Add { id, as_voter, .. } = change {
            return assert!(*as_voter == before.contains(&id), "{change}: an addition moves no vote");
        }
        let outgoing = change.demoted_or_removed();
        let incoming = Some(change.server()).filter(|id| Some(*id) != outgoing);
        let promoted = incoming.filter(|id| !before.contains(id));
        let lost = outgoing.filter(|id| before.contains(id));
        let after: Vec<_> = state.voters.iter().filter(|id| Some(*id) != outgoing).chain(promoted).collect();
        let is_held = |id: &ServerId| overrides.is_held(id, now);
        // A leader that leaves asks for a permit only to learn that the others can spare it.
        let may_remove_leader = matches!(origin, Origin::RemoveServer | Origin::Leave);
        assert!(outgoing != Some(&view.id) || may_remove_leader, "{change}: the leader keeps its vote");
        assert!(incoming.is_none_or(|id| !overrides.is_blocked(id, now)), "{change}: an override bars it");
        if origin.requires(Check::Listing) {
            let is_listed =
                |id: &ServerId| inputs.evidence.listed.get(id).is_some_and(|until| *until > state.at);
            let keeps_quorum = lost.is_some() || before.len().is_multiple_of(2);
            assert!(
                incoming.is_none_or(|id| !is_listed(id) || (promoted.is_some() && keeps_quorum)),
                "{change}: a listed server leads, or raises the quorum"
            );
            assert!(
                !is_majority(&after, is_listed) || is_majority(&before, is_listed),
                "{change}: the listed voters form a quorum"
            );
        }

        // The engine refuses to remove the last voter.
        if let Some(probe) = probe.filter(|_| incoming.or(lost).is_some() && !after.is_empty()) {
            assert!(incoming.is_none_or(|id| probe.has_persisted(id)), "{change}: it lacks the probe");
            assert!(is_majority(&after, |id| probe.has_persisted(id)), "{change}: a quorum lacks the probe");
            let loses_running_voter = lost.map(|id| &state.servers[id]).is_some_and(|it| {
                it.contact() == Contact::Responding && it.node_status != NodeStatus::Failed
            });
            assert!(
                !loses_running_voter || is_majority(&after, |id| probe.has_persisted(id) && !is_held(id)),
                "{change}: an approved stop would end the quorum"
            );
        }

        // An operator may know better than the health checks, but a rule may not.
        if let Change::Step(_) = change {
            let replicates =
                |id: &ServerId| state.servers[id].health.healthy || state.servers[id].is_unready_voter();
            assert!(
                incoming.is_none_or(|id| state.servers[id].health.failed_checks().next().is_none()),
                "{change}: it fails a health check"
            );
            assert!(is_majority(&before, replicates), "{change}: the old voters cannot commit it");
            assert!(is_majority(&after, replicates), "{change}: the new voters cannot commit");
            assert!(
                lost.is_none() || is_majority(&after, |id| replicates(id) && !is_held(id)),
                "{change}: an approved stop would end the quorum"
            );
        }

        if let (Some(voter), None) = (lost, promoted) {
            self.assert_minimums(origin, change, reason, &state.servers[voter]);
        }
    }

    /// Panics if the voter's demotion or removal leaves too few. One promotion pays for one failed voter.
    fn assert_minimums(&self, origin: Origin, change: &Change, reason: &Reason, voter: &ServerState) {
        let Some(Inputs { config: Some(config), evidence, .. }) = self.round else { return };
        let remaining = self.state.voters.len() - 1;
        let before_promotion = evidence.settled_voters.or(self.state.stable_size);
        if !voter.health.healthy && before_promotion.is_some_and(|voters| remaining >= voters) {
            return;
        }
        assert!(
            !origin.requires(Check::MinQuorum) || remaining >= config.min_quorum,
            "{change}: it leaves fewer voters than min_quorum"
        );
        // A drain or the promoter may shrink the cluster on purpose, and a server that has left will not return.
        let is_for_silence = voter.is_down()
            && !voter.has_left()
            && matches!(
                reason,
                Reason::Down { .. } | Reason::Hung { .. } | Reason::Failed { .. } | Reason::Stale
            );
        let size = self.state.stable_size.unwrap_or(0);
        let floor = match Settings::new(Some(config), evidence.modes).voter_floor {
            _ if config.removal.only_when_replaced => size,
            VoterFloor::MinQuorum => 0,
            VoterFloor::Three => size.min(3),
            VoterFloor::StableSize => size.saturating_sub(1) | 1,
        };
        assert!(
            !(origin.requires(Check::Floor) && is_for_silence) || remaining >= floor,
            "{change}: it leaves fewer voters than the floor"
        );
    }
}

fn is_majority(voters: &[&ServerId], counts: impl Fn(&ServerId) -> bool) -> bool {
    voters.iter().filter(|id| counts(id)).count() * 2 > voters.len()
}
