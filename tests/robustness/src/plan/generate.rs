//! Draws a plan from a seed.
//!
//! Most plans begin with routines, which are what a cluster sees every week. For the remaining steps, as in swarm
//! testing, each plan uses only a few classes of faults, so that those meet each other often. In a few plans, a
//! fork comes between the two.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use live_tests::faults::network::{Effect, Port};
use rand::rngs::Xoshiro256PlusPlus as Random;
use rand::seq::{IndexedRandom, IteratorRandom};
use rand::{RngExt, SeedableRng};

use super::Plan;
use super::shape::{Age, BackupVolume, Policy, Program, Release, Shape};
use super::step::{
    Absence, Action, Address, ApplyFault, BackupFault, Command, Damage, Departure, DiskFault, Fork, Keep,
    Links, Load, MachineChange, Manner, Moment, ProcessFault, Purpose, Routine, Step, Target, Unit,
};
use crate::label::{matches, prefix};

/// Longer than any time that the manual promises for a recovery.
const LASTING_S: u32 = 75;
/// The number of plans among which a label of [`Selection::with`] must occur.
const SAMPLE: u64 = 500;
/// Most go to the leader or to a majority, because a cluster hardly notices a fault of one follower.
const TARGETS: [(Target, u32); 10] = {
    use Target::{All, Follower, Followers, Leader, Majority, Minority, Nonvoter, Other, Same, Zone};
    [
        (Leader, 6),
        (Follower, 4),
        (Followers, 4),
        (Majority, 2),
        (All, 2),
        (Minority, 1),
        (Nonvoter, 1),
        (Zone, 1),
        (Same, 1),
        (Other, 1),
    ]
};

/// Restricts the plans by prefixes of labels.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// Every cluster has all of the `cluster/` labels, and every step one of the others, if there are any.
    pub only: Vec<String>,
    /// Seeds are skipped unless their cluster or a step has one of these, if there are any.
    pub with: Vec<String>,
    /// No cluster or step has one of these.
    pub without: Vec<String>,
    /// Whether a previous release is available.
    pub has_previous: bool,
}

/// The source of plans.
#[derive(Debug)]
pub struct Generator {
    selection: Selection,
    actions: Vec<Action>,
    steps: usize,
}

impl Generator {
    /// Creates a generator of plans with this many steps.
    ///
    /// # Errors
    /// If a prefix matches no label, or no plan could have it.
    pub fn new(selection: &Selection, steps: usize) -> Result<Self> {
        let known = Self::labels();
        for prefix in selection.only.iter().chain(&selection.with).chain(&selection.without) {
            ensure!(
                known.iter().any(|label| matches(label, prefix)),
                "unknown label {prefix:?}; see --labels"
            );
        }
        let only: Vec<_> = selection.only.iter().filter(|prefix| !matches(prefix, "cluster")).collect();
        let mut actions = all_actions();
        actions.retain(|action| {
            let has = |prefix: &String| matches(&action.label(), prefix);
            (only.is_empty() || only.iter().copied().any(has)) && !selection.without.iter().any(has)
        });
        let generator = Self { selection: selection.clone(), actions, steps };
        ensure!(
            generator.actions.iter().any(is_fault),
            "the selection leaves no fault; tolerance is only tested after one"
        );
        let shapes: Vec<Shape> = generator.shapes(0, &mut Random::seed_from_u64(0)).take(200).collect();
        let hint = if selection.has_previous { "" } else { "; other releases need --previous" };
        ensure!(
            !shapes.is_empty(),
            "no cluster has all the selected labels and allows a selected fault{hint}"
        );
        for prefix in only {
            let actions = Vec::from_iter(generator.actions.iter().filter(|it| matches(&it.label(), prefix)));
            ensure!(!actions.is_empty(), "{prefix} is both selected and left out");
            let applies = actions.iter().any(|action| shapes.iter().any(|shape| action.applies_to(shape)));
            ensure!(applies, "{prefix} applies to none of the selected clusters{hint}");
        }
        for prefix in &selection.with {
            ensure!(
                (0..SAMPLE).any(|seed| generator.plan(seed).has(prefix)),
                "none of {SAMPLE} selected plans has {prefix}; for a rare label, use --only"
            );
        }
        Ok(generator)
    }

