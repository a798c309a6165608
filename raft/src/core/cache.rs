//! Keeps only the end of the log in memory, and fetches older entries from the disk.
//!
//! An entry leaves the cache only once it is committed and durable, so no truncation or new term changes what a fetch
//! returns. Compaction or a snapshot may overtake a fetch, whose result is then ignored. One fetch runs at a time, and
//! only those who need its entries wait for it.
//!
//! With the cache, neither a lagging follower nor a slow snapshot costs memory. Uncommitted entries can stay in memory
//! because they have their own limit. Fetches do not run in parallel, so that lagging followers cannot take the disk from
//! the leader's writes.

use raft_types::{LogIndex, ServerId, Time};

use super::fetch::{Consumer, Fetch, FetchError, LogDamage, ReadAhead};
use super::message::Entry;
use super::role::RoleState;
use super::state::RaftCore;

/// This many I/O errors in a row count as damage.
const ATTEMPTS_MAX: u32 = 3;

impl RaftCore {
    /// Limits the committed and durable entries in memory to `bytes`. By default, all stay there until they are compacted.
    ///
    /// The driver must then perform each [`RaftCore::next_fetch`], and get the entries to apply from
    /// [`RaftCore::read_committed`].
    pub fn set_cache_limit(&mut self, bytes: usize) {
        self.cache.limit = Some(bytes);
        self.shrink_cache();
    }

    /// Prepares a [rewrite](crate::storage::LogStore::rewrite) of the log from memory. While the cache is pinned, no entry
    /// leaves it, and the uncached ones are [evicted](RaftCore::evict_applied) as soon as they are applied.
    pub(crate) const fn pin_cache(&mut self, is_pinned: bool) {
        self.cache.is_pinned = is_pinned;
    }

    /// The first entry in memory; one after the last if there is none.
    #[must_use]
    pub fn first_cached_index(&self) -> LogIndex {
        self.log.cache_base().index.next()
    }

    /// Like [`RaftCore::entries`], for committed entries that may be only on disk. If it returns none although `from` is
    /// committed and not compacted, call it again after the next fetch.
    pub fn read_committed(
        &mut self,
        consumer: Consumer,
        from: LogIndex,
        through: LogIndex,
        bytes: usize,
    ) -> Vec<Entry> {
        let read_ahead = &mut self.cache.consumers[consumer as usize];
        if self.log.is_uncached(from) {
            let count = usize::try_from(through.ahead_of(from.previous())).unwrap_or(usize::MAX);
            return read_ahead.read(from, count, bytes, self.now);
        }
        *read_ahead = ReadAhead::default();
        self.entries(from, through.min(self.commit), bytes)
    }

    /// The entries for a follower's next append; `None` while they are not in memory.
    pub(super) fn entries_to_send(&mut self, id: &ServerId, from: LogIndex) -> Option<Vec<Entry>> {
        let (count, bytes) = (self.config.append_entries_max, self.config.append_bytes_max);
        if !self.log.is_uncached(from) {
            return Some(self.log.slice(from, self.log.last().index, count, bytes));
        }
        let now = self.now;
        let read_ahead = &mut self.leader_mut()?.followers.get_mut(id)?.read_ahead;
        Some(read_ahead.read(from, count, bytes, now)).filter(|entries| !entries.is_empty())
    }

    /// Returns the read that the driver should start now, if any. Call it after each step and each
    /// [`RaftCore::read_committed`], and pass the result to [`RaftCore::fetched`].
    pub fn next_fetch(&mut self) -> Option<Fetch> {
        let through = self.log.cache_base().index;
        let uncached = self.first_index()..=through;
        if uncached.is_empty()
            || self.cache.in_flight.is_some()
            || self.now < self.cache.retry_at
            || self.storage_failed
        {
            return None;
        }
        let wanted = self.read_aheads().filter_map(|read_ahead| read_ahead.wanted);
        let (_, from) = wanted.filter(|(_, index)| uncached.contains(index)).min()?;
        self.cache.in_flight = Some(Fetch { id: self.take_sequence(), from, through });
        self.cache.started = self.now;
        self.cache.in_flight
    }

