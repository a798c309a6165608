//! Judges what clients of many keys see, while they see it: what it remembers does not grow with the time that this takes.
//!
//! Each key has one writer, which numbers its writes and has each replace the very one that it saw last. So whatever comes late
//! comes too late, and the numbers of a key never go back.

use std::collections::BTreeMap;
use std::fmt::{Display, Formatter};
use std::time::SystemTime;

/// How many complaints are worth reading.
const COMPLAINTS_MAX: usize = 20;

/// Which server said something, and when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Said {
    pub(crate) server: usize,
    pub(crate) at: SystemTime,
}

impl Display for Said {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        write!(f, "n{} at {}", self.server + 1, humantime::format_rfc3339_millis(self.at))
    }
}

/// How a write ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Acknowledged,
    /// It was not done and never will be.
    Refused,
    Unknown,
}

/// What a read promises.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// Everything that was acknowledged before it.
    Fresh,
    /// What one server holds, which never goes back in one life of that server.
    Own { life: u64 },
}

/// A write that is there, and who said so.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Known {
    number: u64,
    by: Option<(&'static str, Said)>,
}

#[derive(Debug, Default)]
struct Register {
    begun: u64,
    known: Known,
    refused: BTreeMap<u64, Said>,
    /// The newest write that any read found.
    found: Known,
    /// What each server showed in its present life.
    own: BTreeMap<usize, (u64, Known)>,
}

#[derive(Debug, Default)]
pub(crate) struct Judge {
    registers: BTreeMap<String, Register>,
    /// The key of the last write that was acknowledged.
    newest: String,
    complaints: Vec<String>,
}

/// What the writer of this key stores with its write of this number.
pub(crate) fn value(key: &str, number: u64) -> String {
    format!("{key} {number}")
}

impl Judge {
    /// A write begins and gets its number.
    pub(crate) fn write_begins(&mut self, key: &str) -> u64 {
        let register = self.registers.entry(key.to_owned()).or_default();
        register.begun += 1;
        register.begun
    }

    pub(crate) fn write_ends(&mut self, key: &str, number: u64, outcome: Outcome, said: Said) {
        let register = self.registers.entry(key.to_owned()).or_default();
        match outcome {
            Outcome::Acknowledged => {
                register.known = Known { number, by: Some(("acknowledged", said)) };
                key.clone_into(&mut self.newest);
            }
            Outcome::Refused => {
                register.refused.insert(number, said);
                if let Known { number: found, by: Some((_, reader)) } = register.found
                    && found == number
                {
                    self.complain(format!("{key} = {number} was refused by {said}, but read from {reader}"));
                }
            }
            Outcome::Unknown => {}
        }
    }

    /// What a read that begins now must find at least.
    pub(crate) fn read_begins(&self, key: &str, reading: Reading, server: usize) -> Known {
        let Some(register) = self.registers.get(key) else { return Known::default() };
        match reading {
            Reading::Fresh => register.known,
            Reading::Own { life } => match register.own.get(&server) {
                Some((shown, known)) if *shown == life => *known,
                _ => Known::default(),
            },
        }
    }

    /// Judges what a read found: a value, or none.
    pub(crate) fn read_ends(
        &mut self,
        key: &str,
        reading: Reading,
        least: Known,
        found: Option<&str>,
        said: Said,
    ) {
        let Some(number) = self.number(key, found, said) else { return };
        let register = self.registers.entry(key.to_owned()).or_default();
        let known = Known { number, by: Some(("read", said)) };
        if number > register.found.number {
            register.found = known;
        }
        match reading {
            Reading::Fresh if number > register.known.number => register.known = known,
            Reading::Fresh => {}
            Reading::Own { life } => {
                let (shown, own) = register.own.entry(said.server).or_default();
                if *shown != life || number > own.number {
                    (*shown, *own) = (life, known);
                }
            }
        }
        if let Known { number: wanted, by: Some((how, before)) } = least
            && number < wanted
        {
            self.complain(format!(
                "{key} = {wanted}, {how} by {before}, was {number} for {said} ({reading:?})"
            ));
        }
    }

