//! Says what the cluster cannot settle by asking for machines or listing them.

use super::tracked::Tracked;
use super::zones::Zones;
use crate::core::safety::voter_count::VoterCount;
use crate::model::{
    Action, Capacity, Finding, Machine, NodeStatus, Reason, Remedy, Roster, RosterEntry, Slot, UniqueWrites,
};
use crate::notes;

/// The most findings of one code.
const REPEATS_MAX: usize = 16;

impl Roster {
    pub(crate) fn findings(&self, round: &Tracked<'_>, capacity: &Capacity) -> Vec<Finding> {
        let unique = self.0.values().filter_map(|it| unique_writes(it, round));
        let undecided = self.assigned().filter(|it| round.is_undecided(it)).map(undecided);
        let mut findings: Vec<_> = unique.take(REPEATS_MAX).chain(undecided.take(REPEATS_MAX)).collect();
        findings.extend(alive_after_leaving(round).take(REPEATS_MAX));
        findings.extend(too_small(round));
        findings.extend(self.zone_without_vote(round));
        // An upgrade adds servers on purpose, and its status says when the old ones can go. While the replicas differ, the
        // choice of a state comes before that of a server.
        if !matches!(round.voter_count(), VoterCount::Migrating(_)) && !round.state.replicas_differ() {
            findings.extend(self.surplus_voters(round).or_else(|| self.surplus_servers(round, capacity)));
        }
        findings
    }

    /// Reports a listed standby whose vote would let the cluster survive the loss of another failure domain.
    fn zone_without_vote(&self, round: &Tracked<'_>) -> Option<Finding> {
        let state = round.state;
        let actual = state.domain_tolerance.as_ref()?.worst;
        // Otherwise the tolerance of servers is lower too, and has its own finding.
        if state.healthy_voters_count() < state.voters.len() {
            return None;
        }
        let wait = |it: &RosterEntry| {
            Some(&round.member(it)?.blocked_by.as_ref()?.reason)
                .filter(|it| matches!(it, Reason::Listed { .. }))
        };
        let (waiting, reason) = self.0.values().find_map(|it| Some((&it.machine, wait(it)?)))?;
        let servers = self.0.values().filter(|it| round.votes(it) || wait(it).is_some());
        let possible = Zones::new(servers, state.voters.len(), round).tolerance(None);
        let text = format!(
            "the tolerance of failure domains is {actual} and could be {possible}: standby {} is not promoted ({reason}); \
             wait, or add a server there",
            waiting.name
        );
        (possible > actual).then(|| Finding::new(notes::LOW_TOLERANCE, text).about(waiting.id.clone()))
    }

    fn surplus_voters(&self, round: &Tracked<'_>) -> Option<Finding> {
        let voters = || self.0.values().filter(|it| round.votes(it));
        let is_surplus = |it: &&RosterEntry| {
            it.slot == Slot::Surplus || (it.slot == Slot::Pending && round.is_stated_for(it))
        };
        let count = round.state.voters.len();
        let (wanted, setting) = match round.voter_count() {
            VoterCount::Stated(wanted) => (wanted, "raise the promoter's number of voters".to_owned()),
            _ => (
                voters().find(is_surplus).map(|_| self.voter_slots())?,
                format!("raise the size (set-config --wanted-servers {count})"),
            ),
        };
        let is_shrinking =
            round.plan.decisions.iter().any(|it| matches!(it.action, Action::Demote | Action::Transfer));
        if count <= wanted || is_shrinking || round.state.healthy_voters_count() < count {
            return None;
        }
        let zones = Zones::new(voters(), wanted, round);
        let rank = |it: &&RosterEntry| {
            let id = &it.machine.id;
            let tolerance = zones.tolerance_without(it);
            let (is_listed, leads) =
                (round.inputs.evidence.listed.contains_key(id), round.state.leader.as_ref() == Some(id));
            (it.unique_writes.is_none(), is_listed, tolerance, is_surplus(it), !leads, it.since)
        };
        let Machine { id, name, .. } = &voters().max_by_key(rank)?.machine;
        let text = format!(
            "{count} servers vote instead of {wanted}, and the promoter keeps them all; unless a refresh is under way, run \
             `autopilot leave` on {name}, or {setting}"
        );
        Some(Finding::new(notes::SURPLUS_VOTERS, text).about(id.clone()))
    }

