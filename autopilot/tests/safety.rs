//! Exhaustive safety check of small clusters: whatever a promoter proposes and whichever servers are dead, no step
//! loses the quorum.
//!
//! The clusters have up to seven servers. Each is a voter or a non-voter in one of eight conditions, as is the leader.
//! Servers of the same kind are interchangeable, so each multiset of kinds is visited once. The leader has the first id in
//! half of the clusters and the last id in the rest. Each cluster is checked under the reference and the default rules:
//!
//! * Autopilot runs until it converges, with every distinct `min_quorum`, and also serves a cleanup request.
//! * A promoter proposes each single change to each server and to an unknown id, for three steps. Demotions are tried
//!   with a `min_quorum` that is unset, just met and just missed.
//! * In clusters of up to four servers, it proposes every pair of changes, including duplicates.
//! * It proposes all changes at once, only harmful ones, or pseudo-random ones, and pseudo-randomly keeps servers and
//!   denies votes. Clusters of up to four servers do this with every `min_quorum`.
//! * No step is planned while the configuration is uncommitted or joint.
//!
//! A plan has one step, so further proposals matter only through their order. Unless stated otherwise, `min_quorum`
//! varies from one proposal to the next.
//!
//! Operator overrides are checked in clusters of up to five servers, each drained, cordoned or neither, and in one of six
//! conditions.
//!
//! `AUTOPILOT_SAFETY=all` visits every cluster, and `AUTOPILOT_SAFETY=case` every cluster with overrides. By default
//! the larger clusters are sampled, and `AUTOPILOT_SAFETY=sample` takes a larger sample. See `Sample`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use autopilot::core::Mode;
use autopilot::membership::{Configuration, Suffrage};
use autopilot::plan::Action;
use autopilot::promoter::DeadServers;
use autopilot::testing::Situation;
use autopilot::{
    Changes, Config, LogIndex, NodeStatus, Promoter, PromoterInput, ServerId, ServerState, StablePromoter,
    Step,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Condition {
    Healthy,
    /// Healthy so far, but missed the latest check.
    Suspect,
    /// Alive according to the application, but not responding to the leader.
    Silent,
    /// Alive, and far behind.
    Lagging,
    Failed,
    /// Left gracefully.
    Left,
    Stale,
    Unknown,
}

use Condition::{Failed, Healthy, Lagging, Left, Silent, Stale, Suspect, Unknown};

const CONDITIONS: [Condition; 8] = [Healthy, Suspect, Silent, Lagging, Failed, Left, Stale, Unknown];

type Kind = (Suffrage, Condition);

fn kinds() -> Vec<Kind> {
    [Suffrage::Voter, Suffrage::Nonvoter].iter().flat_map(|s| CONDITIONS.map(|c| (*s, c))).collect()
}

fn is_selected(mode: &str) -> bool {
    std::env::var("AUTOPILOT_SAFETY").is_ok_and(|value| value == mode)
}

/// The sampling stride for each cluster size: one cluster in this many is visited.
#[derive(Clone, Copy, Debug)]
struct Sample {
    four: usize,
    five: usize,
    six: usize,
    seven: usize,
}

impl Sample {
    fn chosen() -> Self {
        match (is_selected("all"), is_selected("sample")) {
            (true, _) => Self { four: 1, five: 1, six: 1, seven: 1 },
            (_, true) => Self { four: 2, five: 11, six: 53, seven: 151 },
            _ => Self { four: 31, five: 211, six: 1009, seven: 3001 },
        }
    }

    fn of(self, servers: usize) -> usize {
        match servers {
            0..=3 => 1,
            4 => self.four,
            5 => self.five,
            6 => self.six,
            _ => self.seven,
        }
    }
}

/// Proposes to demote and to promote every server, and a leadership transfer.
struct Reckless;

impl Promoter for Reckless {
    fn name(&self) -> &str {
        "reckless"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        for server in input.state.servers.keys() {
            changes.demote(server, "wild");
            changes.promote(server, "wild");
        }
        let last = input.state.servers.keys().next_back();
        last.into_iter().for_each(|server| changes.transfer_to(server, "wild"));
        changes
    }
}

/// Proposes to demote every server.
struct DemoteAll;

impl Promoter for DemoteAll {
    fn name(&self) -> &str {
        "demote-all"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        input.state.servers.keys().for_each(|server| changes.demote(server, "wild"));
        changes
    }
}

/// Proposes pseudo-random changes from a seed, including unknown servers and duplicates.
struct Random(u64);

impl Promoter for Random {
    fn name(&self) -> &str {
        "random"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let unknown_id = ServerId::from("stranger");
        let ids: Vec<_> = input.state.servers.keys().chain([&unknown_id]).collect();
        let mut number = self.0;
        for id in ids.iter().chain(ids.iter().rev()) {
            number = number.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            match number >> 61 {
                0 | 1 => changes.demote(id, "wild"),
                2 | 3 => changes.promote(id, "wild"),
                4 => changes.transfer_to(id, "wild"),
                _ => {}
            }
        }
        changes
    }
}

/// A kind of change that a promoter can propose.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ChangeKind {
    Promote,
    Demote,
    Transfer,
}