    /// Returns the labels of all clusters and actions.
    #[must_use]
    pub fn labels() -> BTreeSet<String> {
        let mut random = Random::seed_from_u64(0);
        let shapes = (0..2000)
            .flat_map(|_| with_each_database(shape(&mut random, true), 0))
            .filter(|shape| shape.validate().is_ok());
        shapes.flat_map(|shape| shape.labels()).chain(all_actions().into_iter().map(Action::label)).collect()
    }

    /// Returns the selected seeds from `start` on, with their plans.
    pub fn plans(self, start: u64) -> impl Iterator<Item = (u64, Plan)> {
        (start..).filter_map(move |seed| {
            let plan = self.plan(seed);
            let with = &self.selection.with;
            (with.is_empty() || with.iter().any(|prefix| plan.has(prefix))).then_some((seed, plan))
        })
    }

    fn plan(&self, seed: u64) -> Plan {
        let random = &mut Random::seed_from_u64(seed);
        // The constructor has seen such a cluster.
        let cluster = loop {
            if let Some(shape) = self.shapes(seed, random).next() {
                break shape;
            }
        };
        let mut actions = self.actions.clone();
        actions.retain(|action| action.applies_to(&cluster));
        let (forks, mut actions): (Vec<_>, Vec<_>) =
            actions.into_iter().partition(|it| matches!(it, Action::Fork(_)));
        if cluster.program == Program::Library {
            // Without gossip, a server's return depends on autopilot alone, so absences count twice.
            actions.extend(actions.clone().into_iter().filter(|it| matches(&it.label(), "routine/absence")));
        }
        let mut steps = routines(&actions, random);
        // The seed itself decides, so that leaving forks out changes no other plan.
        let is_selected = !self.selection.only.iter().all(|prefix| matches(prefix, "cluster"));
        if !forks.is_empty() && (matches!(seed % 20, 4 | 5) || is_selected || !actions.iter().any(is_fault)) {
            steps.extend((0..random.random_range(1..=2)).map(|_| fork(pick(&forks, random), random)));
        }
        let mut classes = Vec::new();
        let mut unused = actions.clone();
        unused.retain(|action| is_fault(action) && !is_routine(action));
        let count = weighted(&[(1, 1), (2, 2), (3, 2)], random);
        while classes.len() < count && !unused.is_empty() {
            let class = any_group(&unused, 1, random);
            unused.retain(|action| !class.contains(action));
            classes.push(class);
        }
        while steps.len() < self.steps && !classes.is_empty() {
            let kind = any_group(classes.choose(random).expect("a class"), 2, random);
            let mut next = step(pick(&kind, random), weighted(&TARGETS, random), random);
            let follow_up = follow_up(&mut next, &actions, random);
            steps.extend([next].into_iter().chain(follow_up));
        }
        steps.truncate(self.steps);
        Plan { cluster, steps }
    }

    fn shapes(&self, seed: u64, random: &mut Random) -> impl Iterator<Item = Shape> {
        (0..50_000)
            .flat_map(move |_| with_each_database(shape(random, self.selection.has_previous), seed))
            .filter(|shape| self.accepts(shape))
    }

    fn accepts(&self, shape: &Shape) -> bool {
        let labels = shape.labels();
        let has = |prefix: &String| labels.iter().any(|label| matches(label, prefix));
        shape.validate().is_ok()
            // Larger clusters and states would starve the other runs.
            && (shape.servers() <= 7 || (shape.state_mb == 0 && shape.age != Age::Compacted))
            && (shape.state_mb < 100 || (shape.servers() == 3 && shape.program == Program::Agent && shape.backups.is_none()))
            && (shape.sync_ms + shape.round_trip_ms == 0 || (shape.state_mb == 0 && shape.age != Age::Compacted))
            && self.selection.only.iter().filter(|prefix| matches(prefix, "cluster")).all(has)
            && !self.selection.without.iter().any(has)
            && self.actions.iter().any(|action| action.applies_to(shape) && is_fault(action))
    }
}

const fn is_fault(action: &Action) -> bool {
    !matches!(action, Action::Tolerance(_))
}

