//! The commands of the simulated state machine: put, compare-and-set and delete on a few shared registers.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::linearizable::history::{apply, is_valid_output};
use crate::linearizable::{Action, Key, Output, Value};

/// The registers of one state machine. Empty registers are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registers(BTreeMap<Key, Value>);

impl FromIterator<(Key, Value)> for Registers {
    fn from_iter<I: IntoIterator<Item = (Key, Value)>>(values: I) -> Self {
        Self(values.into_iter().collect())
    }
}

impl Registers {
    /// The value of a register.
    #[must_use]
    pub fn get(&self, key: Key) -> Option<Value> {
        self.0.get(&key).copied()
    }

    /// The non-empty registers and their values.
    pub fn iter(&self) -> impl Iterator<Item = (Key, Value)> {
        self.0.iter().map(|(key, value)| (*key, *value))
    }

    /// Applies an action and returns the client's response.
    pub fn apply(&mut self, key: Key, action: Action) -> Output {
        let current = self.get(key);
        match apply(action, current) {
            Some(value) => self.0.insert(key, value),
            None => self.0.remove(&key),
        };
        let possible = [Output::Done, Output::Found(current), Output::Swapped(true), Output::Swapped(false)];
        let response = possible.into_iter().find(|candidate| is_valid_output(action, current, *candidate));
        response.expect("every action has a response")
    }
}

/// Encodes a command: its unique value (which is also what it writes), the action, and padding.
#[must_use]
pub fn encode(value: Value, key: Key, action: Action, padding: usize) -> Bytes {
    let (kind, expected) = match action {
        Action::Put(_) => (1_u8, 0),
        Action::CompareAndSet(Some(expected), _) => (2, expected),
        Action::CompareAndSet(None, _) => (3, 0),
        Action::Delete => (4, 0),
        Action::Get => (0, 0),
    };
    let mut data = value.to_le_bytes().to_vec();
    data.push(kind);
    data.extend(key.to_le_bytes());
    data.extend(expected.to_le_bytes());
    data.resize(data.len() + padding, 7);
    data.into()
}

/// Decodes the key and action of a command; `None` if it is malformed.
#[must_use]
pub fn decode(data: &[u8]) -> Option<(Key, Action)> {
    let value = u64::from_le_bytes(*data.first_chunk()?);
    let kind = *data.get(8)?;
    let key = u32::from_le_bytes(*data.get(9..)?.first_chunk()?);
    let expected = u64::from_le_bytes(*data.get(13..)?.first_chunk()?);
    let action = match kind {
        1 => Action::Put(value),
        2 => Action::CompareAndSet(Some(expected), value),
        3 => Action::CompareAndSet(None, value),
        4 => Action::Delete,
        _ => return None,
    };
    Some((key, action))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn actions_round_trip_through_encoding() {
        for action in [
            Action::Put(7),
            Action::CompareAndSet(Some(3), 7),
            Action::CompareAndSet(None, 7),
            Action::Delete,
        ] {
            assert_eq!(decode(&encode(7, 5, action, 11)), Some((5, action)));
        }
        assert_eq!(decode(&encode(7, 5, Action::Get, 0)), None);
        assert_eq!(decode(b"short"), None);
    }

    #[test]
    fn registers_apply_put_cas_and_delete() {
        let mut registers = Registers::default();
        assert_eq!(registers.apply(1, Action::CompareAndSet(None, 2)), Output::Swapped(true));
        assert_eq!(registers.apply(1, Action::CompareAndSet(None, 3)), Output::Swapped(false));
        assert_eq!(registers.get(1), Some(2));
        assert_eq!(registers.apply(1, Action::Delete), Output::Done);
        assert_eq!(registers.get(1), None);
        assert_eq!(registers.apply(1, Action::Put(4)), Output::Done);
        assert_eq!((registers.get(1), registers.get(2)), (Some(4), None));
    }
}