    fn surplus_servers(&self, round: &Tracked<'_>, capacity: &Capacity) -> Option<Finding> {
        let stabilization = round.settings.server_stabilization_time;
        let stays = |it: &&RosterEntry| {
            round.is_stated_for(it)
                && round.member(it).is_some_and(|it| it.health.is_stable(stabilization, round.inputs.now))
                // One that was listed may be about to go, unless it only has the name of such a server.
                && (it.slot == Slot::Pending || !round.inputs.evidence.listed.contains_key(&it.machine.id))
                && capacity.terminable.iter().all(|listed| listed.machine.id != it.machine.id)
        };
        let (count, wanted) = (self.0.values().filter(stays).count(), round.servers_min());
        if count <= wanted {
            return None;
        }
        let staying = || self.0.values().filter(stays);
        let zones = Zones::new(staying(), round.state.voters.len().min(wanted), round);
        let best = staying().map(|it| zones.tolerance_without(it)).max()?;
        let spared: Vec<&str> =
            staying().filter(|it| zones.tolerance_without(it) == best).map(|it| &*it.machine.name).collect();
        let which = match spared.len() < count {
            true => format!(
                "one that the zones can spare ({})",
                spared[..spared.len().min(REPEATS_MAX)].join(", ")
            ),
            false => "one".to_owned(),
        };
        let introduction = format!(
            "{count} servers run instead of {wanted}, and none is known to be spare; unless an upgrade or a refresh is under \
             way,"
        );
        Some(Finding::with_remedy(
            notes::SURPLUS_SERVERS,
            Remedy { introduction, remove: Some(which), wanted_servers: count },
        ))
    }
}

fn unique_writes(entry: &RosterEntry, round: &Tracked<'_>) -> Option<Finding> {
    let Machine { id, name, .. } = &entry.machine;
    let cause = match entry.unique_writes? {
        UniqueWrites::Reported => "was reported to hold",
        UniqueWrites::Dropped => "was dropped by a recovery, and may hold",
    };
    let report = round.inputs.evidence.report(id).filter(|it| it.unique_writes.is_some());
    // While it runs, its own finding is more exact.
    if report.is_some_and(|it| !it.findings.is_empty()) {
        return None;
    }
    let text = format!(
        "{name} {cause} writes that this cluster lacks, so its machine is not listed for termination; once its data is saved \
         or lost, remove it for good (force-leave {id})"
    );
    Some(Finding::new(notes::UNIQUE_WRITES, text).about(id.clone()))
}

fn undecided(entry: &RosterEntry) -> Finding {
    let Machine { id, name, .. } = &entry.machine;
    let remedy = match entry.never_votes {
        true => "start a replacement",
        false => "state the size (set-config --wanted-servers N)",
    };
    let text = format!(
        "{name} stopped with approval after the cluster had grown, and has not returned, so it is unknown whether it needs a \
         replacement; {remedy}, or remove it if it was replaced (force-leave {id})"
    );
    Finding::new(notes::SIZE_NOT_STATED, text).about(id.clone())
}

fn too_small(round: &Tracked<'_>) -> Option<Finding> {
    let needed = round.servers_min();
    let stated = round.config.wanted_servers.filter(|stated| *stated < needed)?;
    let introduction = format!(
        "the stated size is {stated}, but the voter target or min_quorum needs {needed} servers, so that many are wanted; lower \
         those,"
    );
    Some(Finding::with_remedy(
        notes::SIZE_TOO_SMALL,
        Remedy { introduction, remove: None, wanted_servers: needed },
    ))
}

/// Some applications report `Left` after mere silence, which makes a removal final.
fn alive_after_leaving(round: &Tracked<'_>) -> impl Iterator<Item = Finding> {
    let Tracked { inputs, state, .. } = *round;
    let left =
        inputs.history.tombstones.values().filter(|it| it.why == Reason::Failed { status: NodeStatus::Left });
    let known =
        left.filter(|it| state.server(&it.id).is_none()).filter_map(|it| inputs.known.servers.get(&it.id));
    known.filter(|it| it.node_status == NodeStatus::Alive).map(|it| {
        let text = format!(
            "{} is alive but not a member, because it was reported as having left; admit it with `add_server` (on the command \
             line: readmit), or stop it",
            inputs.known.label(&it.id)
        );
        Finding::new(notes::NOT_READMITTED, text).about(it.id.clone())
    })
}
