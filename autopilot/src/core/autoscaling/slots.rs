//! Decides which servers make up the wanted size. Those that never vote have slots of their own, whose number is never stated.
//!
//! Each unit of the size is a *slot*, which one server holds. The size is stated in `CapacityConfig`, or else follows joins and
//! requested removals. It is never below `min_quorum` or `Promoter::requirements`, and never changes how many servers vote.
//!
//! A healthy server without a slot is placed by the first row that applies:
//!
//! | case | result |
//! |---|---|
//! | a slot's server is missing; without a stated size, it must have been down when the new server joined | it takes that slot, preferring one with its own tags |
//! | a slot is vacant | it takes that |
//! | the size is stated, and it was asked for or has held a slot | the least needed server gives up its slot: one that the failure domains can spare, and preferably a non-voter |
//! | the size is not stated, it is new, and all servers that were down at its join have returned | it adds a slot |
//! | otherwise | it waits |

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use raft_types::ServerId;

use super::tracked::Tracked;
use super::zones::Zones;
use crate::core::input::contact::Contact;
use crate::model::{Phase, Roster, RosterEntry, Slot};

/// A request for a machine expires, or a server that an operator adds much later would be taken for that machine. It lasts
/// for a multiple of `missing_after`, which says how long a reboot takes here.
const BOOT_IN_REBOOTS: u32 = 4;
const REQUEST_MIN: Duration = Duration::from_secs(30);
const REQUEST_MAX: Duration = Duration::from_secs(15 * 60);

/// What becomes of a working server without a slot.
enum Placement {
    /// It takes the slot of this server.
    Replaces(ServerId),
    /// It takes a slot that the settings ask for.
    Fills,
    /// It raises the wanted size.
    Grows,
    /// It was asked for in place of this server, which has returned.
    Late(ServerId),
    /// It stays without a slot for now.
    Waits,
}

impl Roster {
    pub(crate) fn assign_slots(&mut self, round: &Tracked<'_>) {
        let now = round.inputs.now;
        let request_lasts =
            round.config.missing_after.saturating_mul(BOOT_IN_REBOOTS).clamp(REQUEST_MIN, REQUEST_MAX);
        for entry in self.0.values_mut().filter(|it| it.slot == Slot::Assigned) {
            if round.is_missing(entry) {
                (entry.was_missing, entry.missing_at) = (true, Some(now));
            }
            entry.was_missing &= entry.missing_at.is_some_and(|at| now.since(at) <= request_lasts);
            // Its removal may have to wait for the replacement.
            if entry.phase == Phase::Leaving && round.is_stated_for(entry) {
                entry.lose_slot(round);
            }
        }
        let works = |it: &RosterEntry| round.member(it).is_some_and(|it| it.health.healthy);
        let mut unplaced: Vec<_> =
            self.0.values().filter(|it| it.slot != Slot::Assigned && works(it)).cloned().collect();
        // Only a non-voter can be given back, so voters are placed first.
        unplaced.sort_by_key(|it| (!round.votes(it), it.since));
        for mut entry in unplaced {
            entry.may_replace = self.down_since_join(&entry, round);
            self.place(&mut entry, round);
            self.0.insert(entry.machine.id.clone(), entry);
        }
        while round.config.wanted_servers.is_some() && self.voter_slots() > round.servers_min() {
            let Some(id) = self.least_needed(round) else { break };
            self.0.entry(id).and_modify(|it| it.lose_slot(round));
        }
    }

    /// A server joins when it is first healthy. Under a stated size it may replace any other, whenever that fails.
    fn down_since_join(&self, entry: &RosterEntry, round: &Tracked<'_>) -> BTreeSet<ServerId> {
        if entry.slot != Slot::Pending || round.is_stated_for(entry) {
            return BTreeSet::new();
        }
        let now = round.inputs.now;
        let is_down = |it: &RosterEntry| {
            let Some(member) = round.member(it) else { return true };
            // One that died just before the join has missed no check yet.
            let has_responded_since = member.silent_for(now).is_none_or(|it| it <= now.since(entry.since));
            !member.health.healthy || member.contact() >= Contact::Late || !has_responded_since
        };
        self.0
            .values()
            .filter(|it| entry.can_replace(it) && is_down(it))
            .map(|it| it.machine.id.clone())
            .collect()
    }

