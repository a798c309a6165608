//! An online consistency checker for many keys, whose memory does not grow with the length of the run.
//!
//! Each key has one writer, which numbers its writes and makes each conditional on the value it last read. A delayed
//! write therefore fails, and the numbers of a key never decrease.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter};
use std::time::SystemTime;

/// The maximum number of violations to record.
const VIOLATIONS_MAX: usize = 20;

/// The server that sent a response, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Source {
    pub(crate) server: usize,
    pub(crate) at: SystemTime,
}

impl Display for Source {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "n{} at {}", self.server + 1, humantime::format_rfc3339_millis(self.at))
    }
}

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Acknowledged,
    /// It was not applied and never will be.
    Refused,
    Unknown,
}

/// The consistency of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Consistency {
    /// Sees every write acknowledged before it.
    Linearizable,
    /// Sees one server's local state, which never goes backwards within a generation (between two restarts).
    Local { generation: u64 },
}

/// A write that is known to be applied, and the response that showed it.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KnownWrite {
    number: u64,
    proof: Option<(&'static str, Source)>,
}

#[derive(Debug, Default)]
struct Register {
    /// The number of writes started so far.
    started: u64,
    /// The newest write that was acknowledged or returned by a linearizable read.
    committed: KnownWrite,
    refused: BTreeMap<u64, Source>,
    /// The newest write that any read returned.
    newest_read: KnownWrite,
    /// The newest write that each server returned locally, with the generation of its process.
    local: BTreeMap<usize, (u64, KnownWrite)>,
}

#[derive(Debug, Default)]
pub(crate) struct Checker {
    registers: BTreeMap<String, Register>,
    /// The key of the last acknowledged write.
    newest: String,
    violations: Vec<String>,
}

/// Returns the value of a key's write with this number.
pub(crate) fn value(key: &str, number: u64) -> String {
    format!("{key} {number}")
}

impl Checker {
    /// Starts a write and returns its number.
    pub(crate) fn begin_write(&mut self, key: &str) -> u64 {
        let register = self.registers.entry(key.to_owned()).or_default();
        register.started += 1;
        register.started
    }

    pub(crate) fn end_write(&mut self, key: &str, number: u64, outcome: Outcome, source: Source) {
        let register = self.registers.entry(key.to_owned()).or_default();
        match outcome {
            Outcome::Acknowledged => {
                register.committed = KnownWrite { number, proof: Some(("acknowledged", source)) };
                key.clone_into(&mut self.newest);
            }
            Outcome::Refused => {
                register.refused.insert(number, source);
                if let KnownWrite { number: found, proof: Some((_, reader)) } = register.newest_read
                    && found == number
                {
                    self.report_violation(format!(
                        "{key} = {number} was refused by {source}, but read from {reader}"
                    ));
                }
            }
            Outcome::Unknown => {}
        }
    }

    /// Returns the oldest write that a read starting now may return.
    pub(crate) fn begin_read(&self, key: &str, consistency: Consistency, server: usize) -> KnownWrite {
        let Some(register) = self.registers.get(key) else { return KnownWrite::default() };
        match consistency {
            Consistency::Linearizable => register.committed,
            Consistency::Local { generation } => match register.local.get(&server) {
                Some((local_generation, known)) if *local_generation == generation => *known,
                _ => KnownWrite::default(),
            },
        }
    }

    /// Checks the result of a read.
    pub(crate) fn end_read(
        &mut self,
        key: &str,
        consistency: Consistency,
        minimum: KnownWrite,
        found: Option<&str>,
        source: Source,
    ) {
        let Some(number) = self.number(key, found, source) else { return };
        let register = self.registers.entry(key.to_owned()).or_default();
        let known = KnownWrite { number, proof: Some(("read", source)) };
        if number > register.newest_read.number {
            register.newest_read = known;
        }
        match consistency {
            Consistency::Linearizable if number > register.committed.number => register.committed = known,
            Consistency::Linearizable => {}
            Consistency::Local { generation } => {
                let (local_generation, local) = register.local.entry(source.server).or_default();
                if *local_generation != generation || number > local.number {
                    (*local_generation, *local) = (generation, known);
                }
            }
        }
        if let KnownWrite { number: expected, proof: Some((operation, before)) } = minimum
            && number < expected
        {
            self.report_violation(format!(
                "{key} = {expected}, {operation} by {before}, was {number} for {source} ({consistency:?})"
            ));
        }
    }

