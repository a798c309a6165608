//! What a leader knows, handed to the next one: the application stores it and gives it back.
//!
//! Two leaders share no clock. So all times in a ledger are distances from the moment at which it was made,
//! and a leader that takes it over counts as if that moment were now: nothing is credited for the time in
//! between. How long that was only the application can say, and what is older than [`Ledger::AGE_MAX`] is
//! refused.

use std::collections::BTreeMap;
use std::time::Duration;

use super::hash::fnv;
use super::inputs::Inputs;
use super::{flaps, progress};
use crate::model::{
    CHANGES_REMEMBERED_MAX, Config, Hand, Ledger, LedgerError, Memory, Order, ServerMemory, State,
};
use raft_types::{ServerId, Time};

/// The moment at which a ledger was made, on its own clock: far enough from both ends for any distance.
const ORIGIN: Time = Time::from_nanos(u64::MAX / 4);

/// How every stored ledger of this form begins.
const HEAD: &str = "autopilot ledger 1 ";

/// What a new leader takes over.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Takeover {
    /// For the first round.
    pub memory: Memory,
    /// The orders that stand.
    pub hand: Hand,
    /// Why the health history is not part of it, if it is not.
    pub refused: Option<LedgerError>,
}

impl Ledger {
    /// Writes down what a leader knows.
    #[must_use]
    pub fn export(state: &State, memory: &Memory, hand: &Hand, config: &Config, now: Time) -> Self {
        let mut memory = memory.clone();
        for seen in memory.servers.values_mut() {
            flaps::update(seen, &config.health, now, false);
            flaps::settle(seen, &config.health, now);
        }
        forget_limits(&mut memory, config, now);
        (memory.refused, memory.drained) = Default::default();
        let mut hand = hand.clone();
        hand.leaving.retain(|_, until| now < *until);
        shift_memory(&mut memory, now, ORIGIN);
        shift_hand(&mut hand, now, ORIGIN);
        Self {
            term: state.term,
            configuration_index: state.configuration_index,
            voters: state.voters.clone(),
            memory,
            hand,
        }
    }

    /// Whether an earlier ledger of the same run tells all that this one does, but for the history of health.
    /// Where writes are dear, this one need not be stored then.
    #[must_use]
    pub fn adds_only_health_to(&self, earlier: &Self) -> bool {
        let lasting =
            |it: &Self| (it.term, it.configuration_index, it.memory.stable_size, it.memory.tombstones.len());
        lasting(self) == lasting(earlier)
            && self.hand == earlier.hand
            && self.memory.changes.len() <= earlier.memory.changes.len()
    }