const CHANGE_KINDS: [ChangeKind; 3] = [ChangeKind::Promote, ChangeKind::Demote, ChangeKind::Transfer];

/// Proposes changes to servers by index. An index past the last server means an unknown id.
struct Scripted(Vec<(ChangeKind, usize)>);

impl Promoter for Scripted {
    fn name(&self) -> &str {
        "scripted"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let unknown_id = ServerId::from("stranger");
        for (kind, number) in &self.0 {
            let server = input.state.servers.keys().nth(*number).unwrap_or(&unknown_id);
            match kind {
                ChangeKind::Promote => changes.promote(server, "few"),
                ChangeKind::Demote => changes.demote(server, "few"),
                ChangeKind::Transfer => changes.transfer_to(server, "few"),
            }
        }
        changes
    }
}

/// Like `Random`, but also pseudo-randomly denies votes and keeps servers, including live and unknown ones.
struct Hostile(u64);

impl Hostile {
    fn hash_bit(&self, id: &ServerId, bit: u32) -> bool {
        let bytes = id.as_str().bytes().map(u64::from);
        let number = bytes.fold(self.0, |number, byte| {
            (number ^ byte).wrapping_mul(6_364_136_223_846_793_005).rotate_left(29)
        });
        number >> bit & 1 == 1
    }
}

impl Promoter for Hostile {
    fn name(&self) -> &str {
        "hostile"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        Random(self.0).changes(input)
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        self.hash_bit(&server.id, 7)
    }

    fn keep_failed(&self, input: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        let unknown_id = ServerId::from("stranger");
        let ids = input.state.servers.keys().chain([&unknown_id]);
        ids.filter(|id| self.hash_bit(id, 11)).map(|id| (id.clone(), String::from("mine"))).collect()
    }
}

/// A list of servers, of which the first is the leader, and their autopilot configuration.
#[derive(Clone, Debug)]
struct Cluster<'a> {
    servers: &'a [Kind],
    /// Whether the leader has the last id instead of the first.
    leader_last: bool,
    config: Config,
}

impl<'a> Cluster<'a> {
    fn new(servers: &'a [Kind], leader_last: bool, config: Config) -> Self {
        Self { servers, leader_last, config }
    }

    fn id(&self, number: usize) -> ServerId {
        let number = if self.leader_last { self.servers.len() - 1 - number } else { number };
        ServerId::from(format!("n{number}").as_str())
    }

    fn number(&self, id: &ServerId) -> usize {
        let number: usize = id.as_str()[1..].parse().unwrap();
        if self.leader_last { self.servers.len() - 1 - number } else { number }
    }

    fn leader(&self) -> ServerId {
        self.id(0)
    }

