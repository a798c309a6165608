//! Selects a given number of voters: evenly over the failure domains (zones, racks and the like), and with the fewest
//! changes.
//!
//! A healthy voter keeps its vote, unless there are too many or the vote is better placed elsewhere. A vacancy goes to
//! the domain with the fewest voters, within it to the server that has been healthy for longest, then to the lowest id.
//!
//! Domains form a hierarchy of levels, such as zone and rack. `at` is always an index into `Candidates::eligible`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use autopilot::ServerState;
use autopilot::health::server_order;

/// How voters are distributed over the domains of one level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rule {
    /// As evenly as possible.
    Even,
    /// So that the loss of one domain leaves a quorum.
    NoMajority,
}

/// A server's version relative to the upgrade target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum VersionClass {
    /// Any version below the highest. Also every version, if none is higher than another.
    #[default]
    Old,
    /// The target version.
    New,
    /// The server reports no usable version.
    Unknown,
}

/// A server that could vote.
#[derive(Clone, Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) server: &'a ServerState,
    pub(crate) version_class: VersionClass,
    /// Whether it is a non-voter that runs a version from which the cluster has already upgraded.
    pub(crate) retired: bool,
    /// The id of its domain on each level.
    pub(crate) domains: Vec<usize>,
}

/// The desired number of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// Every eligible server.
    All,
    /// The current number, made odd and at least three. If it is even, one voter may be replacing a failed one.
    Same,
    /// This odd number.
    Odd(usize),
}

impl Candidate<'_> {
    pub(crate) fn is_new(&self) -> bool {
        self.version_class == VersionClass::New
    }

    /// Orders servers that are equally well placed: first the version that is in service, then the new one, and last a
    /// retired one.
    fn version_rank(&self) -> (bool, bool) {
        (self.retired, self.is_new() && !self.server.is_voter())
    }
}

/// All candidates for a vote.
#[derive(Debug)]
pub(crate) struct Candidates<'a> {
    /// The eligible candidates: the leader, other voters, then non-voters, each group ordered by time healthy.
    pub(crate) eligible: Vec<Candidate<'a>>,
    /// The failed voters, most recently failed first.
    pub(crate) failed: Vec<Candidate<'a>>,
    /// The distribution rule of each level.
    pub(crate) rules: Vec<Rule>,
    pub(crate) size: Size,
    /// Whether there are more voters than [`autopilot::State::stable_size`].
    pub(crate) surplus: bool,
    /// Whether a wrapping promoter bars a voter. That voter stays until it is replaced, so every candidate is needed.
    pub(crate) has_barred_voter: bool,
}

/// The minimum when the number of voters is derived from the number of servers or zones.
pub(crate) const VOTERS_MIN: usize = 3;

impl<'a> Candidates<'a> {
    pub(crate) fn sort(&mut self) {
        let by_order = |a: &Candidate<'_>, b: &Candidate<'_>| preference(a.server, b.server);
        self.eligible.sort_by(by_order);
        self.failed.sort_by(by_order);
    }