    /// The bytes to store: a line with a check of the rest, and the rest as JSON.
    ///
    /// # Panics
    /// Never: a ledger holds nothing that JSON cannot.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let body = serde_json::to_vec(self).expect("a ledger holds nothing that JSON cannot");
        let mut bytes = format!("{HEAD}{:016x}\n", fnv(&body)).into_bytes();
        bytes.extend(body);
        bytes
    }

    /// Reads stored bytes.
    ///
    /// # Errors
    /// [`LedgerError::Unreadable`] for what another version wrote in another form, [`LedgerError::Corrupt`]
    /// for what is not what was written.
    pub fn decode(bytes: &[u8]) -> Result<Self, LedgerError> {
        let unreadable = |why: String| LedgerError::Unreadable { why };
        let Some(rest) = bytes.strip_prefix(HEAD.as_bytes()) else {
            return Err(unreadable(String::from("it does not begin as one of this version does")));
        };
        let short = LedgerError::Corrupt { what: "it ends in its first line" };
        let end = rest.iter().position(|byte| *byte == b'\n').ok_or(short)?;
        let (check, body) = (&rest[..end], &rest[end + 1..]);
        if format!("{:016x}", fnv(body)).as_bytes() != check {
            return Err(LedgerError::Corrupt { what: "the check does not fit" });
        }
        serde_json::from_slice(body).map_err(|error| unreadable(error.to_string()))
    }

    /// Takes it over for a run that starts with these inputs. `age` is how long ago it was made at most, as
    /// far as the application can tell.
    ///
    /// Where the run has looked at the cluster already, what it saw stands, and no credit for health is added
    /// to it.
    ///
    /// A ledger that is too old, not of an earlier term, or of a time when fewer than half of its voters were
    /// members here, still tells what does not depend on health: the orders, who was removed, how large the
    /// cluster was, and what is used up of the limits.
    ///
    /// # Errors
    /// When it is corrupt, or about another cluster: none of its voters is a member here. See
    /// [`LedgerError`].
    pub fn import(&self, inputs: &Inputs, age: Duration) -> Result<Takeover, LedgerError> {
        self.import_between(inputs, age, age)
    }

    /// The same where the application can only tell how long ago it was made at least and at most. By the
    /// latter it is too old or not; its orders and limits lose only the time that has certainly passed, so
    /// that none ends before its time.
    ///
    /// # Errors
    /// As for [`Ledger::import`].
    pub fn import_between(
        &self,
        inputs: &Inputs,
        at_least: Duration,
        age: Duration,
    ) -> Result<Takeover, LedgerError> {
        self.check_identity(inputs)?;
        let now = inputs.now;
        let mut hand = self.hand.clone();
        let present = ORIGIN + at_least.min(age);
        shift_hand(&mut hand, present, now);
        hand.expire(now);
        let refused = self.check_history(inputs, age).err();
        let memory = match &refused {
            None => self.history(now),
            Some(_) => self.without_health(inputs, present),
        };
        let mut memory = match inputs.memory.last_state_at {
            None => memory,
            Some(_) => beside(inputs, memory),
        };
        // An earlier leader has told of those who are gone.
        let gone = |id: &&ServerId| inputs.view.configuration.server(id).is_none();
        memory.drained = hand.drained.keys().filter(gone).cloned().collect::<Vec<_>>().into();
        Ok(Takeover { memory, hand, refused })
    }

    fn history(&self, now: Time) -> Memory {
        let mut memory = self.memory.clone();
        for seen in memory.servers.values_mut() {
            // How long a dead one has been dead is for this leader to see.
            seen.credit = match seen.healthy {
                true => seen.credit.saturating_add(ORIGIN.since(seen.since)),
                false => Duration::ZERO,
            };
            (seen.since, seen.stats_at, seen.sampled_at) = (ORIGIN, None, None);
            progress::reset(seen);
        }
        // This leader is not ill because the last one was.
        (memory.first_state_at, memory.last_state_at, memory.suspended) = (None, None, None);
        shift_memory(&mut memory, ORIGIN, now);
        memory
    }

    /// What it tells where it is not believed about health. `present` is the present on its clock, at the
    /// earliest.
    fn without_health(&self, inputs: &Inputs, present: Time) -> Memory {
        let mut memory = Memory {
            changes: self.memory.changes.clone(),
            removals: self.memory.removals.clone(),
            voter_removed_at: self.memory.voter_removed_at,
            tombstones: self.memory.tombstones.clone(),
            stable_size: self.memory.stable_size,
            voters: self.memory.voters,
            ..Memory::default()
        };
        // First, because a clock that has just begun cannot tell earlier times apart.
        forget_limits(&mut memory, &inputs.config.clone().unwrap_or_default(), present);
        shift_memory(&mut memory, present, inputs.now);
        memory
    }

    fn check_identity(&self, inputs: &Inputs) -> Result<(), LedgerError> {
        self.check_bounds()?;
        // Voters come and go between two ledgers. One that is left is enough for the orders: what is ordered
        // about strangers does no harm, and what is lost nobody gives again.
        match self.members(inputs) {
            0 => Err(LedgerError::Foreign { members: 0, voters: self.voters.len() }),
            _ => Ok(()),
        }
    }

    /// How many of its voters are members here.
    fn members(&self, inputs: &Inputs) -> usize {
        let configuration = &inputs.view.configuration;
        self.voters.iter().filter(|id| configuration.server(id).is_some()).count()
    }

    fn check_history(&self, inputs: &Inputs, age: Duration) -> Result<(), LedgerError> {
        let (members, voters) = (self.members(inputs), self.voters.len());
        if members < voters.div_ceil(2) {
            return Err(LedgerError::Foreign { members, voters });
        }
        if self.term >= inputs.term {
            return Err(LedgerError::NotEarlier { made: self.term, current: inputs.term });
        }
        let (made, current) = (self.configuration_index, inputs.view.configuration_index);
        if made > current {
            return Err(LedgerError::Ahead { made, current });
        }
        if age > Self::AGE_MAX {
            return Err(LedgerError::TooOld { age });
        }
        Ok(())
    }

    fn check_bounds(&self) -> Result<(), LedgerError> {
        let corrupt = |what| Err(LedgerError::Corrupt { what });
        let (memory, hand) = (&self.memory, &self.hand);
        if memory.servers.len() > Self::SERVERS_MAX || memory.tombstones.len() > Memory::TOMBSTONES_MAX {
            return corrupt("too many servers");
        }
        let orders = [hand.cordoned.len(), hand.drained.len(), hand.windows.len(), hand.leaving.len()];
        if orders.iter().any(|count| *count > Hand::ORDERS_MAX) {
            return corrupt("too many orders");
        }
        if memory.changes.len().max(memory.removals.len()) > CHANGES_REMEMBERED_MAX {
            return corrupt("too many changes");
        }
        let past = memory.servers.values().map(|seen| seen.since).chain(memory.changes.iter().copied());
        let mut past = past.chain(memory.removals.iter().copied());
        if past.any(|at| at > ORIGIN) {
            return corrupt("something is said to have happened after it was made");
        }
        let ends = hand.windows.iter().map(|window| window.until);
        let ends = ends.chain(hand.leaving.values().copied());
        let mut ends = ends.chain(hand.paused.iter().map(|pause| pause.until));
        if ends.any(|until| until.since(ORIGIN) > Hand::SPAN_MAX * 2) {
            return corrupt("an order lasts for longer than any may");
        }
        Ok(())
    }
}

