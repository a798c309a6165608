//! Which members have which state, while the replicas differ. It is part of the control state, so every leader knows it
//! before it decides on a departure.
//!
//! It is stored as the exclusion of a server that does not exist, because release 0.1.4 stops at an unknown command or
//! record. The id is [`PREFIX`] and the groups as JSON, and perhaps [`ACROSS_BUILDS`].
//! The generation is [`GENERATION_MIN`] plus the comparison's log index.

use std::collections::{BTreeMap, BTreeSet};

use raft::{Configuration, LogIndex, ProposeError, ServerId};

use crate::machine::control::fields::ID_BYTES_MAX;
use crate::machine::control::{Control, ControlState};

const PREFIX: &str = "distinct states: ";
const ACROSS_BUILDS: &str = " across builds";
/// Above that of any server, because the exclusion with the lowest generation is the first to be forgotten.
const GENERATION_MIN: u64 = 1 << 63;

/// The members that have each state. A single group has the state that an operator has chosen, and that the others may still
/// have to copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Difference(pub(crate) Vec<BTreeSet<ServerId>>);

impl Difference {
    /// Returns the stored difference, as far as it concerns these members.
    pub(crate) fn load(control: &ControlState, members: &Configuration) -> Self {
        let latest = records(control).max_by_key(|(_, generation)| *generation);
        let mut groups: Vec<BTreeSet<ServerId>> = latest
            .and_then(|(id, _)| serde_json::from_str(id[PREFIX.len()..].trim_end_matches(ACROSS_BUILDS)).ok())
            .unwrap_or_default();
        let was_open = groups.len() > 1;
        for group in &mut groups {
            group.retain(|id| members.all_servers().any(|server| server.id == *id));
        }
        groups.retain(|group| !group.is_empty());
        // A forced removal has given up the other state.
        if was_open && groups.len() == 1 {
            groups.clear();
        }
        Self(groups)
    }

    /// Returns whether the stored difference was found between builds.
    pub(super) fn is_across_builds(control: &ControlState) -> bool {
        records(control)
            .max_by_key(|(_, generation)| *generation)
            .is_some_and(|(id, _)| id.ends_with(ACROSS_BUILDS))
    }

    /// Returns whether an operator has yet to choose a state.
    pub(crate) const fn is_open(&self) -> bool {
        self.0.len() > 1
    }

    /// Returns the difference after a comparison in which the members did not all agree. `states` has the digest of each
    /// member that has sent one, or `None` if its state is about to be replaced.
    pub(super) fn after(&self, states: &BTreeMap<ServerId, Option<u64>>, has_chosen: bool) -> Self {
        let mut by_digest = BTreeMap::<u64, BTreeSet<ServerId>>::new();
        for (id, digest) in states {
            if let Some(digest) = digest {
                by_digest.entry(*digest).or_default().insert(id.clone());
            }
        }
        let mut groups: Vec<_> = by_digest.into_values().collect();
        if has_chosen {
            return Self(groups);
        }
        // Silence ends no difference. A silent member stays with its group, unless that has since taken another's state.
        for earlier in &self.0 {
            let silent: BTreeSet<_> = earlier.iter().filter(|id| !states.contains_key(id)).cloned().collect();
            let had_other_state = |id: &ServerId| self.0.iter().any(|it| it != earlier && it.contains(id));
            match groups.iter_mut().find(|it| !it.is_disjoint(earlier) && !it.iter().any(had_other_state)) {
                Some(group) => group.extend(silent),
                None if silent.is_empty() => {}
                None => groups.push(silent),
            }
        }
        if groups.len() == 1 && self.0.len() != 1 {
            groups.clear();
        }
        groups.sort();
        Self(groups)
    }

