//! The leader's membership loop: adds servers from gossip, updates changed addresses, reports lost voters, and stores
//! the cluster's initial autopilot configuration.
//!
//! Autopilot handles members that failed or left, so its rules apply to every automatic removal.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use autopilot::Autopilot;
use autopilot::overrides::Actor;
use raft::{ServerAddress, ServerId};

use super::address_changes::{self, Move};
use super::addresses::live_raft_address;
use super::admission::{ACTOR, Admission};
use super::departure::Stage;
use super::many_voters::ManyVoters;
use super::{Membership, missing_voters};

/// How often members are compared with the configuration when gossip reports no change.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until the server stops; active only on the leader.
pub(crate) async fn run(membership: Arc<Membership>) {
    let mut changes = membership.supervisor.changes();
    loop {
        let current = changes.borrow_and_update().clone();
        membership.formats.reset();
        let work = async {
            match &current {
                Some(autopilot) => lead(&membership, autopilot).await,
                None => {
                    membership.diagnostics.rejected_servers.lock().clear();
                    *membership.diagnostics.missing_voters.lock() = None;
                    std::future::pending::<()>().await;
                }
            }
        };
        tokio::select! {
            () = work => {}
            changed = changes.changed() => if changed.is_err() { return },
            () = membership.replica.stopping.cancelled() => return,
        }
    }
}

async fn lead(membership: &Membership, autopilot: &Autopilot) {
    let mut member_list = membership.cluster.members.watch();
    let mut admission = Admission::default();
    let mut too_many_voters = ManyVoters::default();
    let mut lost_voters = missing_voters::Tracker::default();
    let autopilot = &autopilot.acting_as(Actor::named(ACTOR));
    loop {
        if membership.departure.stage() == Stage::Left {
            // This server has left the cluster and stopped gossip, so no more events arrive.
            return std::future::pending().await;
        }
        membership.formats.advance().await;
        seed_configuration(membership).await;
        member_list.borrow_and_update();
        update_addresses(membership, autopilot).await;
        admission.poll(membership, autopilot).await;
        too_many_voters.poll(membership.cluster.raft.configuration().configuration.voters_count());
        lost_voters.poll(membership, autopilot).await;
        let _ = tokio::time::timeout(POLL_INTERVAL, member_list.changed()).await;
    }
}

/// Updates the addresses in the configuration, as far as possible now.
async fn update_addresses(membership: &Membership, autopilot: &Autopilot) {
    let advertised = membership.cluster.members.list();
    let advertised = advertised
        .iter()
        .filter_map(|member| Some((ServerId::from(member.profile.id.as_str()), live_raft_address(member)?)));
    let advertised: BTreeMap<ServerId, ServerAddress> = advertised.collect();
    loop {
        let state = membership.cluster.raft.configuration();
        let moves = address_changes::next(&state.configuration, &advertised);
        let result = match moves.as_slice() {
            [] => return,
            [one] => {
                // If Raft already connects to the new address, the member still responds, and autopilot would refuse
                // to change its address. `force` skips that check.
                let was_dialled = membership.resolver.was_dialled(&one.id, &one.to);
                let autopilot = if was_dialled { autopilot.force() } else { autopilot.clone() };
                let result = autopilot.admit(one.id.clone(), one.to.clone(), None).await;
                result.map(drop).map_err(|error| error.to_string())
            }
            // Members that have taken each other's addresses must all change in one step, which autopilot does not
            // offer. No vote moves, each old address is known to be another member's, and Raft needs a quorum to commit
            // it.
            cycle => {
                let changes = cycle.iter().map(Move::change).collect();
                let result = membership.cluster.raft.change_membership(changes, Some(state.index)).await;
                for Move { id, from, to, .. } in cycle.iter().filter(|_| result.is_ok()) {
                    let text = format!("from {from} to {to}, in an exchange of addresses between members");
                    let _ = autopilot.add_server_note("address-changed", id.clone(), "requested", text);
                }
                result.map(drop).map_err(|error| error.to_string())
            }
        };
        for Move { id, from, to, .. } in &moves {
            match &result {
                Ok(()) => tracing::info!(%id, %from, %to, "a member's address changed"),
                Err(error) => {
                    tracing::warn!(%id, %from, %to, %error, "cannot record a member's new address yet");
                }
            }
        }
        // The members stay reachable, so the next poll can retry.
        if result.is_err() {
            return;
        }
        let mut metrics = membership.cluster.raft.metrics();
        let applied = metrics.wait_for(|metrics| metrics.configuration_index > state.index);
        let _ = tokio::time::timeout(POLL_INTERVAL, applied).await;
    }
}

/// The first leader stores its own settings and policy as the shared configuration.
async fn seed_configuration(membership: &Membership) {
    if membership.replica.control.state().autopilot.is_some() {
        return;
    }
    let policy = membership.policy.clone();
    // A compare-and-set on the modify index, so that an existing configuration is kept.
    if let Err(error) =
        membership.replica.control.configure(membership.replica.config.autopilot.clone(), policy, 0).await
    {
        tracing::debug!(%error, "the autopilot configuration is not stored yet");
    }
}