    /// Whether a fetch has taken longer than [`disk_stall_limit`](crate::Config::disk_stall_limit). Until it returns, this
    /// server does not lead.
    #[must_use]
    pub(crate) fn is_fetch_stalled(&self) -> bool {
        self.cache.in_flight.is_some() && self.now.since(self.cache.started) > self.config.disk_stall_limit
    }

    /// Takes the result of a fetch: at least its first entry. Call [`RaftCore::step`] next.
    ///
    /// # Errors
    /// The failure shows that the log is damaged. Any other failure is retried, or no longer matters.
    pub fn fetched(&mut self, fetch: Fetch, result: Result<Vec<Entry>, FetchError>) -> Result<(), LogDamage> {
        if self.cache.in_flight.take_if(|current| *current == fetch).is_none()
            || !self.log.is_uncached(fetch.from)
        {
            return Ok(());
        }
        match result {
            Ok(entries) if self.is_result_of(fetch, &entries) => {
                self.read_aheads().for_each(|read_ahead| read_ahead.offer(&entries));
                self.cache.failures = None;
                self.cache.has_fetched = true;
                Ok(())
            }
            Ok(_) => self.on_fetch_failed(fetch.from, FetchError::Corrupt),
            Err(error) => self.on_fetch_failed(fetch.from, error),
        }
    }

    fn is_result_of(&self, fetch: Fetch, entries: &[Entry]) -> bool {
        let is_in_log = |(entry, index): (&Entry, u64)| {
            entry.id.index.0 == index && self.log.term_at(entry.id.index) == Some(entry.id.term)
        };
        entries.last().is_some_and(|entry| entry.id.index <= fetch.through)
            && entries.iter().zip(fetch.from.0..).all(is_in_log)
    }

    fn on_fetch_failed(&mut self, from: LogIndex, error: FetchError) -> Result<(), LogDamage> {
        let earlier = self.cache.failures.filter(|(index, _)| *index == from).map_or(0, |(_, count)| count);
        let count = earlier + u32::from(error == FetchError::Io);
        self.cache.failures = Some((from, count));
        self.cache.retry_at = self.now + self.config.heartbeat_interval;
        if error != FetchError::Corrupt && count < ATTEMPTS_MAX {
            return Ok(());
        }
        if from <= self.included_in_state() {
            self.evict_now(self.included_in_state().min(self.log.cache_base().index));
            return Err(LogDamage::Evicted);
        }
        let is_failed = |(_, index): &mut (Time, LogIndex)| *index == from;
        if self.cache.consumers[Consumer::StateMachine as usize].wanted.take_if(is_failed).is_some() {
            return Err(LogDamage::Fatal);
        }
        // The state machine may already hold the entry. Its reads go first, until it has applied or needs that one.
        self.read_aheads().for_each(|read_ahead| _ = read_ahead.wanted.take_if(is_failed));
        Ok(())
    }

    /// The last entry that the state machine has applied, or gets from a snapshot.
    fn included_in_state(&self) -> LogIndex {
        self.applied.max(self.origin().index)
    }

    fn read_aheads(&mut self) -> impl Iterator<Item = &mut ReadAhead> {
        let followers = match &mut self.role {
            RoleState::Leader(leader) => Some(leader.followers.values_mut()),
            RoleState::Follower | RoleState::Candidate(_) => None,
        };
        self.cache.consumers.iter_mut().chain(followers.into_iter().flatten().map(|it| &mut it.read_ahead))
    }

    /// Sends the entries that were fetched, and enforces the limit.
    pub(super) fn cache_step(&mut self) {
        if std::mem::take(&mut self.cache.has_fetched) {
            self.replicate_to_all();
        }
        if self.cache.is_pinned && self.log.cache_base().index <= self.included_in_state() {
            self.evict_now(self.log.cache_base().index);
        }
        self.shrink_cache();
    }

    fn shrink_cache(&mut self) {
        if let Some(limit) =
            self.cache.limit.filter(|limit| self.log.cached_bytes() > *limit && !self.cache.is_pinned)
        {
            self.log.shrink_cache(self.commit.min(self.writes.durable()), limit);
        }
    }

    pub(super) fn fetch_retry_due(&self) -> Time {
        if self.cache.retry_at > self.now { self.cache.retry_at } else { Time::NEVER }
    }
}
