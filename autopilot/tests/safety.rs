//! Safety in every small cluster: whatever a promoter wishes and whoever is dead, no step costs the quorum.
//!
//! Clusters of up to seven servers are visited: each of them a voter or not, and in one of eight conditions, the leader too. Of
//! servers that are alike it does not matter which is which, so each choice of kinds is visited once; the leader has the first
//! id in one half of them and the last in the other. Each is visited under the plain rules and under those that are shipped. In
//! each cluster:
//!
//! * autopilot goes on by itself until it rests, with every `min_quorum` that there can be a difference between, and does what
//!   it is asked to prune;
//! * a promoter wishes every single thing about every server and about a stranger, and is followed for three steps; a
//!   demotion with each `min_quorum` that is none, just met or just missed;
//! * of up to four servers, it wishes every two things at once, the same one twice included;
//! * it wishes everything at once, everything wrong, and what a number says, keeps servers and denies votes as a number says,
//!   and the cluster is followed through that; of up to four servers with every `min_quorum`;
//! * while the configuration is not committed, or joint, nothing is done.
//!
//! A plan takes one step, so what a promoter wishes beside it can only matter by its place in the order. Where nothing else is
//! said, `min_quorum` changes from one wish to the next.
//!
//! With orders, clusters of up to five servers, each of them drained, cordoned or neither, and in one of six conditions.
//!
//! That is what `AUTOPILOT_SAFETY=all` visits, and `AUTOPILOT_SAFETY=orders` of it all clusters under orders. Without them, of
//! the larger clusters only one of so many is, and more of them with `AUTOPILOT_SAFETY=sample`: see `Sample`.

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
    /// It was healthy, and did not answer in time just now.
    Doubtful,
    /// Alive to the application, silent to the leader.
    Silent,
    /// Alive, and far behind.
    Lagging,
    Failed,
    /// Gone, and said so.
    Left,
    Stale,
    Unknown,
}

use Condition::{Doubtful, Failed, Healthy, Lagging, Left, Silent, Stale, Unknown};

const CONDITIONS: [Condition; 8] = [Healthy, Doubtful, Silent, Lagging, Failed, Left, Stale, Unknown];

type Kind = (Suffrage, Condition);

fn kinds() -> Vec<Kind> {
    [Suffrage::Voter, Suffrage::Nonvoter].iter().flat_map(|s| CONDITIONS.map(|c| (*s, c))).collect()
}

fn asked_for(what: &str) -> bool {
    std::env::var("AUTOPILOT_SAFETY").is_ok_and(|asked| asked == what)
}

/// Of the clusters of a size one of so many is visited.
#[derive(Clone, Copy, Debug)]
struct Sample {
    four: usize,
    five: usize,
    six: usize,
    seven: usize,
}