/// Forgets the steps that no limit counts any more.
fn forget_limits(memory: &mut Memory, config: &Config, now: Time) {
    let within = |times: &mut Vec<Time>, window| times.retain(|at| now.since(*at) < window);
    within(&mut memory.removals, config.removal.window);
    within(&mut memory.changes, config.changes.window);
    memory.voter_removed_at = memory.voter_removed_at.filter(|at| now.since(*at) < config.removal.cool_down);
}

/// What the run remembers already, and beside it what an earlier leader left that no look can tell.
fn beside(inputs: &Inputs, left: Memory) -> Memory {
    let mut memory = inputs.memory.clone();
    for (id, seen) in left.servers {
        let Some(own) = memory.servers.get_mut(&id) else { continue };
        own.proven |= seen.proven;
        if seen.flaps > own.flaps {
            (own.flaps, own.flaps_at, own.flapping) = (seen.flaps, seen.flaps_at, seen.flapping);
        }
    }
    let together = |own: &mut Vec<Time>, left: Vec<Time>| {
        own.extend(left);
        own.sort_unstable();
        own.drain(..own.len().saturating_sub(CHANGES_REMEMBERED_MAX));
    };
    together(&mut memory.changes, left.changes);
    together(&mut memory.removals, left.removals);
    memory.voter_removed_at = memory.voter_removed_at.max(left.voter_removed_at);
    memory.stable_size = memory.stable_size.max(left.stable_size);
    for (id, stone) in &left.tombstones {
        // A member was wanted again since.
        let room = memory.tombstones.len() < Memory::TOMBSTONES_MAX;
        if room && inputs.view.configuration.server(id).is_none() {
            memory.tombstones.entry(id.clone()).or_insert_with(|| stone.clone());
        }
    }
    memory
}

/// Moves a moment from one clock to another on which `from` is called `to`.
fn shift(at: &mut Time, from: Time, to: Time) {
    *at = if *at >= from { to + at.since(from) } else { to - from.since(*at) };
}

fn shift_memory(memory: &mut Memory, from: Time, to: Time) {
    let each = |at: &mut Time| shift(at, from, to);
    memory.servers.values_mut().for_each(|seen| shift_server(seen, from, to));
    memory.first_state_at.iter_mut().for_each(each);
    memory.last_state_at.iter_mut().for_each(each);
    memory.changes.iter_mut().for_each(each);
    memory.removals.iter_mut().for_each(each);
    memory.voter_removed_at.iter_mut().for_each(each);
    memory.suspended.iter_mut().for_each(|suspension| shift(&mut suspension.until, from, to));
    memory.tombstones.values_mut().for_each(|stone| shift(&mut stone.at, from, to));
}

fn shift_server(seen: &mut ServerMemory, from: Time, to: Time) {
    let each = |at: &mut Time| shift(at, from, to);
    each(&mut seen.since);
    each(&mut seen.flaps_at);
    seen.stats_at.iter_mut().for_each(each);
    seen.sampled_at.iter_mut().for_each(each);
    seen.progress_at.iter_mut().for_each(each);
}

fn shift_hand(hand: &mut Hand, from: Time, to: Time) {
    let each = |at: &mut Time| shift(at, from, to);
    let orders = |orders: &mut BTreeMap<ServerId, Order>| {
        orders.values_mut().for_each(|order| shift(&mut order.at, from, to));
    };
    orders(&mut hand.cordoned);
    orders(&mut hand.drained);
    hand.leaving.values_mut().for_each(each);
    if let Some(pause) = &mut hand.paused {
        each(&mut pause.until);
        each(&mut pause.order.at);
    }
    for window in hand.windows.iter_mut() {
        each(&mut window.from);
        each(&mut window.until);
        each(&mut window.order.at);
    }
}