    fn situation(&self, min_quorum: usize) -> Situation {
        let mut situation = Situation::new(self.leader().as_str());
        situation = situation.config(|config| *config = Config { min_quorum, ..self.config.clone() });
        for (number, (suffrage, condition)) in self.servers.iter().enumerate() {
            let id = self.id(number);
            let name = id.as_str();
            if number > 0 {
                situation = situation.member(name, *suffrage);
            }
            situation = match condition {
                Healthy => situation,
                Suspect => situation.with(|inputs| {
                    let stats = inputs.view.stats.get_mut(&id).unwrap();
                    stats.last_contact = Some(Duration::from_secs(1));
                }),
                Silent => situation.failed(name).status(name, NodeStatus::Alive),
                Lagging => situation.with(|inputs| {
                    inputs.view.stats.get_mut(&id).unwrap().last_index = LogIndex(1);
                    inputs.memory.servers.get_mut(&id).unwrap().healthy = false;
                }),
                Failed => situation.failed(name),
                Left => situation.failed(name).status(name, NodeStatus::Left),
                Stale => situation.stale(name),
                Unknown => situation.failed(name).status(name, NodeStatus::Unknown),
            };
        }
        situation
    }

    /// Derived from the kinds alone, independently of autopilot's health checks.
    fn condition(&self, id: &ServerId) -> Condition {
        let number = self.number(id);
        match (number, self.servers[number].1) {
            // The leader needs no responses to know its own log.
            (0, Suspect | Silent | Lagging) => Healthy,
            // If one bad sample is enough, a server is never merely suspect.
            (_, Suspect) if self.config.health.bad_samples == 1 => Silent,
            (_, condition) => condition,
        }
    }

    /// Whether the voters in these conditions form a quorum.
    fn quorum(&self, configuration: &Configuration, conditions: &[Condition]) -> bool {
        let counts = |id: &ServerId| conditions.contains(&self.condition(id));
        configuration.voters().filter(|server| counts(&server.id)).count() >= configuration.quorum()
    }

    /// Checks one step and returns the configuration after it.
    fn check(&self, min_quorum: usize, before: &Configuration, step: &Step) -> Configuration {
        let context = || format!("{step:?} in {self:?}, min_quorum {min_quorum}, in {before:?}");
        let leader = self.leader();
        let target = self.condition(step.id());
        if step.action() == Action::Transfer {
            assert!(before.is_voter(step.id()) && target == Healthy, "{}", context());
            assert_ne!(*step.id(), leader, "{}", context());
            return before.clone();
        }
        let after = step.apply(before).unwrap_or_else(|error| panic!("{error}: {}", context()));
        let healthy = &[Healthy, Suspect];
        assert!(self.quorum(before, healthy), "no quorum before: {}", context());
        assert!(self.quorum(&after, healthy), "no quorum after: {}", context());
        // All suspect servers may be dead.
        let survives = self.quorum(before, &[Healthy]);
        assert!(
            !survives || self.quorum(&after, &[Healthy]),
            "no quorum if the suspect servers are dead: {}",
            context()
        );
        if step.demoted_or_removed().is_some_and(|id| before.is_voter(id)) {
            assert!(self.quorum(&after, &[Healthy]), "relies on suspect servers: {}", context());
        }
        assert!(after.is_voter(&leader), "the leader lost its vote: {}", context());
        assert!(before.voters_count().abs_diff(after.voters_count()) <= 1, "{}", context());
        if after.voters_count() < before.voters_count() {
            assert!(after.voters_count() >= min_quorum, "below min_quorum: {}", context());
        }
        match step {
            Step::Promote { .. } => assert_eq!(target, Healthy, "{}", context()),
            Step::Remove { .. } => {
                assert!(matches!(target, Failed | Left | Stale), "removed a live server: {}", context());
                assert_ne!(self.condition(&leader), Stale, "{}", context());
            }
            Step::Swap { id, out, class, .. } => {
                assert_eq!(target, Healthy, "{}", context());
                assert!(!before.is_voter(id) && before.is_voter(out), "{}", context());
                assert_eq!(before.voters_count(), after.voters_count(), "{}", context());
                let dead = matches!(self.condition(out), Failed | Left | Stale);
                assert!(class.is_none() || dead, "replaced a live server: {}", context());
            }
            Step::Demote { .. } | Step::Transfer { .. } => {}
        }
        after
    }
}

