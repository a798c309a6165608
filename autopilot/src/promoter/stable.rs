//! The default promoter.

use super::{Changes, Promoter, PromoterInput};
use crate::model::duration_text::short;
use crate::model::{RaftState, ServerState};

/// The default policy: promotes every server that has been healthy for the stabilization time. It never demotes a
/// voter or transfers leadership.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StablePromoter;

impl Promoter for StablePromoter {
    fn name(&self) -> &str {
        "stable"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        // A server is proposed even if an operator override forbids its promotion, so that the plan shows the refusal.
        let is_ready = |it: &&ServerState| it.raft_state == RaftState::Nonvoter && it.is_stable(input.now);
        for server in input.state.servers.values().filter(is_ready) {
            let healthy_for = short(input.now.since(server.health.stable_since));
            changes.promote(&server.id, format!("healthy for {healthy_for}"));
        }
        changes
    }
}
