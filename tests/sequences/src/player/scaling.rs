//! Runs the scaler, and plays the events that exist only for it.

use std::time::Duration;

use autopilot::ServerId;
use autopilot::capacity::{Capacity, Machine};
use autopilot::health::MemberReport;
use autopilot::internals::requests::Request;

use super::{LEDGER_DELAY, Player, SETTLED, Script, seconds};
use crate::cluster::{Cluster, NAMES, Statements, number};
use crate::event::{Event, Name};
use crate::judge::Verdict;
use crate::scaler::{Boot, Scaler, Size};

/// Outlasts the hold, and the delay after which a server is missing.
const SLOW_STOP: Duration = seconds(110);

impl<C: Cluster> Player<C> {
    pub(super) fn begin_scaling(&mut self, size: Size, boot: Boot) -> Verdict {
        let scaler = Scaler::new(self.script.setup.shape, size, boot);
        self.cluster.state(Statements { capacity: scaler.config, ..Statements::default() });
        self.script.scaler = Some(scaler);
        self.wait(seconds(12))
    }

    pub(super) fn shrink(&mut self) -> Verdict {
        let scaler = self.script.scaler.as_mut().expect("the sequence begins with Scale");
        scaler.config.wanted_servers = Some(self.script.judge.target);
        // The scaler may have read a request that the cluster now withdraws.
        scaler.is_bypassed |= !self.script.involved.is_empty();
        self.cluster.state(Statements { capacity: scaler.config, ..Statements::default() });
        self.stay_busy(Duration::ZERO);
        self.wait(seconds(6))
    }

    pub(super) fn stop_last_copy(&mut self, name: Name) -> Verdict {
        let capacity = self.script.scaler.as_ref().expect("the sequence begins with Scale").config;
        let mut report = MemberReport::default();
        report.unique_writes = Some([name.into()].into());
        self.cluster.state(Statements { capacity, reports: [(name.into(), report)].into() });
        self.wait(LEDGER_DELAY * 2)?;
        let was_heard =
            self.cluster.capacity().is_some_and(|(_, state)| state.server(&name.into()).is_some());
        if let Some(scaler) = self.script.scaler.as_mut().filter(|_| was_heard) {
            scaler.last_copies.insert(name.into());
        }
        self.cluster.state(Statements { capacity, ..Statements::default() });
        self.stop(name, None);
        Ok(())
    }

    pub(super) fn stop_slowly(&mut self, name: Name) -> Verdict {
        self.stop_with_approval(name, Some(SLOW_STOP))
    }

    pub(super) fn refresh(&mut self, name: Name) -> Verdict {
        self.play(Event::Join)?;
        self.wait(SETTLED)?;
        self.stop_with_approval(name, None)
    }

    fn stop_with_approval(&mut self, name: Name, downtime: Option<Duration>) -> Verdict {
        self.request(&Request::SafeToStop(name.into()))?;
        if self.script.approved_stops.remove(&ServerId::from(name)).is_some() {
            self.stop(name, downtime);
            self.stay_busy(SLOW_STOP);
        }
        Ok(())
    }

