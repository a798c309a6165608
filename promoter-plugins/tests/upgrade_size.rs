//! The number of voters that an upgrade remembers, and how it reaches autopilot through wrappers.

use std::collections::BTreeMap;

use autopilot::testing::Situation;
use autopilot::{Changes, Promoter, PromoterExt, PromoterInput, State};
use promoter_plugins::{Policies, ReadReplicas, Upgrade};
use serde_json::{Value, json};

fn policies() -> Policies {
    let mut upgrade = Upgrade::default();
    upgrade.tag = Some("version".into());
    upgrade.into()
}

/// The voters n1, n2 and so on, all on version 1.
fn voters(count: usize) -> Situation {
    let ids = (2..=count).map(|number| format!("n{number}"));
    let first = Situation::new("n1").meta("n1", "version", "1");
    ids.fold(first, |cluster, id| cluster.voter(&id).meta(&id, "version", "1"))
        .with(|inputs| inputs.history.stable_size = Some(count))
}

fn with_new_standbys(cluster: Situation, ids: &[&str]) -> Situation {
    ids.iter().fold(cluster, |cluster, id| cluster.nonvoter(id).meta(id, "version", "2"))
}

/// Restarts these servers on the version, one after the other.
fn restart(mut cluster: Situation, ids: &[&str], version: &str) -> Situation {
    for id in ids {
        cluster = cluster.meta(id, "version", version);
        cluster.settle(&policies());
    }
    cluster
}

fn remembered(cluster: &Situation) -> Option<Value> {
    cluster.state(&policies()).promoter_memory().get("policies.upgrade-size")
}

#[test]
fn size_is_remembered_across_a_failover_until_the_upgrade_ends() {
    assert_eq!(remembered(&voters(6)), None);
    // The membership alone now looks like the cutover of a cluster of three.
    let mut cluster = restart(voters(6), &["n6", "n5", "n4"], "2");
    cluster.fail_over(&policies(), "n2");
    cluster.settle(&policies());
    assert_eq!(remembered(&cluster), Some(json!({"version": "2", "voters": 7})));
    assert_eq!(cluster.state(&policies()).voters.len(), 6);
    assert_eq!(remembered(&restart(cluster, &["n3", "n2", "n1"], "2")), None);
}

#[test]
fn size_is_remembered_while_the_application_lists_no_servers() {
    let cluster = restart(voters(6), &["n6"], "2").with(|inputs| {
        inputs.known.servers.clear();
        inputs.known.error = Some("timed out".into());
    });
    assert_eq!(remembered(&cluster), Some(json!({"version": "2", "voters": 6})));
}

#[test]
fn size_of_another_upgrade_is_ignored() {
    // A leader of an earlier release has kept the entry while the cluster grew.
    for version in ["2", "3"] {
        let cluster = restart(voters(3), &["n3"], "2").voter("n4").meta("n4", "version", "2");
        let cluster =
            cluster.voter("n5").meta("n5", "version", version).with(|it| it.history.stable_size = Some(5));
        assert_eq!(remembered(&cluster), Some(json!({"version": version, "voters": 5})));
    }
}

/// Forwards the proposals of its promoter, and as much else as its fields say.
struct Wrapper {
    inner: Box<dyn Promoter>,
    is_declared: bool,
    edit_details: fn(&mut BTreeMap<String, String>),
}

impl Promoter for Wrapper {
    fn name(&self) -> &'static str {
        "wrapper"
    }

    fn changes(&self, input: &PromoterInput<'_>) -> Changes {
        self.inner.changes(input)
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        self.is_declared.then_some(&*self.inner)
    }

    fn state_details(&self, state: &State) -> BTreeMap<String, String> {
        let mut details = self.inner.state_details(state);
        (self.edit_details)(&mut details);
        details
    }
}

#[test]
fn cutover_completes_under_wrappers_that_drop_the_memory_or_the_details() {
    for is_declared in [true, false] {
        for edit_details in [BTreeMap::clear, (|_| {}) as fn(&mut BTreeMap<String, String>)] {
            let wrapper = Wrapper { inner: Box::new(policies()), is_declared, edit_details };
            let mut cluster = with_new_standbys(voters(3), &["n4", "n5", "n6"]);
            cluster.settle(&wrapper);
            let mut voters = cluster.state(&wrapper).voters;
            voters.sort();
            assert_eq!(voters, ["n4".into(), "n5".into(), "n6".into()]);
        }
    }
}

#[test]
fn number_passes_through_a_declared_wrapper_whatever_its_details_say() {
    let cluster = with_new_standbys(voters(3), &["n4", "n5"]);
    for is_declared in [true, false] {
        let wrapper = Wrapper { inner: Box::new(policies()), is_declared, edit_details: BTreeMap::clear };
        assert_eq!(cluster.state(&wrapper).voters_wanted(), is_declared.then_some(3));
    }
}

/// Wants five voters, whatever the details of its policies say.
struct Five(Policies);

impl Promoter for Five {
    fn name(&self) -> &'static str {
        "five"
    }

    fn changes(&self, _: &PromoterInput<'_>) -> Changes {
        Changes::default()
    }

    fn wrapped(&self) -> Option<&dyn Promoter> {
        Some(&self.0)
    }

    fn voters_wanted(&self, _: &State) -> Option<usize> {
        Some(5)
    }
}

#[test]
fn typed_number_passes_through_every_combinator_and_is_published() {
    for inner in [Policies::default(), policies()] {
        let boxed: Box<dyn Promoter> = Box::new(Five(inner).restrict("", |_| true).extend_with(|_, _| {}));
        let state = with_new_standbys(voters(3), &["n4", "n5"]).state(&ReadReplicas::with_inner(boxed));
        assert_eq!((state.stable_size, state.voters_wanted()), (Some(5), Some(5)));
    }
}