const fn is_routine(action: &Action) -> bool {
    matches!(action, Action::Routine(_))
}

/// Draws the first steps: routines, half of which begin during or just after a short failure. They precede the other
/// faults, after which a refusal could be right.
fn routines(actions: &[Action], random: &mut Random) -> Vec<Step> {
    let routines = Vec::from_iter(actions.iter().copied().filter(is_routine));
    let failures = [
        Action::Process(ProcessFault::Kill),
        Action::Process(ProcessFault::Pause),
        Action::Network(Effect::DropAll, None, Links::Both),
        Action::Network(Effect::DropAll, None, Links::Inbound),
    ];
    let mut steps = Vec::new();
    if routines.is_empty() {
        return steps;
    }
    let without = u32::from(routines.len() < actions.len());
    for _ in 0..weighted(&[(0, without), (1, 3), (2, 4)], random) {
        let failure = pick(&failures, random);
        if random.random() && actions.contains(&failure) {
            let on = weighted(&[(Target::Leader, 3), (Target::Follower, 1)], random);
            steps.push(Step { after_s: 1, for_s: random.random_range(2..=6), ..step(failure, on, random) });
        }
        let on = pick(&[Target::Leader, Target::Follower], random);
        steps.push(Step { after_s: pick(&[1, 4, 8], random), ..step(pick(&routines, random), on, random) });
    }
    steps
}

fn fork(action: Action, random: &mut Random) -> Step {
    use Target::{All, Follower, Followers, Leader, Majority, Minority, Nonvoter, Subset};
    let targets: &[Target] = match action {
        Action::Fork(Fork::Rollback(_)) => {
            &[Leader, Followers, Majority, Majority, All, Subset, Subset, Subset]
        }
        Action::Fork(Fork::Recovery(_)) => &[Leader, Follower, Minority, Minority, Nonvoter],
        _ => &[Leader, Follower, Follower, Nonvoter],
    };
    Step { after_s: 1, ..step(action, pick(targets, random), random) }
}

fn pick<T: Copy>(values: &[T], random: &mut Random) -> T {
    *values.choose(random).expect("a list with a value")
}

fn weighted<T: Copy>(values: &[(T, u32)], random: &mut Random) -> T {
    values.choose_weighted(random, |(_, weight)| *weight).expect("a positive weight").0
}

/// Classes that are common in production, or have many kinds of faults, are drawn more often.
fn weight(label: &str) -> u32 {
    match prefix(label, 1) {
        "process" | "network" => 4,
        "disk" | "operator" => 3,
        "file" | "machine" => 2,
        _ => 1,
    }
}

/// Groups actions by the first `parts` parts of their labels, and draws one group.
fn any_group(actions: &[Action], parts: usize, random: &mut Random) -> Vec<Action> {
    let mut groups: BTreeMap<String, Vec<Action>> = BTreeMap::new();
    for action in actions {
        groups.entry(prefix(&action.label(), parts).to_owned()).or_default().push(*action);
    }
    let groups: Vec<_> = groups.iter().map(|(label, group)| (group, weight(label))).collect();
    weighted(&groups, random).clone()
}