/// Checks up to `steps` steps. Returns the final configuration, and whether the cluster converged.
fn run_steps(
    cluster: &Cluster<'_>,
    start: &mut Situation,
    min_quorum: usize,
    promoter: &dyn Promoter,
    steps: usize,
    taken: &mut BTreeSet<Action>,
) -> (Configuration, bool) {
    start.inputs.config.as_mut().unwrap().min_quorum = min_quorum;
    let first = start.inputs.view.configuration.clone();
    let mut converged = false;
    for _ in 0..steps {
        let Some(planned) = start.round(promoter).plan.step else {
            converged = true;
            break;
        };
        let view = &mut start.inputs.view;
        view.configuration = cluster.check(min_quorum, &view.configuration, &planned.step);
        taken.insert(planned.step.action());
    }
    (std::mem::replace(&mut start.inputs.view.configuration, first), converged)
}

/// Visits every multiset of kinds for `count` further servers, in order. Servers of one kind are interchangeable.
fn choices<T: Copy>(
    count: usize,
    from: usize,
    kinds: &[T],
    chosen: &mut Vec<T>,
    visit: &mut impl FnMut(&[T]),
) {
    if count == 0 {
        visit(chosen);
        return;
    }
    for (number, kind) in kinds.iter().enumerate().skip(from) {
        chosen.push(*kind);
        choices(count - 1, number, kinds, chosen, visit);
        chosen.pop();
    }
}

/// Checks one cluster with every promoter, and adds the actions performed to `taken`.
fn check_cluster(cluster: &Cluster<'_>, number: usize, taken: &mut BTreeSet<Action>) {
    let servers = cluster.servers;
    let mut start = cluster.situation(0);
    let steps = servers.len() * 2;
    for min_quorum in 0..=servers.len() {
        let (end, converged) = run_steps(cluster, &mut start, min_quorum, &StablePromoter, steps, taken);
        assert!(converged, "{cluster:?} does not converge");
        check_cleanup(cluster, min_quorum, &start, &end);
    }
    start.inputs.mode = Mode::Prune;
    for min_quorum in [0, number % (servers.len() + 1)] {
        let (_, converged) = run_steps(cluster, &mut start, min_quorum, &StablePromoter, steps, taken);
        assert!(converged, "cleanup of {cluster:?} does not converge");
    }
    start.inputs.mode = Mode::Reconcile;
    let voters = start.inputs.view.configuration.voters_count();
    let mut min_quorum = number;
    let mut propose = |start: &mut Situation, min_quorum, proposals| {
        // All values above the number of servers are equivalent.
        run_steps(cluster, start, min_quorum % (servers.len() + 2), &Scripted(proposals), 3, taken);
    };
    for candidate in representatives(servers, 1) {
        for min_quorum in [0, voters - 1, voters, voters + 1] {
            propose(&mut start, min_quorum, vec![(ChangeKind::Demote, candidate)]);
        }
        for kind in [ChangeKind::Promote, ChangeKind::Transfer] {
            min_quorum += 1;
            propose(&mut start, min_quorum, vec![(kind, candidate)]);
        }
    }
    if servers.len() <= 4 {
        for proposals in pairs(&representatives(servers, 2)) {
            min_quorum += 1;
            propose(&mut start, min_quorum, proposals);
        }
    }
    let seed = u64::try_from(number).unwrap();
    let every = 0..=servers.len();
    let one = number % (servers.len() + 1);
    let min_quorums = if servers.len() <= 4 { every } else { one..=one };
    for min_quorum in min_quorums {
        for promoter in [&Reckless as &dyn Promoter, &DemoteAll, &Random(seed)] {
            run_steps(cluster, &mut start, min_quorum, promoter, steps, taken);
        }
        run_hostile(cluster, &mut start, min_quorum, &Hostile(seed));
    }
    check_no_step_during_change(cluster, start);
}

