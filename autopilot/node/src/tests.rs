//! The state machine of this crate's unit tests.

use crate::machine::Replicated;

#[derive(Default, serde::Serialize, serde::Deserialize)]
pub(crate) struct Counter(pub(crate) u64);

impl Replicated for Counter {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}
