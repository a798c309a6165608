//! Logs the core's events and passes them to the observers.

use raft_types::{LogIndex, ServerId};
use tracing::{debug, info, warn};

use super::observers::Observation;
use crate::core::{Event, RaftCore, Role};
use crate::driver::state::Actor;
use crate::telemetry;

/// Terms from this one on cause a warning. The transport rejects terms from 2^63 on.
const TERM_WARNING_THRESHOLD: u64 = 1 << 62;

impl Actor {
    /// Logs why a server to be promoted is behind, and publishes the reason in the metrics before the caller
    /// is refused.
    pub(in crate::driver) fn report_lagging_server(&mut self, server: &ServerId, behind: u64) {
        self.publish_now();
        let reason = self.observers.last_failure(server).unwrap_or("it responds, but replicates too slowly");
        warn!(%server, behind, reason, "not promoting the server: it is not catching up");
    }

    pub(in crate::driver) fn on_event(&mut self, event: &Event) {
        match event {
            Event::Role { role, term } => {
                if let Some(reason) = self.core.take_step_down_reason() {
                    if [RaftCore::TRANSFERRED, RaftCore::NO_LONGER_VOTER].contains(&reason) {
                        debug!(%term, "the leader stepped down: {reason}");
                    } else {
                        warn!(%term, "the leader stepped down: {reason}");
                    }
                    self.observers.stepped_down(*term, reason);
                }
                info!(%role, %term, "role changed");
                let name = match role {
                    Role::Follower => telemetry::STATE_FOLLOWER,
                    Role::Candidate => telemetry::STATE_CANDIDATE,
                    Role::Leader => telemetry::STATE_LEADER,
                };
                metrics::counter!(name).increment(1);
                if *role != Role::Leader {
                    self.snapshot_tasks.stop_sending();
                }
                self.observers.role_changed(*role, *term);
                if term.0 >= TERM_WARNING_THRESHOLD {
                    warn!(%term, "the term is approaching its limit: check who can reach the Raft port, and \
                        migrate the data to a new cluster in time");
                    self.observers.notify(Observation::TermsRunOut { term: *term });
                }
            }
            Event::Leader { leader } => {
                debug!(leader = ?leader.as_ref().map(|l| &l.id), "leader");
                self.observers.notify(Observation::Leader { leader: leader.clone() });
            }
            Event::Configuration { index } => {
                let members: Vec<ServerId> =
                    self.core.configuration().all_servers().map(|s| s.id.clone()).collect();
                debug!(%index, ?members, "configuration");
                self.transport.retain(&members);
                self.observers.configuration_changed(*index, self.core.configuration());
            }
            Event::NotCounted { id } => {
                warn!(server = %id, "voter responds with a different disk than it voted with: it does not \
                    count toward the quorum until it is readmitted, which is automatic while the other \
                    voters form a quorum");
                self.observers.notify(Observation::NotCounted { id: id.clone() });
            }
            Event::StartedOver { incarnation } => {
                let text = "this server is new to the cluster or has lost its data: it does not vote or \
                    count toward the quorum until the leader admits it";
                // Normal for every joining server. If it has lost data, the leader logs the warning.
                if self.core.last().index == LogIndex::ZERO {
                    info!(%incarnation, "{text}");
                } else {
                    warn!(%incarnation, "{text}");
                }
                self.observers.notify(Observation::StartedOver { incarnation: *incarnation });
            }
            Event::Ready { term } => self.observers.notify(Observation::Ready { term: *term }),
            Event::ClockWentBack { by } => {
                warn!(
                    ?by,
                    "the clock went backwards: lease reads are disabled until the next term, and timers are \
                        delayed until the clock catches up"
                );
                self.observers.notify(Observation::ClockWentBack { by: *by });
            }
            Event::ApplyStalled { stalled, to } => {
                warn!(?stalled, %to, "the state machine is stalled: transferring leadership to a server that \
                    has applied the committed entries");
                self.observers.notify(Observation::ApplyStalled { stalled: *stalled, to: to.clone() });
            }
        }
    }
}