/// Checks that kept servers are not removed, and that ineligible servers are not promoted.
fn run_hostile(cluster: &Cluster<'_>, start: &mut Situation, min_quorum: usize, promoter: &Hostile) {
    start.inputs.config.as_mut().unwrap().min_quorum = min_quorum;
    let first = start.inputs.view.configuration.clone();
    for _ in 0..cluster.servers.len() * 2 {
        let Some(planned) = start.round(promoter).plan.step else { break };
        let view = &mut start.inputs.view;
        let context = || format!("{:?} in {cluster:?}, hostile {}", planned.step, promoter.0);
        match &planned.step {
            Step::Promote { id, .. } => {
                assert!(promoter.hash_bit(id, 7), "promoted an ineligible server: {}", context())
            }
            Step::Remove { id, .. } => {
                assert!(!promoter.hash_bit(id, 11), "removed a kept server: {}", context())
            }
            Step::Swap { id, out, class, .. } => {
                assert!(promoter.hash_bit(id, 7), "promoted an ineligible server: {}", context());
                assert!(
                    class.is_none() || !promoter.hash_bit(out, 11),
                    "removed a kept server: {}",
                    context()
                );
            }
            Step::Demote { .. } | Step::Transfer { .. } => {}
        }
        view.configuration = cluster.check(min_quorum, &view.configuration, &planned.step);
    }
    start.inputs.view.configuration = first;
}

fn check_no_step_during_change(cluster: &Cluster<'_>, mut start: Situation) {
    let assert_no_step = |situation: &Situation, what: &str| {
        for promoter in [&StablePromoter as &dyn Promoter, &Reckless] {
            let step = situation.round(promoter).plan.step;
            assert!(step.is_none(), "{step:?} while {what} in {cluster:?}");
        }
    };
    for mode in [Mode::Reconcile, Mode::Prune] {
        start.inputs.mode = mode;
        let settled = start.inputs.view.configuration.clone();
        start.inputs.view.configuration_committed = false;
        assert_no_step(&start, "the configuration is uncommitted");
        start.inputs.view.configuration_committed = true;
        let before: Vec<_> = settled.servers().iter().take(1).cloned().collect();
        start.inputs.view.configuration = Configuration::joint(settled.servers().to_vec(), before);
        assert_no_step(&start, "the configuration is joint");
        start.inputs.view.configuration = settled;
    }
}

/// The indexes of up to `of_each` servers per kind (more would be equivalent), of the leader and of an unknown server.
fn representatives(servers: &[Kind], of_each: usize) -> Vec<usize> {
    let mut chosen: Vec<usize> = Vec::new();
    for (number, kind) in servers.iter().enumerate().skip(1) {
        if chosen.iter().filter(|other| servers[**other] == *kind).count() < of_each {
            chosen.push(number);
        }
    }
    chosen.extend([0, servers.len()]);
    chosen
}

fn pairs(candidates: &[usize]) -> impl Iterator<Item = Vec<(ChangeKind, usize)>> {
    let proposals = || candidates.iter().flat_map(|server| CHANGE_KINDS.map(|kind| (kind, *server)));
    proposals().flat_map(move |first| proposals().map(move |second| vec![first, second]))
}

/// Checks the clusters of up to seven servers whose leader is in this condition.
fn check_all_clusters(leader: Condition) {
    use Action::{Demote, Promote, Remove, Transfer};
    let sample = Sample::chosen();
    for (name, config) in [("reference", Config::reference()), ("default", Config::default())] {
        let (mut clusters, mut taken) = (0_usize, BTreeSet::new());
        for others in 0..=6 {
            choices(others, 0, &kinds(), &mut vec![(Suffrage::Voter, leader)], &mut |servers| {
                clusters += 1;
                // These allow a demotion under any leader, and a sample may miss them all.
                let all_vote = servers[1..].iter().all(|kind| *kind == (Suffrage::Voter, Healthy));
                if all_vote || clusters.is_multiple_of(sample.of(servers.len())) {
                    let leader_last = (clusters / sample.of(servers.len())).is_multiple_of(2);
                    check_cluster(&Cluster::new(servers, leader_last, config.clone()), clusters, &mut taken);
                }
            });
        }
        assert_eq!(clusters, 74_613, "every choice of up to six out of sixteen kinds");
        // The checks are vacuous unless every action occurs.
        let mut expected = BTreeSet::from([Demote, Promote, Remove, Transfer]);
        if leader == Stale {
            expected.remove(&Remove);
        }
        assert_eq!(taken, expected, "{name}");
    }
}