    /// Checks a server's final state, after all writes have ended and been applied. It must hold exactly the last
    /// acknowledged write of each key.
    pub(crate) fn check_final_state(&mut self, state: &BTreeMap<String, String>, source: Source) {
        let last: Vec<(String, KnownWrite)> =
            self.registers.iter().map(|(key, register)| (key.clone(), register.committed)).collect();
        for (key, known) in last {
            let found = state.get(&key).map(String::as_str);
            let Some(number) = self.number(&key, found, source) else { continue };
            if let Some((operation, by)) = known.proof.filter(|_| number != known.number) {
                let expected = known.number;
                self.report_violation(format!(
                    "{key} = {expected}, {operation} by {by}, is {number} in the end by {source}"
                ));
            }
        }
        let unexpected: Vec<&String> =
            state.keys().filter(|key| !self.registers.contains_key(*key)).collect();
        for key in unexpected {
            self.report_violation(format!("{key} was never written, but read from {source}"));
        }
    }

    /// Returns the write number of a value, or 0 for a missing key. For a value that was never written, reports a
    /// violation and returns `None`.
    fn number(&mut self, key: &str, found: Option<&str>, source: Source) -> Option<u64> {
        let Some(text) = found else { return Some(0) };
        let register = self.registers.get(key);
        let number = text.strip_prefix(key).and_then(|rest| rest.strip_prefix(' ')?.parse().ok());
        let Some(number) =
            number.filter(|number| register.is_some_and(|register| (1..=register.started).contains(number)))
        else {
            self.report_violation(format!("{key} = {text:?} was never written, but read from {source}"));
            return None;
        };
        if let Some(by) = register.and_then(|register| register.refused.get(&number)) {
            let violation = format!("{key} = {number} was refused by {by}, but read from {source}");
            self.report_violation(violation);
        }
        Some(number)
    }