    /// Judges all that one server holds once nobody writes any more and it has applied everything: the last acknowledged write of
    /// each key, nothing else.
    pub(crate) fn ends(&mut self, held: &BTreeMap<String, String>, said: Said) {
        let last: Vec<(String, Known)> =
            self.registers.iter().map(|(key, register)| (key.clone(), register.known)).collect();
        for (key, known) in last {
            let found = held.get(&key).map(String::as_str);
            let Some(number) = self.number(&key, found, said) else { continue };
            if let Some((how, by)) = known.by.filter(|_| number != known.number) {
                let wanted = known.number;
                self.complain(format!("{key} = {wanted}, {how} by {by}, is {number} in the end by {said}"));
            }
        }
        let strange: Vec<&String> = held.keys().filter(|key| !self.registers.contains_key(*key)).collect();
        for key in strange {
            self.complain(format!("{key} was never written, but read from {said}"));
        }
    }

    /// The number of the write that a value is of, 0 for none; nothing if nobody can have written that.
    fn number(&mut self, key: &str, found: Option<&str>, said: Said) -> Option<u64> {
        let Some(text) = found else { return Some(0) };
        let register = self.registers.get(key);
        let number = text.strip_prefix(key).and_then(|rest| rest.strip_prefix(' ')?.parse().ok());
        let Some(number) =
            number.filter(|number| register.is_some_and(|own| (1..=own.begun).contains(number)))
        else {
            self.complain(format!("{key} = {text:?} was never written, but read from {said}"));
            return None;
        };
        if let Some(by) = register.and_then(|register| register.refused.get(&number)) {
            let complaint = format!("{key} = {number} was refused by {by}, but read from {said}");
            self.complain(complaint);
        }
        Some(number)
    }

    pub(crate) fn complain(&mut self, complaint: String) {
        if self.complaints.len() < COMPLAINTS_MAX {
            self.complaints.push(complaint);
        }
    }

    /// The key of the last write that was acknowledged, if any was.
    pub(crate) fn newest(&self) -> Option<&str> {
        (!self.newest.is_empty()).then_some(self.newest.as_str())
    }

