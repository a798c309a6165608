//! Proposals that the core cannot accept yet.

use std::collections::VecDeque;

use raft_types::Time;

use crate::driver::queues::{Chunk, Command};
use crate::error::ProposeError;

/// Proposals that arrived during a leadership transfer, held until the next leader is known.
#[derive(Default)]
pub(in crate::driver) struct Deferred {
    pub(in crate::driver) commands: Vec<Command>,
    pub(in crate::driver) bytes: usize,
    /// The deadline for learning the next leader.
    pub(in crate::driver) until: Time,
}

impl Deferred {
    /// Fails all of them as stopped and not applied.
    pub(in crate::driver) fn reject_as_stopped(&mut self) {
        std::mem::take(&mut self.commands).into_iter().for_each(Command::reject_as_stopped);
    }
}

/// Chunks that wait for capacity in the leader's log, oldest first.
#[derive(Default)]
pub(in crate::driver) struct Backlog {
    pub(in crate::driver) chunks: VecDeque<Chunk>,
    /// When the chunks are refused, unless one is appended before then.
    pub(in crate::driver) deadline: Time,
}

impl Backlog {
    pub(in crate::driver) fn next_wake(&self) -> Time {
        if self.chunks.is_empty() { Time::NEVER } else { self.deadline }
    }

    pub(in crate::driver) fn refuse(&mut self, error: &ProposeError) {
        self.chunks.drain(..).for_each(|chunk| chunk.refuse(error));
    }
}
