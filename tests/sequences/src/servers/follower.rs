//! The route through a follower: makes requests with the methods of `ManagedRaft`, and translates their results for the
//! judge.

use std::future::pending;
use std::time::Duration;

use autopilot::error::ManagedError;
use autopilot::internals::requests::{Request, Response};
use autopilot::membership::AddServerOutcome;
use autopilot::overrides::StopResponse;
use autopilot::{ClusterError, ManagedRaft, Server, ServerId, State};
use raft::Suffrage;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::Servers;
use crate::cluster::{Reply, tags};

/// `join` waits for a leader without a limit, and the player restarts no server during a call.
const JOIN_MAX: Duration = Duration::from_secs(25);

impl<const THROUGH_FOLLOWER: bool> Servers<THROUGH_FOLLOWER> {
    /// Has the voters create the cluster, and the others join it.
    pub(super) fn form(&self, members: &[Server]) {
        let voters = members.iter().filter(|it| it.suffrage == Suffrage::Voter);
        let founders = Vec::from_iter(voters.map(|it| (it.id.clone(), it.address.clone())));
        self.complete(async {
            let mut calls = JoinSet::new();
            for server in self.running.values() {
                let (server, founders) = (server.clone(), founders.clone());
                calls.spawn(
                    async move { server.form_or_join(founders, &[]).await.expect("the server joins") },
                );
            }
            calls.join_all().await;
        });
    }

    /// Returns a running member that does not lead, if this route is in use. The last one is often a standby or new.
    pub(super) fn follower(&self) -> Option<&ManagedRaft> {
        let (leader, _) = self.leading().filter(|_| THROUGH_FOLLOWER)?;
        let members = leader.configuration().configuration;
        self.reachable().rfind(|server| {
            let (id, address) = (server.raft().id(), server.raft().address());
            id != leader.id() && members.server(id).is_some_and(|it| it.address == *address)
        })
    }

    /// Returns `None` if the request must go to the leader directly: the handle lacks it, or its caller does not run.
    pub(super) fn request_through_follower(&self, request: &Request) -> Option<Reply> {
        let follower = self.follower()?;
        let roles_before = self.roles();
        // A departure probes the standbys one by one, and three silent ones outlast its call. A retry is safe.
        let may_time_out =
            matches!(request, Request::Leave(_) | Request::SafeToStop(_)) && self.silent_standbys() >= 3;
        let mut result = self.call(request, follower)?;
        if may_time_out && matches!(result, Err(ManagedError::OutcomeUnknown { .. })) {
            result = self.call(request, follower)?;
        }
        let has_shut_down = matches!(result, Ok(Response::Leave(_) | Response::Stop(_)));
        let keeps_asking =
            matches!((request, &result), (Request::Admit { .. }, Err(ManagedError::Waiting { .. })));
        let result = result.map_err(|error| {
            let reason = format!("{error:?}");
            match error {
                // The judge would accept these from a route that never works.
                ManagedError::NoLeader { .. }
                | ManagedError::Rejected { .. }
                | ManagedError::Unsupported { .. }
                | ManagedError::Stopped
                | ManagedError::OutcomeUnknown { .. }
                    if self.leading().is_some() =>
                {
                    panic!("the call has not reached the leader: {reason}")
                }
                ManagedError::OutcomeUnknown { .. } => ClusterError::OutcomeUnknown { reason },
                // It says that leadership or votes may have moved, but excuses no other change.
                ManagedError::Waiting { .. } if self.roles() != roles_before => {
                    ClusterError::OutcomeUnknown { reason }
                }
                _ => ClusterError::Refused { reason },
            }
        });
        Some(Reply { has_shut_down, keeps_asking, ..Reply::new(result.map_err(Into::into)) })
    }