    /// One pass of the manual's script.
    pub(super) fn scale(&mut self) -> Verdict {
        let Some(mut scaler) = self.script.scaler.take() else { return Ok(()) };
        scaler.observe(&self.script.judge);
        if let Some((capacity, state)) = self.cluster.capacity() {
            scaler.booting.retain(|name, _| {
                // Once an event has hit a new server, the script's time limit ends the wait.
                !state.server(&(*name).into()).is_some_and(|it| it.health.healthy)
                    && !self.script.involved.contains(name)
            });
            if scaler.config.wanted_servers.is_some() {
                for id in scaler.listed_unseen(&state) {
                    if self.script.judge.listed.insert(id) {
                        self.script.healing.delay(self.now());
                    }
                }
            }
            for id in capacity.terminable.iter().map(|it| &it.machine.id) {
                if scaler.terminated.insert(id.clone()) {
                    self.trace(|| format!("the scaler terminates {id}"));
                    scaler.terminate(id, &self.script.judge)?;
                    self.script.healing.delay(self.now());
                    self.script.involved.insert(NAMES[number(id)]);
                }
            }
            for missing in capacity.missing.iter().skip(scaler.booting.len()) {
                let name = scaler.order(missing, self.now(), |name| self.is_unused(name))?;
                self.trace(|| format!("the scaler orders {name} for {missing:?}"));
                self.script.addresses.insert(name.into(), name.into());
                if let Some(replaced) = &missing.replaces {
                    self.reuse_machine(&mut scaler, name, replaced);
                }
            }
            for (name, at) in &scaler.booting {
                self.stay_busy(Duration::ZERO);
                if *at <= self.now() {
                    self.boot(name)?;
                }
            }
        }
        // Without a stated size, a listing bars nothing.
        if scaler.config.wanted_servers.is_some() {
            let known = self.script.judge.listed.len();
            self.script.judge.listed.extend(scaler.terminated.iter().cloned());
            // A new server with the name of a listed one may be on the same machine.
            for (later, first) in &scaler.predecessors {
                if scaler.boot == Boot::SameName && scaler.terminated.contains(first) {
                    self.script.judge.listed.insert(later.clone());
                }
            }
            if self.script.judge.listed.len() > known {
                self.script.healing.delay(self.now());
            }
        }
        self.finish_terminations(&mut scaler)?;
        self.script.scaler = Some(scaler);
        Ok(())
    }

    /// Checks that the cluster has its stated size, or says why not. A server that returned while its machine was listed may
    /// still be terminated, so the cluster must not call it surplus until the listing has expired. Nor does it know
    /// whether the promoter wants a server that has flapped.
    pub(super) fn check_size(&mut self) -> Verdict {
        let Script { judge, healing, .. } = &self.script;
        if self.size_verdict().is_err()
            && judge.running.keys().any(|id| judge.listed.contains(id) || healing.may_flap(id))
        {
            self.wait(Capacity::LISTING_LASTS)?;
            self.come_to_rest()?;
        }
        self.size_verdict()
    }

    fn size_verdict(&self) -> Verdict {
        let Some(scaler) = &self.script.scaler else { return Ok(()) };
        scaler.check_size(self.script.setup, &self.script.judge, &self.cluster.report())
    }

    /// Gives a new server the name or address of the one that it replaces, if the provider does that.
    fn reuse_machine(&mut self, scaler: &mut Scaler, name: Name, replaced: &Machine) {
        let Script { addresses, starts, judge, flaky_since, .. } = &self.script;
        let address = replaced.address.clone();
        let is_used = |id: &ServerId| {
            starts.contains_key(id)
                || flaky_since.contains_key(id)
                || judge.running.contains_key(id)
                || scaler.booting.contains_key(id.as_str())
        };
        if addresses.iter().any(|(id, at)| *at == address && is_used(id)) {
            return;
        }
        let first = scaler.first_on_machine(&replaced.id).clone();
        match scaler.boot {
            Boot::SameName => self.cluster.set_name(&name.into(), first.as_str()),
            Boot::SameAddress => _ = self.script.addresses.insert(name.into(), address),
            _ => return,
        }
        scaler.predecessors.insert(name.into(), first);
    }

    fn finish_terminations(&mut self, scaler: &mut Scaler) -> Verdict {
        scaler.check_voters(
            self.script.setup,
            &self.script.judge,
            self.now().saturating_sub(self.script.eventful_until),
        )?;
        for (id, at) in scaler.terminating.clone() {
            if self.now() < at {
                self.stay_busy(Duration::ZERO);
                continue;
            }
            scaler.terminating.remove(&id);
            self.stop(NAMES[number(&id)], None);
        }
        Ok(())
    }

    fn boot(&mut self, name: Name) -> Verdict {
        let id = ServerId::from(name);
        if !self.script.judge.running.contains_key(&id) {
            self.start(&id);
        }
        if self.script.judge.configuration.server(&id).is_none() {
            let address = self.script.addresses[&id].clone();
            self.request(&Request::Admit { id, address, incarnation: None })?;
        }
        Ok(())
    }
}
