//! Responds to the questions of other servers, whether or not this one leads or has a cluster.

use std::sync::Arc;

use raft::{Calls, WeakRaft};

use super::founding;
use super::joining::Joining;
use super::protocol::Question;
use super::reports::Reporter;
use super::requests::encode;

/// Runs until every handle to the server is dropped.
pub(super) async fn serve(mut calls: Calls, raft: WeakRaft, joining: Arc<Joining>) {
    let mut reporter = Reporter::default();
    while let Some(call) = calls.next().await {
        let Some(raft) = raft.upgrade() else { return };
        let response = match serde_json::from_slice(call.request()) {
            Ok(Question::Ping) => encode(&()),
            Ok(Question::Founding) => encode(&founding::own_status(&raft, &joining)),
            Ok(Question::Condition { applied }) if !call.is_from_new_server() => {
                encode(&reporter.condition(&raft, call.caller(), applied))
            }
            _ => {
                call.decline("it does not take this question");
                continue;
            }
        };
        call.respond(response);
    }
}