    fn call(&self, request: &Request, follower: &ManagedRaft) -> Option<Result<Response, ManagedError>> {
        Some(match request {
            Request::AddServer { id, address } => {
                let outcome = self.complete(follower.add_server(id.clone(), address.clone()));
                outcome.map(|it| Response::Addition(Ok(it)))
            }
            Request::Admit { id, .. } => self.join(self.running.get(id)?, follower),
            Request::RemoveDeadServers => {
                self.complete(follower.remove_dead_servers()).map(Response::Cleanup)
            }
            Request::Leave(id) => self.complete(self.departing(id)?.leave()).map(Response::Leave),
            Request::SafeToStop(id) => self.complete(self.departing(id)?.stop()).map(|()| approval(id)),
            _ => return None,
        })
    }

    fn silent_standbys(&self) -> usize {
        let Some((leader, _)) = self.leading() else { return 0 };
        let members = leader.configuration().configuration;
        let is_silent = |id: &ServerId| self.reachable().all(|it| it.raft().id() != id);
        members.servers().iter().filter(|it| !members.is_voter(&it.id) && is_silent(&it.id)).count()
    }

    /// A server without data stops without asking, so only the direct request gets a promise for it.
    fn departing(&self, id: &ServerId) -> Option<&ManagedRaft> {
        self.reachable()
            .find(|it| it.raft().id() == id)
            .filter(|it| !it.raft().configuration().configuration.is_empty())
    }

    fn join(&self, server: &ManagedRaft, follower: &ManagedRaft) -> Result<Response, ManagedError> {
        let [(key, value)] = tags(server.raft().id());
        let (addresses, tags) = ([follower.raft().address().clone()], [(key.as_str(), value.as_str())]);
        match self.complete(async { timeout(JOIN_MAX, server.join(addresses, &tags)).await }) {
            // It does not say what has changed, and the judge does not ask.
            Ok(result) => result.map(|()| Response::Addition(Ok(AddServerOutcome::Unchanged))),
            Err(_) => Err(ManagedError::OutcomeUnknown { cause: "it is still waiting".to_owned() }),
        }
    }

    /// Returns the leader and the voters.
    fn roles(&self) -> Option<(ServerId, Vec<ServerId>)> {
        let (leader, _) = self.leading()?;
        let voters = leader.configuration().configuration.voters().map(|it| it.id.clone()).collect();
        Some((leader.id().clone(), voters))
    }

    /// Returns whether a write commits. Then a quorum runs, so health must be known too.
    pub(super) fn write_through(&self, follower: &ManagedRaft) -> bool {
        let Ok(applied) = self.complete(follower.propose("write")) else { return false };
        assert_eq!(applied.response, "write");
        self.check_health(follower).expect("health is known");
        true
    }

    /// Checks that the follower reports what the leader knew at some moment of the call.
    pub(super) fn check_health(&self, follower: &ManagedRaft) -> Result<(), ManagedError> {
        let own = || self.leading().map(|(_, it)| (public_part(&it.state()), it.findings().to_vec()));
        let mut known = vec![own()];
        let record_rounds = async {
            if let Some(mut changes) = self.leading().map(|(_, it)| it.state_changes()) {
                while changes.changed().await.is_ok() {
                    known.push(own());
                }
            }
            pending().await
        };
        let mut health = self.complete(async {
            tokio::select! {
                biased;
                never = record_rounds => never,
                health = follower.health() => health,
            }
        })?;
        known.push(own());
        // The leader's handle adds this one, and its autopilot does not know it.
        health.findings.retain(|finding| finding.code != "founders-gone");
        let reported = Some((public_part(&health.state), health.findings));
        assert!(known.contains(&reported), "a follower reports {reported:?}, the leader {known:?}");
        Ok(())
    }
}

/// Drops the promoter's memory, which is not sent.
fn public_part(state: &State) -> State {
    serde_json::from_value(serde_json::json!(state)).expect("a state")
}

/// The judge reads only the server and the verdict.
fn approval(id: &ServerId) -> Response {
    Response::Stop(StopResponse { server: id.clone(), safe: true, failure_tolerance: 0, reasons: Vec::new() })
}