    pub(crate) fn report_violation(&mut self, violation: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(violation);
        }
    }

    /// Returns the key of the last acknowledged write, if any.
    pub(crate) fn newest(&self) -> Option<&str> {
        (!self.newest.is_empty()).then_some(self.newest.as_str())
    }

    /// Returns the first violations, up to [`VIOLATIONS_MAX`].
    pub(crate) fn violations(self) -> Vec<String> {
        self.violations
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const KEY: &str = "soak/1/2";

    fn source(server: usize, second: u64) -> Source {
        Source { server, at: SystemTime::UNIX_EPOCH + Duration::from_secs(second) }
    }

    /// Returns a checker after this many writes, acknowledged by the first server one per second.
    fn after_writes(writes: u64) -> Checker {
        let mut checker = Checker::default();
        for second in 1..=writes {
            let number = checker.begin_write(KEY);
            checker.end_write(KEY, number, Outcome::Acknowledged, source(0, second));
        }
        checker
    }

    fn read(checker: &mut Checker, consistency: Consistency, number: u64, source: Source) {
        let minimum = checker.begin_read(KEY, consistency, source.server);
        checker.end_read(KEY, consistency, minimum, Some(&value(KEY, number)), source);
    }

    fn state(number: u64) -> BTreeMap<String, String> {
        BTreeMap::from([(KEY.to_owned(), value(KEY, number))])
    }

    fn violation(checker: Checker) -> String {
        let violations = checker.violations();
        assert_eq!(violations.len(), 1, "{violations:?}");
        violations.concat()
    }

    #[test]
    fn consistent_history_has_no_violations() {
        let mut checker = after_writes(3);
        read(&mut checker, Consistency::Linearizable, 3, source(1, 4));
        // A local read may be stale.
        read(&mut checker, Consistency::Local { generation: 0 }, 1, source(2, 5));
        read(&mut checker, Consistency::Local { generation: 0 }, 2, source(2, 6));
        // After a restart it may be older still.
        read(&mut checker, Consistency::Local { generation: 1 }, 1, source(2, 7));
        // A read that began before a write may miss it.
        let minimum = checker.begin_read(KEY, Consistency::Linearizable, 0);
        let number = checker.begin_write(KEY);
        checker.end_write(KEY, number, Outcome::Acknowledged, source(0, 8));
        checker.end_read(KEY, Consistency::Linearizable, minimum, Some(&value(KEY, 3)), source(0, 9));
        // The outcome of this write is unknown until a read returns it.
        let number = checker.begin_write(KEY);
        checker.end_write(KEY, number, Outcome::Unknown, source(0, 10));
        read(&mut checker, Consistency::Linearizable, 4, source(0, 11));
        read(&mut checker, Consistency::Linearizable, 5, source(0, 12));
        checker.check_final_state(&state(5), source(2, 13));
        assert_eq!(checker.violations(), Vec::<String>::new());
    }

    #[test]
    fn lost_acknowledged_write_is_detected() {
        let mut checker = after_writes(3);
        checker.check_final_state(&state(3), source(0, 9));
        checker.check_final_state(&state(2), source(1, 9));
        assert_eq!(
            violation(checker),
            "soak/1/2 = 3, acknowledged by n1 at 1970-01-01T00:00:03.000Z, is 2 in the end by n2 at 1970-01-01T00:00:09.000Z"
        );
        let mut checker = after_writes(1);
        checker.check_final_state(&BTreeMap::new(), source(2, 9));
        assert!(violation(checker).contains("is 0 in the end by n3"));
    }

    #[test]
    fn read_that_misses_acknowledged_write_is_detected() {
        let mut checker = after_writes(3);
        read(&mut checker, Consistency::Linearizable, 2, source(1, 4));
        assert_eq!(
            violation(checker),
            "soak/1/2 = 3, acknowledged by n1 at 1970-01-01T00:00:03.000Z, was 2 for n2 at 1970-01-01T00:00:04.000Z (Linearizable)"
        );
    }

    #[test]
    fn non_monotonic_read_is_detected() {
        let mut checker = after_writes(1);
        let number = checker.begin_write(KEY);
        checker.end_write(KEY, number, Outcome::Unknown, source(0, 2));
        read(&mut checker, Consistency::Linearizable, 2, source(1, 3));
        read(&mut checker, Consistency::Linearizable, 1, source(2, 4));
        assert!(violation(checker).contains("= 2, read by n2"));

        let mut checker = after_writes(3);
        read(&mut checker, Consistency::Local { generation: 4 }, 2, source(1, 3));
        read(&mut checker, Consistency::Local { generation: 4 }, 1, source(1, 4));
        assert!(violation(checker).contains("was 1 for n2"));
    }

    #[test]
    fn applied_refused_write_is_detected() {
        let refuse = |checker: &mut Checker| {
            let number = checker.begin_write(KEY);
            checker.end_write(KEY, number, Outcome::Refused, source(0, 2));
        };
        let mut checker = after_writes(1);
        refuse(&mut checker);
        read(&mut checker, Consistency::Linearizable, 2, source(1, 3));
        assert!(violation(checker).contains("= 2 was refused by n1"));

        // A read returned it before it was refused.
        let mut checker = after_writes(1);
        let number = checker.begin_write(KEY);
        read(&mut checker, Consistency::Linearizable, number, source(1, 3));
        checker.end_write(KEY, number, Outcome::Refused, source(0, 4));
        assert!(violation(checker).contains("= 2 was refused by n1"));
    }

    #[test]
    fn unwritten_value_is_detected() {
        for unexpected in [value(KEY, 9), value("soak/1/3", 1), "soak/1/2".to_owned()] {
            let mut checker = after_writes(1);
            let minimum = checker.begin_read(KEY, Consistency::Linearizable, 0);
            checker.end_read(KEY, Consistency::Linearizable, minimum, Some(&unexpected), source(0, 2));
            assert!(violation(checker).contains("was never written"), "{unexpected}");
        }
    }
}
