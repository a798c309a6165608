//! Proposals that the core cannot accept yet.

use std::collections::VecDeque;

use raft_types::Time;

use crate::driver::queues::{Command, Piece};
use crate::error::ProposeError;

/// Proposals that arrived during a leadership transfer, held until the next leader is known.
#[derive(Default)]
pub(in crate::driver) struct HeldBack {
    pub(in crate::driver) commands: Vec<Command>,
    pub(in crate::driver) bytes: usize,
    /// The deadline for learning the next leader.
    pub(in crate::driver) until: Time,
}

impl HeldBack {
    /// Fails all of them as stopped and not applied.
    pub(in crate::driver) fn reject_as_stopped(&mut self) {
        std::mem::take(&mut self.commands).into_iter().for_each(Command::reject_as_stopped);
    }
}

/// Pieces that wait for capacity in the leader's log, oldest first.
#[derive(Default)]
pub(in crate::driver) struct Backlog {
    pub(in crate::driver) pieces: VecDeque<Piece>,
    /// When they are refused, unless one is appended before.
    pub(in crate::driver) deadline: Time,
}

impl Backlog {
    pub(in crate::driver) fn wake(&self) -> Time {
        if self.pieces.is_empty() { Time::NEVER } else { self.deadline }
    }

    pub(in crate::driver) fn refuse(&mut self, error: &ProposeError) {
        self.pieces.drain(..).for_each(|piece| piece.refuse(error));
    }
}
