//! An autoscaler that obeys the cluster literally, and what it may expect of the advice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::ServerId;
use autopilot::capacity::{CapacityConfig, MissingServer};

use crate::cluster::{NAMES, Report, Shape, tags};
use crate::event::Name;
use crate::judge::{Judge, Verdict};

/// Between a short and a long reboot. The default would hide what happens afterwards.
const MISSING_AFTER: Duration = Duration::from_secs(20);
/// No three events justify more machines.
const QUOTA: usize = 7;

/// Whether the operator states how many servers there should be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Size {
    /// As many as at the beginning.
    Stated,
    /// The cluster follows joins and departures.
    Unstated,
}

/// How new machines come up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Boot {
    /// Before a long reboot ends.
    Quick,
    /// After it has ended.
    Slow,
    /// Quickly, and never in the requested zone.
    WrongZone,
}

#[derive(Clone, Debug)]
pub(crate) struct Scaler {
    pub(crate) config: CapacityConfig,
    boot: Boot,
    /// The machines that are not healthy yet, and when each comes up.
    pub(crate) booting: BTreeMap<Name, Duration>,
    started: usize,
    pub(crate) terminated: BTreeSet<ServerId>,
    /// The servers with writes that the cluster lacks.
    pub(crate) last_copies: BTreeSet<ServerId>,
    /// When each server last ran, and those that have been down for long enough to be missing.
    ran_at: BTreeMap<ServerId, Duration>,
    were_missing: BTreeSet<ServerId>,
    /// Whether an operator has added a server, or changed how many are needed.
    pub(crate) is_bypassed: bool,
}

impl Scaler {
    pub(crate) fn new(shape: Shape, size: Size, boot: Boot) -> Self {
        let mut config = CapacityConfig::default().with_missing_after(MISSING_AFTER);
        config.wanted_servers = (size == Size::Stated).then(|| shape.members().len());
        Self {
            config,
            boot,
            booting: BTreeMap::new(),
            started: 0,
            terminated: BTreeSet::new(),
            last_copies: BTreeSet::new(),
            ran_at: shape.members().into_iter().map(|it| (it.id, Duration::ZERO)).collect(),
            were_missing: BTreeSet::new(),
            is_bypassed: false,
        }
    }

    pub(crate) fn observe(&mut self, judge: &Judge) {
        for id in judge.configuration.servers().iter().map(|it| &it.id) {
            if judge.running.contains_key(id) || !self.ran_at.contains_key(id) {
                self.ran_at.insert(id.clone(), judge.now);
            }
        }
        let overdue = self.ran_at.iter().filter(|(_, at)| **at + MISSING_AFTER <= judge.now);
        self.were_missing.extend(overdue.map(|(id, _)| id.clone()));
    }

    /// Orders a machine, and returns its name. The name decides the zone.
    pub(crate) fn order(
        &mut self,
        missing: &MissingServer,
        now: Duration,
        is_free: impl Fn(Name) -> bool,
    ) -> Verdict<Name> {
        self.started += 1;
        let is_placed = |name: Name| {
            missing.tags.is_empty()
                || (missing.tags == tags(&name.into()).into()) != (self.boot == Boot::WrongZone)
        };
        let name =
            NAMES.into_iter().find(|it| is_free(it) && is_placed(it)).filter(|_| self.started <= QUOTA);
        let name = name.ok_or_else(|| format!("the cluster does not stop asking: {missing:?}"))?;
        self.booting.insert(name, now + Duration::from_secs(if self.boot == Boot::Slow { 80 } else { 4 }));
        Ok(name)
    }

    pub(crate) fn check_termination(&self, id: &ServerId, judge: &Judge) -> Verdict {
        let broken = if self.last_copies.contains(id) {
            "the last copy of a write was terminated"
        } else if judge.configuration.is_voter(id) {
            "a voter was terminated"
        } else if self.were_missing.contains(id) {
            return Ok(());
        } else if self.config.wanted_servers.is_none() || !judge.running.contains_key(id) {
            "a server that was never missing was terminated"
        } else {
            return Ok(());
        };
        Err(format!("{broken}: {id}"))
    }

    /// Checks that a cluster at rest has its stated size. It cannot give back a voter, a barred server, or one that an
    /// operator may have plans for, and must then have a finding.
    pub(crate) fn check_size(&self, shape: Shape, judge: &Judge, report: &Report) -> Verdict {
        let Some(wanted) = self.config.wanted_servers.map(|it| it.max(judge.target)) else { return Ok(()) };
        let members = judge.configuration.servers().iter();
        let size = members.filter(|it| judge.running.contains_key(&it.id)).count();
        let may_keep = self.is_bypassed || !shape.has_target() || !judge.bars.is_empty();
        let says_so = report.findings.iter().any(|it| it.code.starts_with("surplus-"));
        if size == wanted || (size > wanted && may_keep && says_so) {
            return Ok(());
        }
        Err(format!("the cluster does not end at its stated size: {size} servers run, not {wanted}"))
    }
}
