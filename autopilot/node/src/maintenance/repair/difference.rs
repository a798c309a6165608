//! Which members have which state, while the replicas differ. It is part of the control state, so every leader knows it
//! before it decides on a departure.
//!
//! It is a [note](crate::machine::control::notes) whose text is [`PREFIX`], the groups as JSON, and perhaps a suffix for its [`Origin`]. Its
//! number is the comparison's log index.

use std::collections::{BTreeMap, BTreeSet};

use raft::{Configuration, LogIndex, ProposeError, ServerId};

use crate::config::application::Application;
use crate::machine::control::fields::ID_BYTES_MAX;
use crate::machine::control::{Control, ControlState, notes};

const PREFIX: &str = "distinct states: ";
const AFTER_DEPLOY: &str = " across builds";
/// Release 0.1.6 takes the first space for a part of the JSON.
const EXACT: &str = "  across builds";

/// What may have caused a difference.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    Damage,
    /// No majority may settle it.
    Deploy,
    /// Like `Deploy`, if the digests of a state in memory had its default values, as those of release 0.1.6 do.
    DeployOrNewField,
}

/// The members that have each state. A single group has the state that an operator has chosen, and that the others may still
/// have to copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Difference(pub(crate) Vec<BTreeSet<ServerId>>);

impl Difference {
    /// Returns the stored difference, as far as it concerns these members.
    pub(crate) fn load(control: &ControlState, members: &Configuration) -> Self {
        let latest = notes::latest(control, PREFIX);
        let mut groups: Vec<BTreeSet<ServerId>> = latest
            .and_then(|(id, _)| serde_json::from_str(id[PREFIX.len()..].trim_end_matches(AFTER_DEPLOY)).ok())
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

    pub(super) fn origin(control: &ControlState, application: &Application) -> Origin {
        match notes::latest(control, PREFIX) {
            Some((text, _)) if !text.ends_with(AFTER_DEPLOY) => Origin::Damage,
            Some((text, _)) if !text.ends_with(EXACT) && application.is_typed_in_memory() => {
                Origin::DeployOrNewField
            }
            Some(_) => Origin::Deploy,
            None => Origin::Damage,
        }
    }

    /// Returns whether the last server with each state must stay a member. A new field must not need an operator.
    pub(crate) fn holds_servers(control: &ControlState, application: &Application) -> bool {
        Self::origin(control, application) != Origin::DeployOrNewField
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
        origin: Origin,
    ) -> Result<(), ProposeError> {
        let suffix = match origin {
            Origin::Damage => "",
            Origin::Deploy => EXACT,
            Origin::DeployOrNewField => AFTER_DEPLOY,
        };
        let text = (!self.0.is_empty()).then(|| self.encode() + suffix);
        // A later comparison may have overtaken this one.
        if notes::latest(&control.state(), PREFIX).is_some_and(|(_, stored)| stored > index.0) {
            return Ok(());
        }
        notes::replace(control, PREFIX, text.as_deref(), index.0).await
    }

    /// If the members do not all fit, the largest groups lose some. Those that remain keep the state.
    fn encode(&self) -> String {
        let mut groups = self.0.clone();
        loop {
            let id = format!("{PREFIX}{}", serde_json::to_string(&groups).expect("texts are always JSON"));
            if id.len() + EXACT.len() <= ID_BYTES_MAX {
                return id;
            }
            groups.iter_mut().max_by_key(|group| group.len()).and_then(BTreeSet::pop_last);
            groups.retain(|group| !group.is_empty());
        }
    }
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
        let command = ControlCommand::KeepOut { id: difference.encode(), life: 1 << 63 };
        let (mut state, mut restored) = (ControlState::default(), ControlState::default());
        state.apply(1, ControlCommand::decode(&command.encode()).expect("a command"));
        for record in state.records() {
            restored.restore_record(&record).expect("a record");
        }
        let Difference(groups) = Difference::load(&restored, &members);
        assert!(groups[0].len() > 20 && groups[1] == difference.0[1], "{groups:?}");
    }
}
