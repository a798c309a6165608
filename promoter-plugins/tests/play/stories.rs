//! Stories of clusters, read from `testdata/*/*.txt` and played with real rounds.
//!
//! `policy ...` chooses a policy and `n1 leader zone=a version=1.3.0` places a server (`leader`, `voter` or
//! `standby`). Then servers fail, return (also with another version), join and leave. `round` is one look of
//! autopilot, two seconds after the last one, and `wait 1` puts off the next one by a second. `step` waits for
//! the next change of members or leader, and `settle` for five minutes, after which nothing may change any
//! more. `votes`, `leads`, `upgrade` and `says` tell what must hold then. `target-version` and
//! `halted-version` set or clear those settings.

use std::fs;
use std::path::Path;
use std::time::Duration;

use autopilot::ServerId;
use autopilot::membership::Configuration;
use promoter_plugins::{LeaderPreference, Policies, Selector, Spread, Upgrade, UpgradeMode, Zones};

use crate::world::{SETTLE_ROUNDS, World};

impl World {
    /// Plays one line.
    fn play(&mut self, line: &str, place: &str) {
        let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
        let words: Vec<&str> = rest.split_whitespace().collect();
        match first {
            "settle" => self.settle(place),
            "round" => {
                self.round();
            }
            "wait" => self.now = self.now + Duration::from_secs(rest.parse().expect("seconds")),
            "step" => assert!((0..SETTLE_ROUNDS).any(|_| self.round()), "{place}: nothing changes"),
            "votes" => assert_eq!(self.voters(), words, "{place}: {:#?}", self.said),
            "leads" => assert_eq!(self.view.id.as_str(), rest, "{place}: {:#?}", self.said),
            "upgrade" => assert_eq!(self.status.as_deref(), Some(rest), "{place}: {:#?}", self.said),
            "target-version" | "halted-version" => {
                let upgrade = self.policies.upgrade.as_mut().expect("an upgrade policy");
                let setting = if first == "target-version" {
                    &mut upgrade.target_version
                } else {
                    &mut upgrade.halted_version
                };
                *setting = words.first().map(ToString::to_string);
            }
            "says" => {
                assert!(self.said.iter().any(|said| said.contains(rest)), "{place}: only {:#?}", self.said);
            }
            _ => {
                self.said.clear();
                let id = ServerId::from(first);
                match words.first() {
                    Some(&"fails") => self.fail(&id),
                    Some(&"returns" | &"joins") => self.appear(&id, rest),
                    Some(&"leaves") => {
                        let others =
                            self.view.configuration.servers().iter().filter(|server| server.id != id);
                        self.view.configuration = Configuration::new(others.cloned().collect());
                        self.known.remove(&id);
                    }
                    _ => panic!("{place}: what is that?"),
                }
            }
        }
    }
}

fn choose(policies: &mut Policies, line: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let place = |word: &str| match word.split_once('=') {
        Some((key, value)) => Selector::Tagged { key: key.to_owned(), value: value.to_owned() },
        None => Selector::Server(word.into()),
    };
    match words[..] {
        ["read-replicas"] => policies.read_replicas = true,
        ["zones"] => policies.zones = Some(Zones::default()),
        ["target", voters] => policies.target = Some(voters.parse().expect("a number")),
        ["spread", ref levels @ ..] => policies.spread = Some(Spread::over(levels.iter().copied())),
        ["upgrade", ref how @ ..] => {
            let mut upgrade = Upgrade::default();
            match how {
                [] => {}
                ["rolling"] => upgrade.mode = UpgradeMode::Rolling,
                ["disabled"] => upgrade.mode = UpgradeMode::Disabled,
                ["canary", seconds] => {
                    upgrade.canary = Some(Duration::from_secs(seconds.parse().expect("a number")));
                }
                _ => panic!("no way to upgrade: {line}"),
            }
            policies.upgrade = Some(upgrade);
        }
        ["prefer", word] => {
            policies.leader.get_or_insert_with(LeaderPreference::default).preferred.push(place(word));
        }
        ["avoid", word] => {
            policies.leader.get_or_insert_with(LeaderPreference::default).avoided.push(place(word));
        }
        _ => panic!("no policy: {line}"),
    }
}

/// Plays a story.
fn check(name: &str, text: &str) {
    let lines = text.lines().enumerate().map(|(number, line)| (number + 1, line.trim()));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let (mut policies, mut servers, mut world) = (Policies::default(), Vec::new(), None);
    for (number, line) in lines {
        let role = line.split_whitespace().nth(1).unwrap_or_default();
        if let Some(policy) = line.strip_prefix("policy ") {
            choose(&mut policies, policy);
        } else if ["leader", "voter", "standby"].contains(&role) {
            servers.push(line);
        } else {
            let world = world.get_or_insert_with(|| World::new(policies.clone(), &servers));
            world.play(line, &format!("{name}:{number} `{line}`"));
        }
    }
    assert!(world.is_some(), "{name}: nothing happens");
}

fn stories(policy: &str) {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(policy);
    let mut files: Vec<_> = fs::read_dir(folder).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        check(&format!("{policy}/{name}"), &fs::read_to_string(&file).unwrap());
    }
}

#[test]
fn zones_do_what_their_stories_say() {
    stories("zones");
}

#[test]
#[ignore = "slow"]
fn upgrades_do_what_their_stories_say() {
    stories("upgrade");
}

#[test]
fn a_target_size_does_what_its_stories_say() {
    stories("target");
}

#[test]
fn spread_does_what_its_stories_say() {
    stories("spread");
}

#[test]
fn leaders_are_where_their_stories_say() {
    stories("leader");
}

#[test]
fn all_together_do_what_their_stories_say() {
    stories("together");
}