    fn placement(&self, entry: &RosterEntry, round: &Tracked<'_>) -> Placement {
        let overdue = self.peers(entry).filter(|it| it.is_overdue && entry.can_replace(it));
        if let Some(replaced) =
            overdue.min_by_key(|it| (round.is_undecided(it), it.tags != entry.tags, it.absent_since))
        {
            return Placement::Replaces(replaced.machine.id.clone());
        }
        if !entry.never_votes && self.voter_slots() < round.servers_min() {
            return Placement::Fills;
        }
        match (entry.slot, round.is_stated_for(entry)) {
            (Slot::Pending, false) if entry.may_replace.is_empty() => Placement::Grows,
            // One that nobody has asked for may be the beginning of an upgrade or a refresh.
            (Slot::Pending, true) => self
                .peers(entry)
                .find(|it| it.was_missing)
                .map_or(Placement::Waits, |it| Placement::Late(it.machine.id.clone())),
            // The least needed server then loses its slot.
            (Slot::Surplus, true) => Placement::Fills,
            _ => Placement::Waits,
        }
    }

    fn place(&mut self, entry: &mut RosterEntry, round: &Tracked<'_>) {
        let grows = match self.placement(entry, round) {
            Placement::Waits => return,
            Placement::Replaces(id) => {
                self.0.entry(id.clone()).and_modify(|it| it.lose_slot(round));
                // If that server was refreshed, this one begins the next step of the refresh.
                round.is_undecided(&self.0[&id])
            }
            Placement::Late(id) => {
                self.0.entry(id).and_modify(|it| it.was_missing = false);
                false
            }
            Placement::Fills => false,
            Placement::Grows => true,
        };
        for peer in self.0.values_mut().filter(|it| grows && it.is_peer_of(entry) && !it.is_overdue) {
            peer.growth += 1;
            peer.was_missing = false;
        }
        (entry.slot, entry.was_missing, entry.growth) = (Slot::Assigned, false, 0);
        entry.may_replace.clear();
    }

    /// Returns the server that the stated size can best do without: a missing or listed one, or else one that the failure domains
    /// can spare, and preferably a non-voter in the fullest place.
    fn least_needed(&self, round: &Tracked<'_>) -> Option<ServerId> {
        let holders = || self.assigned().filter(|it| !it.never_votes);
        let mut places = BTreeMap::<_, usize>::new();
        holders().for_each(|it| *places.entry(&it.tags).or_default() += 1);
        let zones = Zones::new(holders(), round.state.voters.len().min(round.servers_min()), round);
        let rank = |it: &&RosterEntry| {
            let id = &it.machine.id;
            let is_down = round.member(it).is_none_or(|it| !it.health.healthy);
            let tolerance = zones.tolerance_without(it);
            // One that is listed or down may be the one that is being terminated, so no other takes its turn.
            let is_listed = round.inputs.evidence.listed.contains_key(id);
            (
                it.is_overdue,
                is_listed,
                tolerance,
                Reverse(round.votes(it)),
                is_down,
                places[&it.tags],
                it.since,
            )
        };
        holders().max_by_key(rank).map(|it| it.machine.id.clone())
    }

    /// Forgets a server that is gone. That lowers a size that is not stated, unless a surplus server can take its slot.
    pub(crate) fn forget(&mut self, id: &ServerId) {
        let Some(gone) = self.0.remove(id).filter(|it| it.slot == Slot::Assigned) else { return };
        let mut surplus =
            self.0.values_mut().filter(|it| it.slot == Slot::Surplus && it.phase == Phase::Serving);
        if let Some(successor) = surplus.find(|it| it.never_votes == gone.never_votes) {
            (successor.slot, successor.was_missing) = (Slot::Assigned, false);
            return;
        }
        for peer in self.0.values_mut().filter(|it| it.is_peer_of(&gone)) {
            peer.growth = peer.growth.saturating_sub(1);
        }
    }

    pub(crate) fn assigned(&self) -> impl Iterator<Item = &RosterEntry> {
        self.0.values().filter(|entry| entry.slot == Slot::Assigned)
    }

    fn peers(&self, entry: &RosterEntry) -> impl Iterator<Item = &RosterEntry> {
        self.0.values().filter(|it| it.is_peer_of(entry))
    }

    /// Returns the number of slots that are held by servers that may vote.
    pub(crate) fn voter_slots(&self) -> usize {
        self.assigned().filter(|entry| !entry.never_votes).count()
    }
}

impl RosterEntry {
    /// Returns whether it holds a slot of the other's kind.
    fn is_peer_of(&self, other: &Self) -> bool {
        self.slot == Slot::Assigned && self.never_votes == other.never_votes
    }

    pub(super) fn can_replace(&self, other: &Self) -> bool {
        other.is_peer_of(self)
            && (self.may_replace.is_empty() || self.may_replace.contains(&other.machine.id))
    }

    fn lose_slot(&mut self, round: &Tracked<'_>) {
        self.slot = Slot::Surplus;
        // The time for which a removed server is listed begins now.
        if self.phase == Phase::Removed {
            self.since = round.inputs.now;
        }
    }
}
