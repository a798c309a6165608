//! Runs the scripted scenarios in `testdata/*/*.txt` on a simulated cluster, with real rounds of autopilot's control
//! loop. Each line of a script is a command:
//!
//! * `policy ...` enables a policy, and `n1 leader zone=a version=1.3.0` adds a `leader`, `voter` or `standby`.
//! * A server `fails`, `returns` (optionally with another version), `joins` or `leaves`.
//! * `round` runs one round, two seconds after the previous one. `wait 1` delays the next round by a second.
//! * `step` runs until the membership or the leader changes. `settle` runs for five minutes and expects convergence.
//! * `votes`, `leads`, `upgrade` and `says` assert the voters, the leader, the upgrade status and a message.
//! * `target-version` sets or clears the version to upgrade to, and `halted-version` the one whose rollout is halted.

use std::fs;
use std::path::Path;
use std::time::Duration;

use autopilot::ServerId;
use autopilot::membership::Configuration;
use promoter_plugins::{LeaderPreference, Policies, Selector, Spread, Upgrade, UpgradeMode, Zones};

use super::cluster::{CONVERGENCE_ROUNDS, SimCluster};

impl SimCluster {
    fn execute(&mut self, line: &str, location: &str) {
        let (first, rest) = line.split_once(' ').unwrap_or((line, ""));
        let words: Vec<&str> = rest.split_whitespace().collect();
        match first {
            "settle" => self.run_until_converged(location),
            "round" => {
                self.round();
            }
            "wait" => self.now = self.now + Duration::from_secs(rest.parse().expect("seconds")),
            "step" => assert!((0..CONVERGENCE_ROUNDS).any(|_| self.round()), "{location}: no step was taken"),
            "votes" => assert_eq!(self.voters(), words, "{location}: {:#?}", self.messages()),
            "leads" => assert_eq!(self.view.id.as_str(), rest, "{location}: {:#?}", self.messages()),
            "upgrade" => assert_eq!(self.status.as_deref(), Some(rest), "{location}: {:#?}", self.messages()),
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
                assert!(
                    self.messages().iter().any(|message| message.contains(rest)),
                    "{location}: not in {:#?}",
                    self.messages()
                );
            }
            _ => {
                self.reported.clear();
                let id = ServerId::from(first);
                match words.first() {
                    Some(&"fails") => self.fail(&id),
                    Some(&"returns" | &"joins") => self.start_server(&id, rest),
                    Some(&"leaves") => {
                        let others =
                            self.view.configuration.servers().iter().filter(|server| server.id != id);
                        self.view.configuration = Configuration::new(others.cloned().collect());
                        self.known.remove(&id);
                    }
                    _ => panic!("{location}: unknown command"),
                }
            }
        }
    }
}

fn parse_policy(policies: &mut Policies, line: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    let selector = |word: &str| match word.split_once('=') {
        Some((key, value)) => Selector::Tagged { key: key.to_owned(), value: value.to_owned() },
        None => Selector::Server(word.into()),
    };
    match words[..] {
        ["read-replicas"] => policies.read_replicas = true,
        ["zones"] => policies.zones = Some(Zones::default()),
        ["target", voters] => policies.target = Some(voters.parse().expect("a number")),
        ["spread", ref levels @ ..] => policies.spread = Some(Spread::over(levels.iter().copied())),
        ["upgrade", ref options @ ..] => {
            let mut upgrade = Upgrade::default();
            match options {
                [] => {}
                ["rolling"] => upgrade.mode = UpgradeMode::Rolling,
                ["disabled"] => upgrade.mode = UpgradeMode::Disabled,
                ["canary", seconds] => {
                    upgrade.canary = Some(Duration::from_secs(seconds.parse().expect("a number")));
                }
                _ => panic!("unknown upgrade mode: {line}"),
            }
            policies.upgrade = Some(upgrade);
        }
        ["prefer", word] => {
            policies.leader.get_or_insert_with(LeaderPreference::default).preferred.push(selector(word));
        }
        ["avoid", word] => {
            policies.leader.get_or_insert_with(LeaderPreference::default).avoided.push(selector(word));
        }
        _ => panic!("unknown policy: {line}"),
    }
}

fn run_scenario(name: &str, text: &str) {
    let lines = text.lines().enumerate().map(|(number, line)| (number + 1, line.trim()));
    let lines = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let (mut policies, mut servers, mut cluster) = (Policies::default(), Vec::new(), None);
    for (number, line) in lines {
        let role = line.split_whitespace().nth(1).unwrap_or_default();
        if let Some(policy) = line.strip_prefix("policy ") {
            parse_policy(&mut policies, policy);
        } else if ["leader", "voter", "standby"].contains(&role) {
            servers.push(line);
        } else {
            let cluster = cluster.get_or_insert_with(|| SimCluster::new(policies.clone(), &servers));
            cluster.execute(line, &format!("{name}:{number} `{line}`"));
        }
    }
    assert!(cluster.is_some(), "{name}: the scenario has no commands");
}

fn run_scenarios(policy: &str) {
    let dir = Path::new(super::TESTDATA).join(policy);
    let mut files: Vec<_> = fs::read_dir(dir).unwrap().map(|file| file.unwrap().path()).collect();
    files.sort();
    assert!(!files.is_empty());
    for file in files {
        let name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
        run_scenario(&format!("{policy}/{name}"), &fs::read_to_string(&file).unwrap());
    }
}

#[test]
fn zone_scenarios_pass() {
    run_scenarios("zones");
}

#[test]
fn upgrade_scenarios_pass() {
    run_scenarios("upgrade");
}

#[test]
fn voter_target_scenarios_pass() {
    run_scenarios("target");
}

#[test]
fn spread_scenarios_pass() {
    run_scenarios("spread");
}

#[test]
fn leader_preference_scenarios_pass() {
    run_scenarios("leader");
}

#[test]
fn combined_policy_scenarios_pass() {
    run_scenarios("together");
}