// One test per leader condition, so that they run in parallel.

#[test]
fn steps_keep_quorum_under_healthy_leader() {
    check_all_clusters(Healthy);
}

#[test]
#[ignore = "slow"]
fn steps_keep_quorum_under_suspect_leader() {
    check_all_clusters(Suspect);
}

#[test]
#[ignore = "slow"]
fn steps_keep_quorum_under_silent_leader() {
    check_all_clusters(Silent);
}

#[test]
#[ignore = "slow"]
fn steps_keep_quorum_under_lagging_leader() {
    check_all_clusters(Lagging);
}

#[test]
#[ignore = "slow"]
fn steps_keep_quorum_under_failed_leader() {
    check_all_clusters(Failed);
}

#[test]
#[ignore = "slow"]
fn steps_keep_quorum_under_left_leader() {
    check_all_clusters(Left);
}

#[test]
#[ignore = "slow"]
fn steps_keep_quorum_under_stale_leader() {
    check_all_clusters(Stale);
}

#[test]
#[ignore = "slow"]
fn steps_keep_quorum_under_leader_of_unknown_status() {
    check_all_clusters(Unknown);
}

/// Checks that safe cleanup does happen, because a gate that refuses everything would pass the other checks. Applies
/// only under the reference rules, since the default rules add reasons to wait.
fn check_cleanup(cluster: &Cluster<'_>, min_quorum: usize, start: &Situation, end: &Configuration) {
    let leader_healthy = cluster.condition(&cluster.leader()) == Healthy;
    let start = &start.inputs.view.configuration;
    let plain = cluster.config == Config::reference();
    if !plain || min_quorum > 0 || !leader_healthy || !cluster.quorum(start, &[Healthy]) {
        return;
    }
    let dead = |id: &ServerId| matches!(cluster.condition(id), Failed | Left | Stale);
    let remaining: Vec<_> = end.servers().iter().filter(|server| dead(&server.id)).collect();
    assert!(remaining.is_empty(), "{remaining:?} stay in {cluster:?}");
    let is_healthy_nonvoter = |server: &&autopilot::Server| {
        server.suffrage == Suffrage::Nonvoter && cluster.condition(&server.id) == Healthy
    };
    assert_eq!(end.servers().iter().filter(is_healthy_nonvoter).count(), 0, "not promoted in {cluster:?}");
}

/// The operator override on a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ServerOverride {
    Unset,
    Drained,
    Cordoned,
}

/// The override on each server by index, with the engine's capability and the `min_quorum` to test.
#[derive(Clone, Debug)]
struct OverrideCase {
    overrides: Vec<ServerOverride>,
    atomic: bool,
    min_quorum: usize,
}

impl OverrideCase {
    fn on_server(&self, cluster: &Cluster<'_>, id: &ServerId) -> ServerOverride {
        self.overrides[cluster.number(id)]
    }

    fn apply(&self, cluster: &Cluster<'_>) -> Situation {
        let mut situation = cluster.situation(self.min_quorum);
        situation.inputs.capabilities.atomic = self.atomic;
        for (number, overrides) in self.overrides.iter().enumerate() {
            let id = cluster.id(number);
            situation = match overrides {
                ServerOverride::Unset => situation,
                ServerOverride::Drained => situation.drained(id.as_str()),
                ServerOverride::Cordoned => situation.cordoned(id.as_str()),
            };
        }
        situation
    }
}

/// The server that gains a vote or leadership through a step.
fn beneficiary(step: &Step) -> Option<&ServerId> {
    match step {
        Step::Promote { id, .. } | Step::Swap { id, .. } | Step::Transfer { id } => Some(id),
        Step::Demote { .. } | Step::Remove { .. } => None,
    }
}