fn shape(random: &mut Random, has_previous: bool) -> Shape {
    use Policy::{AllVote, ReadReplicas, RedundancyZones, Spread, TargetVoters};
    let program = weighted(
        &[(Program::Agent, 2), (Program::Typed, 1), (Program::Durable, 1), (Program::Library, 1)],
        random,
    );
    let is_agent = program == Program::Agent;
    let is_node = program != Program::Library;
    let nonvoters = weighted(&[(0, 5), (1, 5), (2, 1), (3, 1)], random);
    let policy = weighted(&[(TargetVoters, 3), (Spread, 1), (RedundancyZones, 2), (ReadReplicas, 1)], random);
    let backups = (pick(&[BackupVolume::Shared, BackupVolume::DataDisk], random), pick(&[3, 30], random));
    let release = pick(&[Release::Current, Release::Previous], random);
    let release = (random.random_ratio(1, 3) && is_agent && has_previous).then_some(release);
    let ages: &[Age] = if is_node {
        &[Age::Fresh, Age::Snapshotted, Age::Restored, Age::Compacted]
    } else {
        &[Age::Fresh, Age::Fresh, Age::Compacted]
    };
    Shape {
        program,
        voters: weighted(&[(3, 12), (4, 1), (5, 4), (7, 1), (9, 1)], random),
        nonvoters,
        policy: if nonvoters == 0 { AllVote } else { policy },
        min_quorum: if random.random_ratio(1, 4) && release.is_none() { 3 } else { 0 },
        shutdown_wait: random.random() && is_node && release.is_none(),
        zones: random.random(),
        tls: random.random_ratio(1, 3) && is_node,
        tokens: random.random_ratio(1, 3) && is_node,
        backups: (random.random_ratio(1, 3) && is_node).then_some(backups),
        locks: random.random() && is_agent,
        state_mb: weighted(&[(0, 15), (8, 2), (40, 1), (200, 2)], random),
        age: pick(ages, random),
        release,
        sync_ms: weighted(&[(0, 14), (150, 1), (600, 1)], random),
        round_trip_ms: weighted(&[(0, 14), (80, 1), (250, 1)], random),
        // The clone leaves the rest of a seed's plan as it is. The previous release needs equal timeouts.
        mixed_timeouts: random.clone().random_ratio(1, 2) && is_node && release.is_none(),
        flags: BTreeMap::new(),
    }
}

/// Returns the variants of a cluster, the preferred one first. The seed itself decides, so that its steps are the same
/// for both databases.
fn with_each_database(shape: Shape, seed: u64) -> Vec<Shape> {
    if !shape.has_database() {
        return vec![shape];
    }
    let sqlite = Shape { program: Program::Sqlite, ..shape.clone() };
    if seed.is_multiple_of(3) { vec![shape, sqlite] } else { vec![sqlite, shape] }
}

fn step(action: Action, on: Target, random: &mut Random) -> Step {
    let for_s = if random.random_ratio(1, 4) { LASTING_S } else { random.random_range(1..=12) };
    Step {
        after_s: weighted(&[(0, 4), (1, 6), (4, 7), (15, 3), (40, 1)], random),
        action,
        on,
        for_s: if action.lasts() { for_s } else { 0 },
        choice: random.random(),
    }
}

/// Draws a step that matters only while a fault holds, and that chance alone would rarely put there: a recovery, a test
/// of the tolerance, or the death of another voter. Prolongs the fault for it.
fn follow_up(fault: &mut Step, actions: &[Action], random: &mut Random) -> Option<Step> {
    if !fault.action.lasts()
        || matches!(fault.action, Action::Backup(_) | Action::Client(_) | Action::File(..))
    {
        return None;
    }
    let may_lose_quorum = matches!(fault.on, Target::Followers | Target::Majority);
    let mut kinds = match (may_lose_quorum, fault.action.keeps_down()) {
        (true, true) => vec![("operator/recover", 20)],
        (true, false) => vec![("operator/recover", 20), ("tolerance", 10), ("tolerance", 10)],
        (false, _) => vec![("process/kill", LASTING_S), ("tolerance", 10), ("tolerance", 10)],
    };
    let of_kind = |kind| actions.iter().filter(move |action| matches(&action.label(), kind));
    kinds.retain(|(kind, _)| of_kind(*kind).next().is_some());
    let (kind, needed_s) = *kinds.choose(random).filter(|_| random.random_ratio(3, 5))?;
    let action = *of_kind(kind).choose(random)?;
    fault.for_s = fault.for_s.max(needed_s);
    let for_s = if action.lasts() { needed_s - 5 } else { 0 };
    Some(Step { after_s: 5, action, on: Target::Other, for_s, choice: random.random() })
}

