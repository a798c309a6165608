//! Client operations, as the clients observed them.

use std::fmt;

/// The key of a register.
pub type Key = u32;

/// A written value. The check is most sensitive if every write in a history has a unique value.
pub type Value = u64;

/// What a client requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Writes the value.
    Put(Value),
    /// Reads the value.
    Get,
    /// Writes the second value if the key holds the first; `None` expects an absent key.
    CompareAndSet(Option<Value>, Value),
    /// Deletes the key.
    Delete,
}

/// What an operation returned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Output {
    /// The write or deletion succeeded.
    Done,
    /// The value that was read.
    Found(Option<Value>),
    /// Whether the compare-and-set wrote its value.
    Swapped(bool),
}

/// How an operation ended for its client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// It returned this output at this time.
    Returned(u64, Output),
    /// It failed with an error that guarantees that it has no effect.
    Refused,
    /// It never returned, or failed without that guarantee. It may take effect once at any later time, or never.
    Unknown,
}

/// One operation of one client. All times come from one monotonic clock, in any unit. An operation that returns at the
/// exact time at which another is invoked is concurrent with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// The client, for display only.
    pub client: u32,
    /// The register that it operates on.
    pub key: Key,
    /// What the client asked for.
    pub action: Action,
    /// When it was sent.
    pub invoked: u64,
    /// How it ended.
    pub end: End,
}

impl Operation {
    /// When it returned; `None` if it did not.
    #[must_use]
    pub const fn returned_at(&self) -> Option<u64> {
        match self.end {
            End::Returned(at, _) => Some(at),
            End::Refused | End::Unknown => None,
        }
    }

    /// Whether it definitely changed nothing: a read, a failed compare-and-set or a refused operation.
    #[must_use]
    pub const fn changes_nothing(&self) -> bool {
        matches!(self.action, Action::Get)
            || matches!(self.end, End::Refused | End::Returned(_, Output::Swapped(false)))
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { client, key, invoked, .. } = self;
        write!(f, "{invoked}..")?;
        if let Some(at) = self.returned_at() {
            write!(f, "{at}")?;
        }
        write!(f, " client {client} key {key} ")?;
        match self.action {
            Action::Put(value) => write!(f, "put {value}")?,
            Action::Get => write!(f, "get")?,
            Action::CompareAndSet(expected, value) => write!(f, "cas {} to {value}", DisplayValue(expected))?,
            Action::Delete => write!(f, "delete")?,
        }
        match self.end {
            End::Returned(_, Output::Done) => f.write_str(": done"),
            End::Returned(_, Output::Found(value)) => write!(f, ": {}", DisplayValue(value)),
            End::Returned(_, Output::Swapped(swapped)) => write!(f, ": {swapped}"),
            End::Refused => f.write_str(": refused"),
            End::Unknown => f.write_str(": unknown"),
        }
    }
}

struct DisplayValue(Option<Value>);

impl fmt::Display for DisplayValue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(value) => write!(f, "{value}"),
            None => f.write_str("absent"),
        }
    }
}

/// A key's value after an action.
#[must_use]
pub fn apply(action: Action, current: Option<Value>) -> Option<Value> {
    match action {
        Action::Put(value) => Some(value),
        Action::Get => current,
        Action::CompareAndSet(expected, value) => {
            if current == expected {
                Some(value)
            } else {
                current
            }
        }
        Action::Delete => None,
    }
}

/// Whether an action on a key with the `current` value returns this output.
#[must_use]
pub fn is_valid_output(action: Action, current: Option<Value>, output: Output) -> bool {
    match (action, output) {
        (Action::Put(_) | Action::Delete, Output::Done) => true,
        (Action::Get, Output::Found(found)) => found == current,
        (Action::CompareAndSet(expected, _), Output::Swapped(swapped)) => swapped == (current == expected),
        (_, Output::Done | Output::Found(_) | Output::Swapped(_)) => false,
    }
}
