//! Selects a given number of voters: evenly over the failure domains (zones, racks and the like), and with the fewest
//! changes.
//!
//! A healthy voter keeps its vote, unless there are too many or the vote is better placed elsewhere. A vacancy goes to
//! the domain with the fewest voters, within it to the server that has been healthy for longest, then to the lowest id. Among
//! equal domains, a failed voter's vote goes to one without the leader.
//!
//! Domains form a hierarchy of levels, such as zone and rack. `at` is always an index into `Candidates::eligible`.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use autopilot::ServerState;
use autopilot::health::server_order;

use crate::zones::tag;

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
    /// Whether a wrapping promoter bars a voter, or `min_quorum` keeps a drained one. That voter stays until it is replaced,
    /// so every candidate is needed.
    pub(crate) has_barred_voter: bool,
}

/// The servers that should vote.
pub(crate) struct Choice {
    /// Indices into `Candidates::eligible`.
    pub(crate) chosen: Vec<usize>,
    /// The desired number of voters. Failed voters keep the votes that are left over.
    pub(crate) target_count: usize,
}

/// The minimum when the number of voters is derived from the number of servers or zones.
pub(crate) const VOTERS_MIN: usize = 3;

impl<'a> Candidates<'a> {
    /// The current voters, eligible or failed.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &Candidate<'a>> {
        self.eligible.iter().chain(&self.failed).filter(|candidate| candidate.server.is_voter())
    }

    /// How many of the candidates should vote.
    pub(crate) fn target_count(&self) -> usize {
        let all = self.eligible.len() + self.failed.len();
        let voters = self.voters().count();
        // If the number of voters is even and one has failed, another is assumed to be its replacement.
        let has_replacement = !self.failed.is_empty() && voters.is_multiple_of(2);
        let desired = match self.size {
            Size::All => return all,
            Size::Same => (voters - usize::from(has_replacement)).max(VOTERS_MIN) | 1,
            Size::Odd(desired) => desired,
        };
        if all >= desired {
            return desired;
        }
        // There are too few servers. A fourth voter, for example, would add no failure tolerance, so it is not promoted,
        // and not kept once it has been replaced.
        let is_redundant = all > voters || (has_replacement && self.surplus);
        if all.is_multiple_of(2) && is_redundant && !self.has_barred_voter {
            return all - 1;
        }
        all
    }

    /// Chooses the voters among all candidates, whatever their version.
    pub(crate) fn choose_any(&self, target_count: usize) -> Choice {
        Choice { chosen: self.choose(target_count, |_| true), target_count }
    }

    /// Chooses the voters among these candidates, as sorted indices into `eligible`.
    pub(crate) fn choose(&self, target_count: usize, filter: impl Fn(&Candidate<'a>) -> bool) -> Vec<usize> {
        self.choose_from(None, target_count, self.pool(filter))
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
        let pool = self.pool(Candidate::is_new);
        for start in pool.iter().take(RESTARTS_MAX) {
            let chosen = self.choose_from(Some(*start), target_count, pool.clone());
            if self.is_as_spread(&chosen, predecessors) {
                return chosen;
            }
        }
        self.any_successors(&pool, target_count, predecessors).unwrap_or(first)
    }

    /// Searches the pool depth first for servers in as many domains as the predecessors, preferring the current voters.
    fn any_successors(
        &self,
        pool: &[usize],
        target_count: usize,
        predecessors: &[usize],
    ) -> Option<Vec<usize>> {
        const STEPS_MAX: usize = 4096;
        let mut stack = vec![(Vec::new(), pool)];
        for _ in 0..STEPS_MAX {
            let (chosen, rest) = stack.pop()?;
            // Give up on a branch if even all of its remaining servers would not do.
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
        (0..self.rules.len()).all(|level| self.domain_count(chosen, level) >= self.domain_count(other, level))
    }

    /// How many domains these candidates cover on one level.
    fn domain_count(&self, chosen: &[usize], level: usize) -> usize {
        chosen.iter().map(|at| self.eligible[*at].domains[level]).collect::<BTreeSet<_>>().len()
    }

    fn pool(&self, filter: impl Fn(&Candidate<'a>) -> bool) -> Vec<usize> {
        (0..self.eligible.len()).filter(|at| filter(&self.eligible[*at])).collect()
    }

    /// Chooses the voters from the pool, beginning with the candidate `start`.
    fn choose_from(&self, start: Option<usize>, target_count: usize, pool: Vec<usize>) -> Vec<usize> {
        if pool.len() <= target_count {
            return pool;
        }
        let last_domain = self.eligible.iter().flat_map(|candidate| &candidate.domains).max();
        let counts = vec![0; last_domain.map_or(0, |last| last + 1)];
        let mut selection = Selection { candidates: self, target_count, counts, selected: BTreeSet::new() };
        // The current voters come before the others, so that as few votes as possible move.
        let rest = pool.iter().filter(|at| Some(**at) != start);
        let (voters, nonvoters): (Vec<usize>, Vec<usize>) =
            rest.partition(|at| self.eligible[**at].server.is_voter());
        for group in [start.as_slice(), &voters, &nonvoters] {
            selection.fill(group);
        }
        while selection.move_one_vote(&pool) {}
        selection.selected.into_iter().collect()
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
    /// Fills the vacancies from the pool.
    fn fill(&mut self, pool: &[usize]) {
        // If all of them fit, none needs comparing.
        if self.selected.len() + pool.len() <= self.target_count {
            return pool.iter().for_each(|at| self.select(*at));
        }
        while self.selected.len() < self.target_count
            && let Some(next) = self.cheapest(pool)
        {
            self.select(next);
        }
    }

    /// Moves a vote to a server that is strictly better placed, if there is one. The least preferred voter goes first.
    fn move_one_vote(&mut self, pool: &[usize]) -> bool {
        for out in self.selected.clone().into_iter().rev() {
            if self.candidates.eligible[out].server.is_leader() {
                continue;
            }
            // Both costs are those of taking the vacancy that it would leave.
            self.deselect(out);
            let is_crowded = self.cost(out).any(|cost| cost > 0);
            if is_crowded
                && let Some(into) = self.cheapest(pool)
                && self.cost(into).lt(self.cost(out))
            {
                self.select(into);
                return true;
            }
            self.select(out);
        }
        false
    }

    /// The best candidate for a vacancy: by its cost, then its version, then the voters in its domains, then the
    /// leader's domain last.
    fn cheapest(&self, pool: &[usize]) -> Option<usize> {
        let eligible = &self.candidates.eligible;
        let free = pool.iter().copied().filter(|at| !self.selected.contains(at));
        free.min_by(|&a, &b| {
            Iterator::cmp(self.cost(a), self.cost(b))
                .then_with(|| eligible[a].version_rank().cmp(&eligible[b].version_rank()))
                .then_with(|| self.occupancy(a).cmp(self.occupancy(b)))
                .then_with(|| self.joins_leader(a).cmp(&self.joins_leader(b)))
        })
    }

    /// Whether the candidate would stand in for a failed voter from the leader's top-level domain. To the leader, the beginning
    /// of that domain's failure looks like a failure of the others, and it must not take their votes along.
    fn joins_leader(&self, at: usize) -> bool {
        let Candidates { eligible, failed, .. } = self.candidates;
        let is_stand_in = !failed.is_empty() && !eligible[at].server.is_voter();
        let leader = eligible.first().filter(|it| it.server.is_leader());
        is_stand_in && leader.is_some_and(|it| it.domains.first() == eligible[at].domains.first())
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
    /// Returns the id of the server's zone, and then that of its domain on each level. Racks of the same name in
    /// different regions are different domains.
    pub(crate) fn of_server(
        &mut self,
        server: &'a ServerState,
        zone: Option<&str>,
        levels: &[&str],
    ) -> Vec<usize> {
        let mut domains = Vec::from_iter(zone.map(|key| self.of(None, 0, tag(server, key))));
        let mut parent = None;
        for (level, key) in levels.iter().enumerate() {
            parent = Some(self.of(parent, level + 1, tag(server, key)));
            domains.extend(parent);
        }
        domains
    }

    /// Returns the id of a domain within its parent. Each unnamed domain gets a new id.
    fn of(&mut self, parent: Option<usize>, level: usize, name: Option<&'a str>) -> usize {
        let id = match name {
            Some(name) => *self.known.entry((parent, level, name)).or_insert(self.next),
            None => self.next,
        };
        self.next = self.next.max(id + 1);
        id
    }
}