/// Lists the products of the faults and their parameters. A repeated parameter is drawn more often.
#[rustfmt::skip]
fn all_actions() -> Vec<Action> {
    use {Command::*, Damage::*, Links::*, MachineChange::*, Manner::*};
    let mut all = Vec::new();
    // Few clusters allow a refresh or a scale-in, so those weigh more.
    for (routine, weight) in [
        (Routine::Replace, 3), (Routine::ForceLeave, 1), (Routine::Leave, 1),
        (Routine::Drain, 3), (Routine::SafeToStop, 2), (Routine::RollingRestart, 2), (Routine::ReuseAddress, 2),
        (Routine::Refresh(Address::Same), 4), (Routine::Refresh(Address::New), 3),
        (Routine::ScaleIn(Departure::Stop), 12), (Routine::ScaleIn(Departure::Leave), 2),
        (Routine::Absence(Absence::Reboot), 1), (Routine::Absence(Absence::Partition), 1), (Routine::Absence(Absence::Drained), 1),
    ] {
        all.extend(std::iter::repeat_n(Action::Routine(routine), weight));
    }
    all.extend([Purpose::Clone, Purpose::Staging, Purpose::Drill, Purpose::CarelessDrill].map(Fork::Copy).map(Action::Fork));
    for keep in [Keep::Original, Keep::Targets] {
        all.extend([Fork::Rollback(keep), Fork::Rollback(keep), Fork::Recovery(keep)].map(Action::Fork));
    }
    for effect in [Effect::DropAll, Effect::DropLarge, Effect::Delay(100), Effect::Delay(700), Effect::Lose(5), Effect::Lose(30)] {
        for port in [None, None, None, Some(Port::Raft), Some(Port::Gossip), Some(Port::Http)] {
            all.extend([Inbound, Outbound, Both, ToPeer, FromPeer, WithPeer].map(|links| Action::Network(effect, port, links)));
        }
    }
    for damage in [Flip, Truncate, ZeroEnd, Delete, OlderCopy, OtherOwner] {
        all.extend([Moment::Running, Moment::Stopped].map(|moment| Action::File(damage, moment)));
    }
    for command in [
        TransferLeader, RemovePeer, Readmit, Leave, ForceLeave, Join, Cordon, Drain, Uncordon, Pause, Resume, Maintenance,
        SafeToStop, RollingRestart, SetConfig, ApplyPlan, Reload, Verify, Save, Restore, Recover,
    ] {
        let manners = [Once, Once, Mistaken, Interrupted, Repeated, TwoAtOnce, AcrossCrash];
        all.extend(manners.map(|manner| Action::Operator(command, manner)));
    }
    {
        use ProcessFault::*;
        all.extend([Kill, Stop, Pause, LittleCpu, FewFiles, Clock(-600), Clock(30), Clock(36_000)].map(Action::Process));
    }
    {
        use DiskFault::*;
        all.extend([Slow(150), Slow(500), Slow(1200), Hung, Full(0), Full(10), Full(80), IoErrors, PowerCut].map(Action::Disk));
    }
    all.extend([ApplyFault::Hang, ApplyFault::Slow, ApplyFault::Diverge, ApplyFault::Reorder].map(Action::Apply));
    all.extend([BackupFault::CommandFails, BackupFault::CommandHangs, BackupFault::VolumeFull].map(Action::Backup));
    all.extend([Replace, Add, Upgrade, Rollback].map(Action::Machine));
    all.extend([Load::Overwrite, Load::Connections].map(Action::Client));
    all.extend([1, 8192, 8193].map(|length| Action::Client(Load::MissingKey(length))));
    all.extend([Unit::Servers, Unit::Servers, Unit::Zones].map(Action::Tolerance));
    all
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generator(only: &[&str], without: &[&str]) -> Result<Generator> {
        let owned = |labels: &[&str]| labels.iter().map(|label| (*label).to_owned()).collect();
        Generator::new(
            &Selection { only: owned(only), with: Vec::new(), without: owned(without), has_previous: true },
            6,
        )
    }

    #[test]
    fn plans_are_repeatable_and_survive_encoding() {
        let generator = generator(&[], &[]).unwrap();
        for seed in 0..20 {
            let plan = generator.plan(seed);
            plan.validate().unwrap();
            assert_eq!(serde_json::from_str::<Plan>(&plan.to_json()).unwrap(), generator.plan(seed));
            assert_ne!(plan, generator.plan(seed + 1));
        }
    }

    #[test]
    fn selection_restricts_clusters_and_steps() {
        let generator = generator(&["disk", "cluster/tls"], &["disk/hung", "cluster/agent"]).unwrap();
        let mut kinds = BTreeSet::new();
        for plan in (0..20).map(|seed| generator.plan(seed)) {
            assert!(plan.cluster.tls && plan.cluster.program != Program::Agent);
            kinds.extend(plan.steps.iter().map(|step| step.action.label()));
        }
        assert_eq!(Vec::from_iter(kinds), ["disk/full", "disk/io-errors", "disk/power-cut", "disk/slow"]);
    }

    #[test]
    fn each_database_can_be_selected_and_gets_the_same_steps() {
        let [redb, sqlite] = ["cluster/durable", "cluster/sqlite"].map(|it| generator(&[it], &[]).unwrap());
        for (redb, sqlite) in (0..6).map(|seed| (redb.plan(seed), sqlite.plan(seed))) {
            assert_eq!((redb.cluster.program, sqlite.cluster.program), (Program::Durable, Program::Sqlite));
            assert_eq!(redb.steps, sqlite.steps);
        }
    }

    #[test]
    fn with_skips_seeds_and_keeps_their_plans() {
        let with = vec!["routine/scale-in".to_owned(), "cluster/library".to_owned()];
        let selection = Selection { with, has_previous: true, ..Selection::default() };
        let expected = generator(&[], &[]).unwrap().plans(0).filter(|(_, plan)| {
            plan.cluster.program == Program::Library
                || plan.steps.iter().any(|step| matches!(step.action, Action::Routine(Routine::ScaleIn(_))))
        });
        assert!(Generator::new(&selection, 6).unwrap().plans(0).take(12).eq(expected.take(12)));
        assert!(Generator::new(&Selection { only: vec!["disk".to_owned()], ..selection }, 6).is_err());
    }

    #[test]
    fn most_plans_replace_or_maintain_a_voter_and_have_other_faults_too() {
        let generator = generator(&[], &[]).unwrap();
        let plans = Vec::from_iter((0..1000).map(|seed| generator.plan(seed)));
        let percent = |labels: &[&str]| {
            let has_all = |plan: &&Plan| labels.iter().all(|prefix| plan.has(prefix));
            (100 * plans.iter().filter(has_all).count() + plans.len() / 2) / plans.len()
        };
        for (labels, least) in [
            (&["routine"][..], 80),
            (&["routine/replace"], 18),
            (&["routine/drain"], 14),
            (&["routine/safe-to-stop"], 12),
            (&["routine/rolling-restart"], 8),
            (&["routine/leave"], 3),
            (&["routine/force-leave"], 3),
            (&["routine/refresh"], 7),
            (&["routine/scale-in"], 5),
            (&["routine/reuse-address", "cluster/min-quorum"], 2),
            (&["routine/absence", "cluster/library"], 6),
            (&["routine/replace", "cluster/all-vote"], 8),
            (&["routine/replace", "cluster/target-voters"], 1),
            (&["routine/replace", "cluster/spread"], 1),
            (&["routine/replace", "cluster/redundancy-zones"], 1),
            (&["routine/replace", "cluster/read-replicas"], 1),
            (&["process"], 50),
            (&["network"], 40),
            (&["disk"], 20),
            (&["file"], 10),
        ] {
            assert!(percent(labels) >= least, "{} % of the plans have {labels:?}", percent(labels));
        }
    }

    #[test]
    fn forks_are_rare_unless_selected_and_change_no_other_plan() {
        let all = generator(&[], &[]).unwrap();
        let without = generator(&[], &["fork"]).unwrap();
        let (forks, others): (Vec<_>, Vec<_>) =
            all.plans(0).take(100).partition(|(_, plan)| plan.has("fork"));
        assert!((3..=10).contains(&forks.len()), "{}", forks.len());
        assert!(others.iter().all(|(seed, plan)| *plan == without.plan(*seed)));
        assert!(generator(&["fork"], &[]).unwrap().plans(0).take(20).all(|(_, plan)| plan.has("fork")));
    }

    #[test]
    fn label_without_effect_is_refused() {
        for (only, without, error) in [
            (&["disk"][..], &["disk/hun"][..], "unknown label"),
            (&["tolerance"], &[], "leaves no fault"),
            (&["file", "disk"], &["file"], "file is both"),
            (&["apply", "disk", "cluster/agent"], &[], "apply applies to none"),
        ] {
            assert!(generator(only, without).unwrap_err().to_string().contains(error), "{error}");
        }
    }
}