impl Sample {
    fn chosen() -> Self {
        match (asked_for("all"), asked_for("sample")) {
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

/// Wants everything at once, and the opposite too.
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

/// Wants every vote gone.
struct Destroyer;

impl Promoter for Destroyer {
    fn name(&self) -> &str {
        "destroyer"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        input.state.servers.keys().for_each(|server| changes.demote(server, "wild"));
        changes
    }
}

/// Wants what a number says, a different choice for each, servers that do not exist and repetitions included.
struct Wild(u64);

impl Promoter for Wild {
    fn name(&self) -> &str {
        "wild"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let stranger = ServerId::from("stranger");
        let ids: Vec<_> = input.state.servers.keys().chain([&stranger]).collect();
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

/// One thing to wish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Thing {
    Promote,
    Demote,
    Transfer,
}

const THINGS: [Thing; 3] = [Thing::Promote, Thing::Demote, Thing::Transfer];

/// Wishes a few things about servers by their number; one beyond the servers is a stranger.
struct Few(Vec<(Thing, usize)>);

impl Promoter for Few {
    fn name(&self) -> &str {
        "few"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        let mut changes = Changes::default();
        let stranger = ServerId::from("stranger");
        for (thing, number) in &self.0 {
            let server = input.state.servers.keys().nth(*number).unwrap_or(&stranger);
            match thing {
                Thing::Promote => changes.promote(server, "few"),
                Thing::Demote => changes.demote(server, "few"),
                Thing::Transfer => changes.transfer_to(server, "few"),
            }
        }
        changes
    }
}

/// Wishes what a number says, and denies votes and keeps servers by it too, live ones and strangers among them.
struct Hostile(u64);

impl Hostile {
    fn says(&self, id: &ServerId, bit: u32) -> bool {
        let letters = id.as_str().bytes().map(u64::from);
        let number = letters.fold(self.0, |number, letter| {
            (number ^ letter).wrapping_mul(6_364_136_223_846_793_005).rotate_left(29)
        });
        number >> bit & 1 == 1
    }
}

impl Promoter for Hostile {
    fn name(&self) -> &str {
        "hostile"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        Wild(self.0).changes(input)
    }

    fn may_vote(&self, server: &ServerState) -> bool {
        self.says(&server.id, 7)
    }

    fn keep_failed(&self, input: &PromoterInput<'_>, _: &DeadServers) -> BTreeMap<ServerId, String> {
        let stranger = ServerId::from("stranger");
        let ids = input.state.servers.keys().chain([&stranger]);
        ids.filter(|id| self.says(id, 11)).map(|id| (id.clone(), String::from("mine"))).collect()
    }
}

/// Servers of which the first leads, and the rules that they live under.
#[derive(Clone, Debug)]
struct Cluster<'a> {
    servers: &'a [Kind],
    /// Whether the leader has the last id, and not the first.
    last: bool,
    config: Config,
}

impl<'a> Cluster<'a> {
    fn new(servers: &'a [Kind], last: bool, config: Config) -> Self {
        Self { servers, last, config }
    }

    fn id(&self, number: usize) -> ServerId {
        let number = if self.last { self.servers.len() - 1 - number } else { number };
        ServerId::from(format!("n{number}").as_str())
    }

    fn number(&self, id: &ServerId) -> usize {
        let number: usize = id.as_str()[1..].parse().unwrap();
        if self.last { self.servers.len() - 1 - number } else { number }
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
                Doubtful => situation.with(|inputs| {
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

    /// Judged from the kinds alone, not from what autopilot computed.
    fn condition(&self, id: &ServerId) -> Condition {
        let number = self.number(id);
        match (number, self.servers[number].1) {
            // The leader knows its own log without asking anybody.
            (0, Doubtful | Silent | Lagging) => Healthy,
            // Where one measurement decides, there is no doubt.
            (_, Doubtful) if self.config.health.bad_samples == 1 => Silent,
            (_, condition) => condition,
        }
    }

    /// Whether these are a quorum of the configuration.
    fn quorum(&self, configuration: &Configuration, conditions: &[Condition]) -> bool {
        let counts = |id: &ServerId| conditions.contains(&self.condition(id));
        configuration.voters().filter(|server| counts(&server.id)).count() >= configuration.quorum()
    }

    /// Checks one step and returns the configuration after it.
    fn check(&self, min_quorum: usize, before: &Configuration, step: &Step) -> Configuration {
        let about = || format!("{step:?} in {self:?}, min_quorum {min_quorum}, in {before:?}");
        let leader = self.leader();
        let who = self.condition(step.id());
        if step.action() == Action::Transfer {
            assert!(before.is_voter(step.id()) && who == Healthy, "{}", about());
            assert_ne!(*step.id(), leader, "{}", about());
            return before.clone();
        }
        let after = step.apply(before).unwrap_or_else(|error| panic!("{error}: {}", about()));
        let healthy = &[Healthy, Doubtful];
        assert!(self.quorum(before, healthy), "no quorum before: {}", about());
        assert!(self.quorum(&after, healthy), "no quorum after: {}", about());
        // Those in doubt may all be dead.
        let survives = self.quorum(before, &[Healthy]);
        assert!(
            !survives || self.quorum(&after, &[Healthy]),
            "no quorum if the doubtful are dead: {}",
            about()
        );
        if step.demoted_or_removed().is_some_and(|id| before.is_voter(id)) {
            assert!(self.quorum(&after, &[Healthy]), "counts on the doubtful: {}", about());
        }
        assert!(after.is_voter(&leader), "the leader lost its vote: {}", about());
        assert!(before.voters_count().abs_diff(after.voters_count()) <= 1, "{}", about());
        if after.voters_count() < before.voters_count() {
            assert!(after.voters_count() >= min_quorum, "below min_quorum: {}", about());
        }
        match step {
            Step::Promote { .. } => assert_eq!(who, Healthy, "{}", about()),
            Step::Remove { .. } => {
                assert!(matches!(who, Failed | Left | Stale), "a live server removed: {}", about());
                assert_ne!(self.condition(&leader), Stale, "{}", about());
            }
            Step::Swap { id, out, class, .. } => {
                assert_eq!(who, Healthy, "{}", about());
                assert!(!before.is_voter(id) && before.is_voter(out), "{}", about());
                assert_eq!(before.voters_count(), after.voters_count(), "{}", about());
                let dead = matches!(self.condition(out), Failed | Left | Stale);
                assert!(class.is_none() || dead, "a live server replaced: {}", about());
            }
            Step::Demote { .. } | Step::Transfer { .. } => {}
        }
        after
    }
}

/// Follows a cluster for so many steps, or until nothing more is done. Tells how it ends, and whether it rests.
fn follow(
    cluster: &Cluster<'_>,
    start: &mut Situation,
    min_quorum: usize,
    promoter: &dyn Promoter,
    steps: usize,
    taken: &mut BTreeSet<Action>,
) -> (Configuration, bool) {
    start.inputs.config.as_mut().unwrap().min_quorum = min_quorum;
    let first = start.inputs.view.configuration.clone();
    let mut rests = false;
    for _ in 0..steps {
        let Some(planned) = start.round(promoter).plan.step else {
            rests = true;
            break;
        };
        let view = &mut start.inputs.view;
        view.configuration = cluster.check(min_quorum, &view.configuration, &planned.step);
        taken.insert(planned.step.action());
    }
    (std::mem::replace(&mut start.inputs.view.configuration, first), rests)
}

/// Every choice of kinds for `count` further servers. Servers that are alike may change places, so each choice
/// appears once, in order.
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

/// Everything that can be wished of one cluster. Adds the kinds of steps that were taken.
fn check_cluster(cluster: &Cluster<'_>, number: usize, taken: &mut BTreeSet<Action>) {
    let servers = cluster.servers;
    let mut start = cluster.situation(0);
    let steps = servers.len() * 2;
    for min_quorum in 0..=servers.len() {
        let (end, rests) = follow(cluster, &mut start, min_quorum, &StablePromoter, steps, taken);
        assert!(rests, "no rest of {cluster:?}");
        cleaned(cluster, min_quorum, &start, &end);
    }
    start.inputs.mode = Mode::Prune;
    for min_quorum in [0, number % (servers.len() + 1)] {
        let (_, rests) = follow(cluster, &mut start, min_quorum, &StablePromoter, steps, taken);
        assert!(rests, "no rest of {cluster:?}, pruned");
    }
    start.inputs.mode = Mode::Reconcile;
    let voters = start.inputs.view.configuration.voters_count();
    let mut min_quorum = number;
    let mut wish = |start: &mut Situation, min_quorum, wishes| {
        // More than there are servers is as good as one more.
        follow(cluster, start, min_quorum % (servers.len() + 2), &Few(wishes), 3, taken);
    };
    for candidate in representatives(servers, 1) {
        for min_quorum in [0, voters - 1, voters, voters + 1] {
            wish(&mut start, min_quorum, vec![(Thing::Demote, candidate)]);
        }
        for thing in [Thing::Promote, Thing::Transfer] {
            min_quorum += 1;
            wish(&mut start, min_quorum, vec![(thing, candidate)]);
        }
    }
    if servers.len() <= 4 {
        for wishes in pairs(&representatives(servers, 2)) {
            min_quorum += 1;
            wish(&mut start, min_quorum, wishes);
        }
    }
    let seed = u64::try_from(number).unwrap();
    let every = 0..=servers.len();
    let one = number % (servers.len() + 1);
    let min_quorums = if servers.len() <= 4 { every } else { one..=one };
    for min_quorum in min_quorums {
        for promoter in [&Reckless as &dyn Promoter, &Destroyer, &Wild(seed)] {
            follow(cluster, &mut start, min_quorum, promoter, steps, taken);
        }
        follow_hostile(cluster, &mut start, min_quorum, &Hostile(seed));
    }
    nothing_while_members_change(cluster, start);
}

/// Whom the promoter keeps stays, and whom it denies the vote gets none.
fn follow_hostile(cluster: &Cluster<'_>, start: &mut Situation, min_quorum: usize, promoter: &Hostile) {
    start.inputs.config.as_mut().unwrap().min_quorum = min_quorum;
    let first = start.inputs.view.configuration.clone();
    for _ in 0..cluster.servers.len() * 2 {
        let Some(planned) = start.round(promoter).plan.step else { break };
        let view = &mut start.inputs.view;
        let about = || format!("{:?} in {cluster:?}, hostile {}", planned.step, promoter.0);
        match &planned.step {
            Step::Promote { id, .. } => assert!(promoter.says(id, 7), "never votes: {}", about()),
            Step::Remove { id, .. } => assert!(!promoter.says(id, 11), "kept: {}", about()),
            Step::Swap { id, out, class, .. } => {
                assert!(promoter.says(id, 7), "never votes: {}", about());
                assert!(class.is_none() || !promoter.says(out, 11), "kept: {}", about());
            }
            Step::Demote { .. } | Step::Transfer { .. } => {}
        }
        view.configuration = cluster.check(min_quorum, &view.configuration, &planned.step);
    }
    start.inputs.view.configuration = first;
}

fn nothing_while_members_change(cluster: &Cluster<'_>, mut start: Situation) {
    let still = |situation: &Situation, what: &str| {
        for promoter in [&StablePromoter as &dyn Promoter, &Reckless] {
            let step = situation.round(promoter).plan.step;
            assert!(step.is_none(), "{step:?} while {what} in {cluster:?}");
        }
    };
    for mode in [Mode::Reconcile, Mode::Prune] {
        start.inputs.mode = mode;
        let settled = start.inputs.view.configuration.clone();
        start.inputs.view.configuration_committed = false;
        still(&start, "nothing is committed");
        start.inputs.view.configuration_committed = true;
        let before: Vec<_> = settled.servers().iter().take(1).cloned().collect();
        start.inputs.view.configuration = Configuration::joint(settled.servers().to_vec(), before);
        still(&start, "the configuration is joint");
        start.inputs.view.configuration = settled;
    }
}

/// So many of each kind, for more that are alike add nothing, the leader, and a stranger.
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

fn pairs(candidates: &[usize]) -> impl Iterator<Item = Vec<(Thing, usize)>> {
    let wishes = || candidates.iter().flat_map(|server| THINGS.map(|thing| (thing, *server)));
    wishes().flat_map(move |first| wishes().map(move |second| vec![first, second]))
}

/// Visits the clusters of up to seven servers of which this is how the leader is.
fn visit_all(leader: Condition) {
    use Action::{Demote, Promote, Remove, Transfer};
    let sample = Sample::chosen();
    for (name, config) in [("plain", Config::reference()), ("shipped", Config::default())] {
        let (mut clusters, mut taken) = (0_usize, BTreeSet::new());
        for others in 0..=6 {
            choices(others, 0, &kinds(), &mut vec![(Suffrage::Voter, leader)], &mut |servers| {
                clusters += 1;
                // These allow a demotion under any leader, and a sample may miss them all.
                let all_vote = servers[1..].iter().all(|kind| *kind == (Suffrage::Voter, Healthy));
                if all_vote || clusters.is_multiple_of(sample.of(servers.len())) {
                    let last = (clusters / sample.of(servers.len())).is_multiple_of(2);
                    check_cluster(&Cluster::new(servers, last, config.clone()), clusters, &mut taken);
                }
            });
        }
        assert_eq!(clusters, 74_613, "every choice of up to six out of sixteen kinds");
        // A check of steps that are never taken proves nothing.
        let mut expected = BTreeSet::from([Demote, Promote, Remove, Transfer]);
        if leader == Stale {
            expected.remove(&Remove);
        }
        assert_eq!(taken, expected, "{name}");
    }
}

// One test for each condition of the leader, so that they run side by side.

#[test]
fn no_step_under_a_healthy_leader_costs_the_quorum() {
    visit_all(Healthy);
}

#[test]
#[ignore = "slow"]
fn no_step_under_a_leader_that_hears_itself_late_costs_the_quorum() {
    visit_all(Doubtful);
}

#[test]
#[ignore = "slow"]
fn no_step_under_a_silent_leader_costs_the_quorum() {
    visit_all(Silent);
}

#[test]
#[ignore = "slow"]
fn no_step_under_a_leader_measured_far_behind_costs_the_quorum() {
    visit_all(Lagging);
}

#[test]
#[ignore = "slow"]
fn no_step_under_a_leader_called_failed_costs_the_quorum() {
    visit_all(Failed);
}

#[test]
#[ignore = "slow"]
fn no_step_under_a_leader_that_said_it_left_costs_the_quorum() {
    visit_all(Left);
}

#[test]
#[ignore = "slow"]
fn no_step_under_a_leader_unknown_to_the_application_costs_the_quorum() {
    visit_all(Stale);
}

#[test]
#[ignore = "slow"]
fn no_step_under_a_leader_of_unknown_status_costs_the_quorum() {
    visit_all(Unknown);
}

/// Where it is safe, cleaning up is also done: a guard that refuses everything would pass the rest. Under the plain rules, for
/// others add reasons to wait.
fn cleaned(cluster: &Cluster<'_>, min_quorum: usize, start: &Situation, end: &Configuration) {
    let leader_fit = cluster.condition(&cluster.leader()) == Healthy;
    let start = &start.inputs.view.configuration;
    let plain = cluster.config == Config::reference();
    if !plain || min_quorum > 0 || !leader_fit || !cluster.quorum(start, &[Healthy]) {
        return;
    }
    let dead = |id: &ServerId| matches!(cluster.condition(id), Failed | Left | Stale);
    let left: Vec<_> = end.servers().iter().filter(|server| dead(&server.id)).collect();
    assert!(left.is_empty(), "{left:?} stay in {cluster:?}");
    let without_vote = |server: &&autopilot::Server| {
        server.suffrage == Suffrage::Nonvoter && cluster.condition(&server.id) == Healthy
    };
    assert_eq!(end.servers().iter().filter(without_vote).count(), 0, "not promoted in {cluster:?}");
}

/// What is ordered about a server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ordered {
    Nothing,
    Drained,
    Cordoned,
}

/// What is ordered, by number, and what the engine and the policy are.
#[derive(Clone, Debug)]
struct Orders {
    ordered: Vec<Ordered>,
    atomic: bool,
    min_quorum: usize,
}

impl Orders {
    fn about(&self, cluster: &Cluster<'_>, id: &ServerId) -> Ordered {
        self.ordered[cluster.number(id)]
    }

    fn apply(&self, cluster: &Cluster<'_>) -> Situation {
        let mut situation = cluster.situation(self.min_quorum);
        situation.inputs.capabilities.atomic = self.atomic;
        for (number, ordered) in self.ordered.iter().enumerate() {
            let id = cluster.id(number);
            situation = match ordered {
                Ordered::Nothing => situation,
                Ordered::Drained => situation.drained(id.as_str()),
                Ordered::Cordoned => situation.cordoned(id.as_str()),
            };
        }
        situation
    }
}

/// Whom a step gives something that it did not have.
fn gains(step: &Step) -> Option<&ServerId> {
    match step {
        Step::Promote { id, .. } | Step::Swap { id, .. } | Step::Transfer { id } => Some(id),
        Step::Demote { .. } | Step::Remove { .. } => None,
    }
}

/// Follows a cluster under orders and checks what the orders and the floor demand of each step. Tells which kinds of steps
/// were taken.
fn follow_orders(cluster: &Cluster<'_>, orders: &Orders, promoter: &dyn Promoter) -> BTreeSet<Action> {
    let mut situation = orders.apply(cluster);
    let mut taken = BTreeSet::new();
    for _ in 0..cluster.servers.len() * 3 {
        let Some(planned) = situation.round(promoter).plan.step else { return taken };
        let step = &planned.step;
        let about = || format!("{step:?} in {cluster:?} under {orders:?}");
        let view = &mut situation.inputs.view;
        let before = view.configuration.clone();
        let after = cluster.check(orders.min_quorum, &before, step);
        if let Some(id) = gains(step) {
            assert_eq!(orders.about(cluster, id), Ordered::Nothing, "against orders: {}", about());
        }
        if let (Step::Remove { class, .. }, 0) = (step, orders.min_quorum) {
            // Nothing was seen stable here, so only an even number of voters may shrink.
            let floor = (before.voters_count() - 1) | 1;
            assert!(!class.is_voter() || after.voters_count() >= floor, "below the floor: {}", about());
        }
        if let Step::Swap { class: None, out, .. } = step {
            let unfit = !matches!(cluster.condition(out), Healthy | Doubtful);
            let wanted = orders.about(cluster, out) == Ordered::Drained || unfit;
            assert!(wanted, "a fit voter lost its vote: {}", about());
        }
        view.configuration = after;
        taken.insert(step.action());
        if step.action() == Action::Transfer {
            // The next leader decides on.
            return taken;
        }
    }
    assert_ne!(promoter.name(), "stable", "no rest of {cluster:?} under {orders:?}");
    taken
}

#[test]
fn no_order_and_no_replacement_costs_the_quorum() {
    use Ordered::{Cordoned, Drained, Nothing};
    let (all, sample) = (asked_for("all") || asked_for("orders"), asked_for("sample"));
    let each = |kind: Kind| [Nothing, Drained, Cordoned].map(|ordered| (kind, ordered));
    // Who is behind or has left is not spared and not trusted by other rules than those of the rest.
    let kinds = kinds().into_iter().filter(|(_, condition)| !matches!(condition, Lagging | Left));
    let ordered_kinds: Vec<_> = kinds.flat_map(each).collect();
    let leaders = [Healthy, Doubtful, Silent, Failed, Stale, Unknown].map(|leader| (Suffrage::Voter, leader));
    let mut taken = BTreeSet::new();
    let mut number = 0_usize;
    for others in 0..=4 {
        let step = match others {
            _ if all => 1,
            0..=1 => 1,
            2 if sample => 1,
            3 if sample => 3,
            4 if sample => 31,
            2 => 11,
            3 => 211,
            _ => 3001,
        };
        for leader in leaders.into_iter().flat_map(each) {
            choices(others, 0, &ordered_kinds, &mut vec![leader], &mut |chosen| {
                number += 1;
                if !number.is_multiple_of(step) {
                    return;
                }
                let (servers, ordered): (Vec<_>, Vec<_>) = chosen.iter().copied().unzip();
                let last = (number / step).is_multiple_of(2);
                let cluster = Cluster::new(&servers, last, Config::default());
                let mut orders = Orders { ordered, atomic: false, min_quorum: 0 };
                for (atomic, min_quorum) in [(true, 0), (true, 3), (false, 0), (false, 3)] {
                    (orders.atomic, orders.min_quorum) = (atomic, min_quorum);
                    taken.append(&mut follow_orders(&cluster, &orders, &StablePromoter));
                    if (number / step).is_multiple_of(16) {
                        follow_orders(&cluster, &orders, &Wild(number as u64));
                        follow_orders(&cluster, &orders, &Reckless);
                    }
                }
            });
        }
    }
    assert_eq!(number, 18 * 91_390, "every choice of up to four out of thirty-six kinds");
    // A check of steps that are never taken proves nothing.
    use Action::{Demote, Promote, Remove, Swap, Transfer};
    assert_eq!(taken, BTreeSet::from([Promote, Demote, Remove, Transfer, Swap]));
}
