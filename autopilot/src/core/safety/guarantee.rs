//! The guarantee, as debug assertions on every chosen step. They share no arithmetic with the checks that ensure it.

use raft_types::ServerId;

use super::checklist::{Check, Origin};
use crate::core::input::inputs::Inputs;
use crate::model::{State, Step};

pub(crate) fn assert_kept(origin: Origin, step: &Step, inputs: &Inputs, state: &State) {
    if !cfg!(debug_assertions) {
        return;
    }
    let (view, overrides, now) = (&inputs.view, inputs.overrides(), inputs.now);
    assert!(view.is_leader && view.term == inputs.term, "{step}: only this term's leader decides");
    assert!(view.configuration_committed && !view.configuration.is_joint(), "{step}: a change is under way");
    assert!(
        !origin.requires(Check::Ledger) || inputs.overrides_load_error().is_none(),
        "{step}: the ledger is unread"
    );
    assert!(
        !origin.requires(Check::Pause) || overrides.pause_reason(now).is_none(),
        "{step}: autopilot is paused"
    );

    let outgoing = step.demoted_or_removed();
    let incoming = Some(step.id()).filter(|id| Some(*id) != outgoing);
    assert!(outgoing != Some(&view.id), "{step}: the leader keeps its vote");
    if let Some(id) = incoming {
        assert!(state.servers[id].health.failed_checks().next().is_none(), "{step}: it fails a health check");
        assert!(!overrides.is_blocked(id, now), "{step}: an override or a hold bars it");
    }

    let before: Vec<_> = state.voters.iter().collect();
    let promoted = incoming.filter(|id| !before.contains(id));
    let after: Vec<_> = state.voters.iter().filter(|id| Some(*id) != outgoing).chain(promoted).collect();
    let replicates = |id: &ServerId| state.servers[id].health.healthy || state.servers[id].is_unready_voter();
    assert!(is_majority(&before, replicates), "{step}: the old voters cannot commit it");
    assert!(is_majority(&after, replicates), "{step}: the new voters cannot commit");

    let Some(voter) = outgoing.filter(|id| before.contains(id)) else { return };
    let stays = |id: &ServerId| replicates(id) && overrides.stop_hold_remaining(id, now).is_none();
    assert!(is_majority(&after, stays), "{step}: an approved stop would end the quorum");
    if origin.requires(Check::MinQuorum) && promoted.is_none() && state.servers[voter].health.healthy {
        let min_quorum = inputs.config.as_ref().map_or(0, |config| config.min_quorum);
        assert!(after.len() >= min_quorum, "{step}: it leaves fewer voters than min_quorum");
    }
}

fn is_majority(voters: &[&ServerId], counts: impl Fn(&ServerId) -> bool) -> bool {
    voters.iter().filter(|id| counts(id)).count() * 2 > voters.len()
}