    /// Replicates the result of the comparison at `index`, if it is new. Only the leader can.
    pub(super) async fn store(
        &self,
        control: &Control,
        index: LogIndex,
        is_across_builds: bool,
    ) -> Result<(), ProposeError> {
        let (state, generation) = (control.state(), GENERATION_MIN | index.0);
        let id =
            (!self.0.is_empty()).then(|| self.encode() + if is_across_builds { ACROSS_BUILDS } else { "" });
        let latest = records(&state).max_by_key(|(_, generation)| *generation);
        // A later comparison has overtaken this one.
        if latest.is_some_and(|(_, stored)| stored > generation) {
            return Ok(());
        }
        // The new record comes first, so that there is always one.
        if let Some(id) = id.as_deref().filter(|id| latest.is_none_or(|(stored, _)| stored != *id)) {
            control.exclude_server(id, generation).await?;
        }
        for (outdated, _) in records(&state).filter(|(stored, _)| Some(*stored) != id.as_deref()) {
            control.exclude_server(outdated, 0).await?;
        }
        Ok(())
    }

    /// If the members do not all fit, the largest groups lose some. Those that remain keep the state.
    fn encode(&self) -> String {
        let mut groups = self.0.clone();
        loop {
            let id = format!("{PREFIX}{}", serde_json::to_string(&groups).expect("texts are always JSON"));
            if id.len() + ACROSS_BUILDS.len() <= ID_BYTES_MAX {
                return id;
            }
            groups.iter_mut().max_by_key(|group| group.len()).and_then(BTreeSet::pop_last);
            groups.retain(|group| !group.is_empty());
        }
    }
}

fn records(control: &ControlState) -> impl Iterator<Item = (&str, u64)> {
    let exclusions = control.kept_out.iter().map(|(id, generation)| (id.as_str(), *generation));
    exclusions.filter(|(id, generation)| id.starts_with(PREFIX) && *generation >= GENERATION_MIN)
}

#[cfg(test)]
mod tests {
    use raft::Server;

    use super::*;
    use crate::machine::control::ControlCommand;

    /// Each letter is a member, and spaces separate the groups.
    fn difference(text: &str) -> Difference {
        let group = |text: &str| text.chars().map(|id| id.to_string().into()).collect();
        Difference(text.split_whitespace().map(group).collect())
    }

    #[test]
    fn silence_ends_no_difference_and_a_choice_does() {
        // The digests are those of a, b, c and d. `-` is silent, and `x` is about to be rebuilt.
        for (before, digests, has_chosen, expected) in [
            ("", "1122", false, "ab cd"),
            ("", "111-", false, ""),
            ("", "x112", false, "bc d"),
            ("ab cd", "-122", false, "ab cd"),
            ("ab cd", "--22", false, "ab cd"),
            ("ab cd", "-222", false, "a bcd"),
            ("ab cd", "x222", false, ""),
            ("ab cd", "--22", true, "cd"),
            ("a bcd", "1xxx", true, "a"),
            ("a", "11--", false, "ab"),
        ] {
            let responses = ["a", "b", "c", "d"].into_iter().zip(digests.chars()).filter(|it| it.1 != '-');
            let states =
                responses.map(|(id, digest)| (id.into(), digest.to_digit(10).map(u64::from))).collect();
            assert_eq!(
                difference(before).after(&states, has_chosen),
                difference(expected),
                "{before}: {digests}"
            );
        }
    }

    #[test]
    fn record_of_a_large_cluster_has_every_state_and_survives_a_snapshot() {
        let ids: Vec<ServerId> = (0..100).map(|number| format!("{number:036}").into()).collect();
        let members =
            Configuration::new(ids.iter().map(|id| Server::voter(id.clone(), id.as_str())).collect());
        let difference = Difference([&ids[..99], &ids[99..]].map(|it| it.iter().cloned().collect()).into());
        let command = ControlCommand::KeepOut { id: difference.encode(), life: GENERATION_MIN };
        let (mut state, mut restored) = (ControlState::default(), ControlState::default());
        state.apply(1, ControlCommand::decode(&command.encode()).expect("a command"));
        for record in state.records() {
            restored.restore_record(&record).expect("a record");
        }
        let Difference(groups) = Difference::load(&restored, &members);
        assert!(groups[0].len() > 20 && groups[1] == difference.0[1], "{groups:?}");
    }
}
