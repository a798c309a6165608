//! The events that only random histories have: those of whole zones, and those that last long.

use std::time::Duration;

use autopilot::ServerId;

use super::{Player, SETTLED, seconds};
use crate::cluster::{Cluster, NAMES, number, zone};
use crate::event::{Event, Name};
use crate::judge::Verdict;

/// A flaky link fails this often, for the first part of each period.
const LINK_FAILURES: u32 = 15;
const LINK_PERIOD: Duration = seconds(20);
const LINK_DOWN: Duration = seconds(8);
/// Until the server that a stand-in replaces is missing, and its machine is listed.
const REPAIR: Duration = seconds(150);
/// The search for better voters doubles with each member.
const MEMBERS_MAX: usize = 8;

impl<C: Cluster> Player<C> {
    /// Returns the incidents and the requests that may come next in a random history.
    pub(crate) fn choices(&self) -> (Vec<Event>, Vec<Event>) {
        use Event::*;
        let (mut incidents, mut requests) = (vec![Nothing], Vec::new());
        for server in self.script.addresses.keys().map(|id| NAMES[number(id)]) {
            // Nobody knows of a machine before it has booted.
            if self.script.scaler.as_ref().is_some_and(|it| it.booting.contains_key(server))
                && !self.script.judge.running.contains_key(&ServerId::from(server))
            {
                continue;
            }
            incidents.extend([Crash(server), ShortReboot(server), LongReboot(server), Absence(server)]);
            incidents.extend([ZoneRestart(server), ZoneOutage(server), FlakyLink(server), StandIn(server)]);
            incidents.extend([Repair(server), Repair(server), Join, LeaderChange]);
            requests.extend(Event::requests(server));
            requests.extend([SlowLedger, RaiseTarget, LowerTarget]);
            if self.script.scaler.is_some() {
                requests.extend(Event::of_scaler(server));
            }
        }
        let is_full = self.script.judge.configuration.servers().len() >= MEMBERS_MAX;
        for events in [&mut incidents, &mut requests] {
            events.retain(|it| {
                self.is_possible(*it) && !(is_full && matches!(it, Join | StandIn(_) | Refresh(_)))
            });
        }
        (incidents, requests)
    }

    /// Returns the running servers in the zone of this one.
    fn zone_of(&self, name: Name) -> Vec<ServerId> {
        let running = self.script.judge.running.keys();
        running.filter(|id| zone(id) == zone(&name.into())).cloned().collect()
    }

    pub(super) fn stop_zone(&mut self, name: Name, downtime: Duration) {
        for id in self.zone_of(name) {
            self.stop(NAMES[number(&id)], Some(downtime));
        }
    }

    pub(super) fn make_link_flaky(&mut self, name: Name) {
        let now = self.now();
        for id in self.zone_of(name) {
            self.script.flaky_since.insert(id, now);
        }
        self.stay_busy(LINK_PERIOD * LINK_FAILURES);
        self.follow_links();
    }

    /// Cuts and restores the flaky links. To the judge, a server that is cut off has stopped.
    pub(super) fn follow_links(&mut self) {
        let now = self.now();
        for (id, since) in self.script.flaky_since.clone() {
            let elapsed = now.saturating_sub(since);
            let is_over = elapsed >= LINK_PERIOD * LINK_FAILURES;
            let is_cut = !is_over && elapsed.as_millis() % LINK_PERIOD.as_millis() < LINK_DOWN.as_millis();
            if is_cut && self.script.judge.running.contains_key(&id) {
                self.trace(|| format!("{id} is cut off"));
                self.script.judge.cut_off(&id, self.cluster.tolerance());
                self.script.healing.cut_off(&id, now, &self.script.judge);
                self.cluster.set_cut_off(&id, true);
            } else if !is_cut && !self.script.judge.running.contains_key(&id) {
                self.trace(|| format!("{id} is reachable"));
                self.script.judge.running.insert(id.clone(), now);
                self.script.healing.started(&id, now);
                self.cluster.set_cut_off(&id, false);
            }
            if is_over {
                self.script.flaky_since.remove(&id);
            }
        }
    }

    pub(super) fn use_stand_in(&mut self, name: Name) -> Verdict {
        self.stop(name, Some(SETTLED + REPAIR));
        self.wait(SETTLED)?;
        let stand_in = self.unused_name();
        self.play(Event::Join)?;
        self.wait(REPAIR + SETTLED)?;
        self.play(Event::Leave(stand_in))?;
        if self.script.judge.removed.contains(&ServerId::from(stand_in)) {
            self.stop(stand_in, None);
        }
        Ok(())
    }
}
