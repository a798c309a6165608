//! Fills a number of seats with voters: evenly over the failure domains, and with the fewest changes.
//!
//! A healthy voter keeps its vote, unless there are too many or the vote is better placed elsewhere.
//! Vacancies go to the least crowded domain, there to the server that has been healthy for longest, then to
//! the lowest id.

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
pub(crate) enum Generation {
    /// Another version than the highest, or none is higher than another.
    #[default]
    Old,
    New,
    Unknown,
}

/// A server that could vote.
#[derive(Clone, Debug)]
pub(crate) struct Candidate<'a> {
    pub(crate) server: &'a ServerState,
    pub(crate) generation: Generation,
    /// Whether it is a non-voter of a version that has already been replaced.
    pub(crate) retired: bool,
    /// Its domain on each level, by number.
    pub(crate) domains: Vec<usize>,
}

/// The desired number of voters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// Every eligible server.
    All,
    /// The current number, odd and at least three. In an even number, one voter may be replacing a failed one.
    Same,
    /// This odd number.
    Odd(usize),
}

impl Candidate<'_> {
    pub(crate) fn is_new(&self) -> bool {
        self.generation == Generation::New
    }

    /// Among equally well placed servers a vacancy goes to the version in service, then to the new one, and
    /// last to a retired one.
    fn reluctance(&self) -> (bool, bool) {
        (self.retired, self.is_new() && !self.server.is_voter())
    }
}

/// All candidates for a vote.
#[derive(Debug)]
pub(crate) struct Field<'a> {
    /// The fit candidates: the leader, other voters, then non-voters, each group ordered by time healthy.
    pub(crate) fit: Vec<Candidate<'a>>,
    /// The unfit voters, most recently failed first.
    pub(crate) failed: Vec<Candidate<'a>>,
    pub(crate) rules: Vec<Rule>,
    pub(crate) size: Size,
    /// Whether more servers vote than the cluster's stable size.
    pub(crate) surplus: bool,
}

/// The minimum when the number of voters is derived from the number of servers or zones.
pub(crate) const VOTERS_MIN: usize = 3;

impl<'a> Field<'a> {
    pub(crate) fn sort(&mut self) {
        let by_order = |a: &Candidate<'_>, b: &Candidate<'_>| preference(a.server, b.server);
        self.fit.sort_by(by_order);
        self.failed.sort_by(by_order);
    }