/// Runs a cluster with overrides, and checks each step against them and the floor. Returns the actions performed.
fn run_with_overrides(
    cluster: &Cluster<'_>,
    case: &OverrideCase,
    promoter: &dyn Promoter,
) -> BTreeSet<Action> {
    let mut situation = case.apply(cluster);
    let mut taken = BTreeSet::new();
    for _ in 0..cluster.servers.len() * 3 {
        let Some(planned) = situation.round(promoter).plan.step else { return taken };
        let step = &planned.step;
        let context = || format!("{step:?} in {cluster:?} under {case:?}");
        let view = &mut situation.inputs.view;
        let before = view.configuration.clone();
        let after = cluster.check(case.min_quorum, &before, step);
        if let Some(id) = beneficiary(step) {
            assert_eq!(
                case.on_server(cluster, id),
                ServerOverride::Unset,
                "violates an override: {}",
                context()
            );
        }
        if let (Step::Remove { class, .. }, 0) = (step, case.min_quorum) {
            // No stable size has been observed, so only an even number of voters may shrink.
            let floor = (before.voters_count() - 1) | 1;
            assert!(!class.is_voter() || after.voters_count() >= floor, "below the floor: {}", context());
        }
        if let Step::Swap { class: None, out, .. } = step {
            let unhealthy = !matches!(cluster.condition(out), Healthy | Suspect);
            let justified = case.on_server(cluster, out) == ServerOverride::Drained || unhealthy;
            assert!(justified, "swapped out a healthy voter: {}", context());
        }
        view.configuration = after;
        taken.insert(step.action());
        if step.action() == Action::Transfer {
            // Further steps are up to the next leader.
            return taken;
        }
    }
    assert_ne!(promoter.name(), "stable", "{cluster:?} does not converge under {case:?}");
    taken
}

#[test]
fn overrides_and_swaps_keep_quorum() {
    use ServerOverride::{Cordoned, Drained, Unset};
    let (all, sample) = (is_selected("all") || is_selected("orders"), is_selected("sample"));
    let with_overrides = |kind: Kind| [Unset, Drained, Cordoned].map(|overrides| (kind, overrides));
    // `Lagging` and `Left` follow the same rules as the remaining conditions.
    let kinds = kinds().into_iter().filter(|(_, condition)| !matches!(condition, Lagging | Left));
    let override_kinds: Vec<_> = kinds.flat_map(with_overrides).collect();
    let leaders = [Healthy, Suspect, Silent, Failed, Stale, Unknown].map(|leader| (Suffrage::Voter, leader));
    let mut taken = BTreeSet::new();
    let mut number = 0_usize;
    for others in 0..=4 {
        let stride = match others {
            _ if all => 1,
            0..=1 => 1,
            2 if sample => 1,
            3 if sample => 3,
            4 if sample => 31,
            2 => 11,
            3 => 211,
            _ => 3001,
        };
        for leader in leaders.into_iter().flat_map(with_overrides) {
            choices(others, 0, &override_kinds, &mut vec![leader], &mut |chosen| {
                number += 1;
                if !number.is_multiple_of(stride) {
                    return;
                }
                let (servers, overrides): (Vec<_>, Vec<_>) = chosen.iter().copied().unzip();
                let leader_last = (number / stride).is_multiple_of(2);
                let cluster = Cluster::new(&servers, leader_last, Config::default());
                let mut case = OverrideCase { overrides, atomic: false, min_quorum: 0 };
                for (atomic, min_quorum) in [(true, 0), (true, 3), (false, 0), (false, 3)] {
                    (case.atomic, case.min_quorum) = (atomic, min_quorum);
                    taken.append(&mut run_with_overrides(&cluster, &case, &StablePromoter));
                    if (number / stride).is_multiple_of(16) {
                        run_with_overrides(&cluster, &case, &Random(number as u64));
                        run_with_overrides(&cluster, &case, &Reckless);
                    }
                }
            });
        }
    }
    assert_eq!(number, 18 * 91_390, "every choice of up to four out of thirty-six kinds");
    // The checks are vacuous unless every action occurs.
    use Action::{Demote, Promote, Remove, Swap, Transfer};
    assert_eq!(taken, BTreeSet::from([Promote, Demote, Remove, Transfer, Swap]));
}