    /// What was wrong; the first of it, where there was much.
    pub(crate) fn complaints(self) -> Vec<String> {
        self.complaints
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const KEY: &str = "soak/1/2";

    fn said(server: usize, second: u64) -> Said {
        Said { server, at: SystemTime::UNIX_EPOCH + Duration::from_secs(second) }
    }

    /// A history in which so many writes were acknowledged by the first server, one a second.
    fn written(writes: u64) -> Judge {
        let mut judge = Judge::default();
        for second in 1..=writes {
            let number = judge.write_begins(KEY);
            judge.write_ends(KEY, number, Outcome::Acknowledged, said(0, second));
        }
        judge
    }

    fn read(judge: &mut Judge, reading: Reading, number: u64, said: Said) {
        let least = judge.read_begins(KEY, reading, said.server);
        judge.read_ends(KEY, reading, least, Some(&value(KEY, number)), said);
    }

    fn held(number: u64) -> BTreeMap<String, String> {
        BTreeMap::from([(KEY.to_owned(), value(KEY, number))])
    }

    fn complaint(judge: Judge) -> String {
        let complaints = judge.complaints();
        assert_eq!(complaints.len(), 1, "{complaints:?}");
        complaints.concat()
    }

    #[test]
    fn what_is_as_promised_is_no_reason_to_complain() {
        let mut judge = written(3);
        read(&mut judge, Reading::Fresh, 3, said(1, 4));
        // Its own state may be old.
        read(&mut judge, Reading::Own { life: 0 }, 1, said(2, 5));
        read(&mut judge, Reading::Own { life: 0 }, 2, said(2, 6));
        // In another life it may be older.
        read(&mut judge, Reading::Own { life: 1 }, 1, said(2, 7));
        // A read that began before a write may miss it.
        let least = judge.read_begins(KEY, Reading::Fresh, 0);
        let number = judge.write_begins(KEY);
        judge.write_ends(KEY, number, Outcome::Acknowledged, said(0, 8));
        judge.read_ends(KEY, Reading::Fresh, least, Some(&value(KEY, 3)), said(0, 9));
        // Nobody knows whether this is done, until somebody reads it.
        let number = judge.write_begins(KEY);
        judge.write_ends(KEY, number, Outcome::Unknown, said(0, 10));
        read(&mut judge, Reading::Fresh, 4, said(0, 11));
        read(&mut judge, Reading::Fresh, 5, said(0, 12));
        judge.ends(&held(5), said(2, 13));
        assert_eq!(judge.complaints(), Vec::<String>::new());
    }

    #[test]
    fn an_acknowledged_write_that_one_server_lacks_in_the_end_is_noticed() {
        let mut judge = written(3);
        judge.ends(&held(3), said(0, 9));
        judge.ends(&held(2), said(1, 9));
        assert_eq!(
            complaint(judge),
            "soak/1/2 = 3, acknowledged by n1 at 1970-01-01T00:00:03.000Z, is 2 in the end by n2 at 1970-01-01T00:00:09.000Z"
        );
        let mut judge = written(1);
        judge.ends(&BTreeMap::new(), said(2, 9));
        assert!(complaint(judge).contains("is 0 in the end by n3"));
    }

    #[test]
    fn a_read_that_misses_an_acknowledged_write_is_noticed() {
        let mut judge = written(3);
        read(&mut judge, Reading::Fresh, 2, said(1, 4));
        assert_eq!(
            complaint(judge),
            "soak/1/2 = 3, acknowledged by n1 at 1970-01-01T00:00:03.000Z, was 2 for n2 at 1970-01-01T00:00:04.000Z (Fresh)"
        );
    }

    #[test]
    fn a_key_that_goes_back_is_noticed() {
        let mut judge = written(1);
        let number = judge.write_begins(KEY);
        judge.write_ends(KEY, number, Outcome::Unknown, said(0, 2));
        read(&mut judge, Reading::Fresh, 2, said(1, 3));
        read(&mut judge, Reading::Fresh, 1, said(2, 4));
        assert!(complaint(judge).contains("= 2, read by n2"));

        let mut judge = written(3);
        read(&mut judge, Reading::Own { life: 4 }, 2, said(1, 3));
        read(&mut judge, Reading::Own { life: 4 }, 1, said(1, 4));
        assert!(complaint(judge).contains("was 1 for n2"));
    }

    #[test]
    fn a_refused_write_that_is_there_is_noticed() {
        let refuse = |judge: &mut Judge| {
            let number = judge.write_begins(KEY);
            judge.write_ends(KEY, number, Outcome::Refused, said(0, 2));
        };
        let mut judge = written(1);
        refuse(&mut judge);
        read(&mut judge, Reading::Fresh, 2, said(1, 3));
        assert!(complaint(judge).contains("= 2 was refused by n1"));

        // Somebody read it before it was refused.
        let mut judge = written(1);
        let number = judge.write_begins(KEY);
        read(&mut judge, Reading::Fresh, number, said(1, 3));
        judge.write_ends(KEY, number, Outcome::Refused, said(0, 4));
        assert!(complaint(judge).contains("= 2 was refused by n1"));
    }

    #[test]
    fn a_value_that_nobody_wrote_is_noticed() {
        for strange in [value(KEY, 9), value("soak/1/3", 1), "soak/1/2".to_owned()] {
            let mut judge = written(1);
            let least = judge.read_begins(KEY, Reading::Fresh, 0);
            judge.read_ends(KEY, Reading::Fresh, least, Some(&strange), said(0, 2));
            assert!(complaint(judge).contains("was never written"), "{strange}");
        }
    }
}