    /// The current voters, fit or not.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Candidate<'a>> {
        self.fit.iter().chain(&self.failed).filter(|candidate| candidate.server.is_voter())
    }

    /// How many of these should vote. A number that has to stay below the desired one grows in odd steps: the
    /// fourth voter would add nothing.
    pub(crate) fn seats(&self, among: impl Fn(&Candidate<'a>) -> bool) -> usize {
        let fit = self.fit.iter().filter(|candidate| among(candidate));
        let (mut all, mut voters) = (0, 0);
        for candidate in fit.chain(self.failed.iter().filter(|candidate| among(candidate))) {
            all += 1;
            voters += usize::from(candidate.server.is_voter());
        }
        let replaced = usize::from(!self.failed.is_empty() && voters.is_multiple_of(2));
        let wished = match self.size {
            Size::All => return all,
            Size::Same => voters.saturating_sub(replaced).max(VOTERS_MIN) | 1,
            Size::Odd(wished) => wished,
        };
        let seats = wished.min(all);
        let needless = seats > voters || (seats > 0 && replaced > 0 && self.surplus);
        if seats < wished && seats.is_multiple_of(2) && needless { seats - 1 } else { seats }
    }

    /// Chooses the voters among these candidates, as sorted indices into `fit`.
    pub(crate) fn choose(&self, seats: usize, among: impl Fn(&Candidate<'a>) -> bool) -> Vec<usize> {
        self.choose_from(None, seats, among)
    }

    /// Chooses among the new servers, in as many domains as the predecessors if it finds such a set.
    ///
    /// Where zones and other domains overlap, moving one vote at a time can end in a local optimum. The search then
    /// restarts from each of the first candidates, and in the end tries all sets, up to a limit.
    pub(crate) fn choose_successors(&self, seats: usize, predecessors: &[usize]) -> Vec<usize> {
        const RESTARTS_MAX: usize = 16;
        let first = self.choose(seats, Candidate::is_new);
        if self.rules.len() < 2 || self.is_as_spread(&first, predecessors) {
            return first;
        }
        let starts = (0..self.fit.len()).filter(|at| self.fit[*at].is_new()).take(RESTARTS_MAX);
        let mut others = starts.map(|start| self.choose_from(Some(start), seats, Candidate::is_new));
        let found = others.find(|chosen| self.is_as_spread(chosen, predecessors));
        found.or_else(|| self.any_successors(seats, predecessors)).unwrap_or(first)
    }

    /// Searches depth first for new servers in as many domains as the predecessors, preferring the current voters.
    fn any_successors(&self, seats: usize, predecessors: &[usize]) -> Option<Vec<usize>> {
        const STEPS_MAX: usize = 4096;
        let pool: Vec<usize> = (0..self.fit.len()).filter(|at| self.fit[*at].is_new()).collect();
        let mut stack = vec![(Vec::new(), pool.as_slice())];
        for _ in 0..STEPS_MAX {
            let (chosen, rest) = stack.pop()?;
            let possible = [chosen.as_slice(), if chosen.len() < seats { rest } else { &[] }].concat();
            if possible.len() < seats || !self.is_as_spread(&possible, predecessors) {
                continue;
            }
            if chosen.len() == seats {
                return Some(chosen);
            }
            let with_next = [chosen.as_slice(), &rest[..1]].concat();
            stack.extend([(chosen, &rest[1..]), (with_next, &rest[1..])]);
        }
        None
    }

    /// Whether `chosen` covers as many domains as `other` on every level.
    pub(crate) fn is_as_spread(&self, chosen: &[usize], other: &[usize]) -> bool {
        self.reach(chosen).into_iter().zip(self.reach(other)).all(|(own, other)| own >= other)
    }

    fn choose_from(
        &self,
        start: Option<usize>,
        seats: usize,
        among: impl Fn(&Candidate<'a>) -> bool,
    ) -> Vec<usize> {
        let pool: Vec<usize> = (0..self.fit.len()).filter(|at| among(&self.fit[*at])).collect();
        if pool.len() <= seats {
            return pool;
        }
        let domains = self.fit.iter().flat_map(|candidate| &candidate.domains).max().map_or(0, |max| max + 1);
        let (counts, taken) = (vec![0; domains], BTreeSet::new());
        let mut seating = Seating { field: self, seats, counts, taken };
        let rest = pool.iter().filter(|at| Some(**at) != start);
        let (voters, standbys): (Vec<usize>, Vec<usize>) =
            rest.partition(|at| self.fit[**at].server.is_voter());
        for group in [start.as_slice(), &voters, &standbys] {
            seating.fill(group);
        }
        seating.improve(&pool);
        seating.taken.into_iter().collect()
    }

    /// On how many domains of each level these are spread.
    pub(crate) fn reach(&self, chosen: &[usize]) -> Vec<usize> {
        let domain = |level: usize| chosen.iter().map(move |at| self.fit[*at].domains[level]);
        (0..self.rules.len()).map(|level| domain(level).collect::<BTreeSet<_>>().len()).collect()
    }
}

/// Sorts like [`server_order`], but puts outliers last among the followers that vote, and among those that do not.
pub(crate) fn preference(a: &ServerState, b: &ServerState) -> Ordering {
    let group = |it: &ServerState| (!it.is_leader(), !it.is_voter(), it.health.healthy && it.is_outlier());
    group(a).cmp(&group(b)).then_with(|| server_order(a, b))
}

/// Seats that are being filled.
struct Seating<'f, 'a> {
    field: &'f Field<'a>,
    seats: usize,
    /// How many are taken in each domain.
    counts: Vec<usize>,
    taken: BTreeSet<usize>,
}

impl Seating<'_, '_> {
    fn fill(&mut self, pool: &[usize]) {
        if self.taken.len() + pool.len() <= self.seats {
            pool.iter().for_each(|at| self.take(*at));
            return;
        }
        while self.taken.len() < self.seats {
            let Some(next) = self.cheapest(pool) else { return };
            self.take(next);
        }
    }

    /// Moves votes as long as that places them strictly better.
    fn improve(&mut self, pool: &[usize]) {
        while let Some((out, into)) = self.better(pool) {
            self.leave(out);
            self.take(into);
        }
    }

    fn better(&mut self, pool: &[usize]) -> Option<(usize, usize)> {
        let may_go = |at: &usize| !self.field.fit[*at].server.is_leader();
        let seated: Vec<usize> = self.taken.iter().rev().copied().filter(may_go).collect();
        for out in seated {
            self.leave(out);
            let crowded = self.price(out).any(|price| price > 0);
            let into = if crowded { self.cheapest(pool) } else { None };
            let into = into.filter(|into| self.price(*into).lt(self.price(out)));
            self.take(out);
            if let Some(into) = into {
                return Some((out, into));
            }
        }
        None
    }

    fn cheapest(&self, pool: &[usize]) -> Option<usize> {
        let free = pool.iter().copied().filter(|at| !self.taken.contains(at));
        free.min_by(|a, b| {
            let crowd = || self.crowd(*a).cmp(self.crowd(*b));
            let version = || self.field.fit[*a].reluctance().cmp(&self.field.fit[*b].reluctance());
            self.price(*a).cmp(self.price(*b)).then_with(version).then_with(crowd)
        })
    }

    /// What it costs on each level to seat this one, the first level weighing most.
    fn price(&self, at: usize) -> impl Iterator<Item = usize> {
        let expendable = self.seats.saturating_sub(1) / 2;
        self.crowd(at).zip(&self.field.rules).map(move |(count, rule)| match rule {
            Rule::Even => count,
            Rule::NoMajority => usize::from(count >= expendable),
        })
    }

    fn crowd(&self, at: usize) -> impl Iterator<Item = usize> {
        self.field.fit[at].domains.iter().map(|domain| self.counts[*domain])
    }

    fn take(&mut self, at: usize) {
        self.taken.insert(at);
        self.field.fit[at].domains.iter().for_each(|domain| self.counts[*domain] += 1);
    }

    fn leave(&mut self, at: usize) {
        self.taken.remove(&at);
        self.field.fit[at].domains.iter().for_each(|domain| self.counts[*domain] -= 1);
    }
}

/// Gives each domain a number.
#[derive(Debug, Default)]
pub(crate) struct Numbers<'a> {
    /// By the domain around it, if any, and by name.
    known: BTreeMap<(Option<usize>, usize, &'a str), usize>,
    next: usize,
}

impl<'a> Numbers<'a> {
    /// The number of a domain on this level within another one. One without a name is like no other.
    pub(crate) fn of(&mut self, around: Option<usize>, level: usize, name: Option<&'a str>) -> usize {
        let next = self.next;
        let number = match name {
            Some(name) => *self.known.entry((around, level, name)).or_insert(next),
            None => next,
        };
        self.next += usize::from(number == next);
        number
    }
}