    /// The current voters, eligible or failed.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Candidate<'a>> {
        self.eligible.iter().chain(&self.failed).filter(|candidate| candidate.server.is_voter())
    }

    /// How many of the candidates that match `filter` should vote. If there are too few for the desired number, the
    /// count grows only to odd numbers, because a fourth voter, for example, would add no failure tolerance.
    ///
    /// If the number of voters is even and one has failed, one is assumed to be its replacement (`replaced`), and does
    /// not count towards the current size.
    pub(crate) fn target_count(&self, filter: impl Fn(&Candidate<'a>) -> bool) -> usize {
        let eligible = self.eligible.iter().filter(|candidate| filter(candidate));
        let (mut all, mut voters) = (0, 0);
        for candidate in eligible.chain(self.failed.iter().filter(|candidate| filter(candidate))) {
            all += 1;
            voters += usize::from(candidate.server.is_voter());
        }
        let replaced = usize::from(!self.failed.is_empty() && voters.is_multiple_of(2));
        let desired = match self.size {
            Size::All => return all,
            Size::Same => voters.saturating_sub(replaced).max(VOTERS_MIN) | 1,
            Size::Odd(desired) => desired,
        };
        let target_count = desired.min(all);
        let is_redundant = target_count > voters || (target_count > 0 && replaced > 0 && self.surplus);
        if target_count < desired && target_count.is_multiple_of(2) && is_redundant && !self.has_barred_voter
        {
            target_count - 1
        } else {
            target_count
        }
    }

    /// Chooses the voters among these candidates, as sorted indices into `eligible`.
    pub(crate) fn choose(&self, target_count: usize, filter: impl Fn(&Candidate<'a>) -> bool) -> Vec<usize> {
        self.choose_from(None, target_count, filter)
    }

    /// Chooses among the servers of the new version, if possible in as many domains as the old voters (`predecessors`).
    ///
    /// Where zones and other domains overlap, moving one vote at a time can end in a local optimum. The search then
    /// restarts from each of the first candidates, and in the end tries all sets, up to a limit.
    pub(crate) fn choose_successors(&self, target_count: usize, predecessors: &[usize]) -> Vec<usize> {
        const RESTARTS_MAX: usize = 16;
        let first = self.choose(target_count, Candidate::is_new);
        // Zones alone already cover as many domains as possible. `NoMajority` may leave two voters in one domain.
        if self.rules == [Rule::Even] || self.is_as_spread(&first, predecessors) {
            return first;
        }
        let starts = (0..self.eligible.len()).filter(|at| self.eligible[*at].is_new()).take(RESTARTS_MAX);
        let mut others = starts.map(|start| self.choose_from(Some(start), target_count, Candidate::is_new));
        let found = others.find(|chosen| self.is_as_spread(chosen, predecessors));
        found.or_else(|| self.any_successors(target_count, predecessors)).unwrap_or(first)
    }

    /// Searches depth first for new servers in as many domains as the predecessors, preferring the current voters.
    fn any_successors(&self, target_count: usize, predecessors: &[usize]) -> Option<Vec<usize>> {
        const STEPS_MAX: usize = 4096;
        let pool: Vec<usize> = (0..self.eligible.len()).filter(|at| self.eligible[*at].is_new()).collect();
        let mut stack = vec![(Vec::new(), pool.as_slice())];
        for _ in 0..STEPS_MAX {
            let (chosen, rest) = stack.pop()?;
            let possible = [chosen.as_slice(), if chosen.len() < target_count { rest } else { &[] }].concat();
            if possible.len() < target_count || !self.is_as_spread(&possible, predecessors) {
                continue;
            }
            if chosen.len() == target_count {
                return Some(chosen);
            }
            let with_next = [chosen.as_slice(), &rest[..1]].concat();
            stack.extend([(chosen, &rest[1..]), (with_next, &rest[1..])]);
        }
        None
    }

    /// Whether `chosen` covers as many domains as `other` on every level.
    pub(crate) fn is_as_spread(&self, chosen: &[usize], other: &[usize]) -> bool {
        self.domain_counts(chosen).into_iter().zip(self.domain_counts(other)).all(|(own, other)| own >= other)
    }

    /// Like `choose`, but selects the candidate `start` first.
    fn choose_from(
        &self,
        start: Option<usize>,
        target_count: usize,
        filter: impl Fn(&Candidate<'a>) -> bool,
    ) -> Vec<usize> {
        let pool: Vec<usize> = (0..self.eligible.len()).filter(|at| filter(&self.eligible[*at])).collect();
        if pool.len() <= target_count {
            return pool;
        }
        let domains =
            self.eligible.iter().flat_map(|candidate| &candidate.domains).max().map_or(0, |max| max + 1);
        let counts = vec![0; domains];
        let selected = BTreeSet::new();
        let mut selection = Selection { candidates: self, target_count, counts, selected };
        let rest = pool.iter().filter(|at| Some(**at) != start);
        let (voters, nonvoters): (Vec<usize>, Vec<usize>) =
            rest.partition(|at| self.eligible[**at].server.is_voter());
        for group in [start.as_slice(), &voters, &nonvoters] {
            selection.fill(group);
        }
        selection.improve(&pool);
        selection.selected.into_iter().collect()
    }

    /// Returns how many domains these candidates cover on each level.
    pub(crate) fn domain_counts(&self, chosen: &[usize]) -> Vec<usize> {
        let domain = |level: usize| chosen.iter().map(move |at| self.eligible[*at].domains[level]);
        (0..self.rules.len()).map(|level| domain(level).collect::<BTreeSet<_>>().len()).collect()
    }
}

/// Sorts like [`server_order`], but puts outliers last among the followers that vote, and among those that do not.
pub(crate) fn preference(a: &ServerState, b: &ServerState) -> Ordering {
    let group = |it: &ServerState| (!it.is_leader(), !it.is_voter(), it.health.healthy && it.is_outlier());
    group(a).cmp(&group(b)).then_with(|| server_order(a, b))
}

/// A selection of voters in progress.
struct Selection<'f, 'a> {
    candidates: &'f Candidates<'a>,
    target_count: usize,
    /// The number of selected voters in each domain.
    counts: Vec<usize>,
    selected: BTreeSet<usize>,
}

impl Selection<'_, '_> {
    fn fill(&mut self, pool: &[usize]) {
        if self.selected.len() + pool.len() <= self.target_count {
            pool.iter().for_each(|at| self.select(*at));
            return;
        }
        while self.selected.len() < self.target_count
            && let Some(next) = self.cheapest(pool)
        {
            self.select(next);
        }
    }

    /// Moves votes as long as that places them strictly better.
    fn improve(&mut self, pool: &[usize]) {
        while let Some((out, into)) = self.better_move(pool) {
            self.deselect(out);
            self.select(into);
        }
    }

    fn better_move(&mut self, pool: &[usize]) -> Option<(usize, usize)> {
        let is_movable = |at: &usize| !self.candidates.eligible[*at].server.is_leader();
        let movable: Vec<usize> = self.selected.iter().rev().copied().filter(is_movable).collect();
        for out in movable {
            self.deselect(out);
            let is_crowded = self.cost(out).any(|cost| cost > 0);
            let into = if is_crowded { self.cheapest(pool) } else { None };
            let into = into.filter(|into| self.cost(*into).lt(self.cost(out)));
            self.select(out);
            if let Some(into) = into {
                return Some((out, into));
            }
        }
        None
    }

    fn cheapest(&self, pool: &[usize]) -> Option<usize> {
        let free = pool.iter().copied().filter(|at| !self.selected.contains(at));
        free.min_by(|a, b| {
            let occupancy = || self.occupancy(*a).cmp(self.occupancy(*b));
            let version = || {
                self.candidates.eligible[*a].version_rank().cmp(&self.candidates.eligible[*b].version_rank())
            };
            self.cost(*a).cmp(self.cost(*b)).then_with(version).then_with(occupancy)
        })
    }

    /// The cost of selecting this candidate on each level. The first level weighs most.
    fn cost(&self, at: usize) -> impl Iterator<Item = usize> {
        let votes_per_domain_max = self.target_count.saturating_sub(1) / 2;
        self.occupancy(at).zip(&self.candidates.rules).map(move |(count, rule)| match rule {
            Rule::Even => count,
            Rule::NoMajority => usize::from(count >= votes_per_domain_max),
        })
    }

    /// The number of selected voters in this candidate's domain, on each level.
    fn occupancy(&self, at: usize) -> impl Iterator<Item = usize> {
        self.candidates.eligible[at].domains.iter().map(|domain| self.counts[*domain])
    }

    fn select(&mut self, at: usize) {
        self.selected.insert(at);
        self.candidates.eligible[at].domains.iter().for_each(|domain| self.counts[*domain] += 1);
    }

    fn deselect(&mut self, at: usize) {
        self.selected.remove(&at);
        self.candidates.eligible[at].domains.iter().for_each(|domain| self.counts[*domain] -= 1);
    }
}

/// Assigns a numeric id to each failure domain.
#[derive(Debug, Default)]
pub(crate) struct DomainIds<'a> {
    /// By parent domain, level and name.
    known: BTreeMap<(Option<usize>, usize, &'a str), usize>,
    next: usize,
}

impl<'a> DomainIds<'a> {
    /// Returns the id of a domain within its parent. Each unnamed domain gets a new id.
    pub(crate) fn of(&mut self, parent: Option<usize>, level: usize, name: Option<&'a str>) -> usize {
        let next = self.next;
        let number = match name {
            Some(name) => *self.known.entry((parent, level, name)).or_insert(next),
            None => next,
        };
        self.next += usize::from(number == next);
        number
    }
}
