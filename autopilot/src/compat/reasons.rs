//! Rewrites the reasons that a `ManagedRaft` of release 0.1.5 could not decode in its leader's response.

use std::sync::Arc;

use crate::model::{PruneReport, Reason, State};

pub(crate) fn rewrite_state(state: &mut Arc<State>) {
    if state.servers.values().any(|it| it.listed_until().is_some()) {
        for blocked in Arc::make_mut(state).servers.values_mut().filter_map(|it| it.blocked_by.as_mut()) {
            rewrite(&mut blocked.reason);
        }
    }
}

pub(crate) fn rewrite_report(report: &mut PruneReport) {
    for kept in &mut report.kept {
        rewrite(&mut kept.reason);
    }
}

fn rewrite(reason: &mut Reason) {
    if let Reason::Listed { .. } = reason {
        *reason = Reason::Ineligible { may_vote: false, rule: reason.to_string() };
    }
}
