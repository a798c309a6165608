//! Runs the example binaries that `cargo test` built. Each asserts its own results.

use std::process::Command;
use std::time::Duration;

/// Only an example that hangs takes this long. One computes for 20 s, and may get a small share of a core.
const DEADLINE: Duration = Duration::from_mins(20);

fn run(example: &str) {
    let test = std::env::current_exe().expect("the path of the test binary");
    let profile = test.ancestors().find(|dir| dir.join("examples").is_dir()).expect("target/<profile>");
    let path = profile.join("examples").join(example);
    let mut child = Command::new(&path)
        .stdout(std::process::Stdio::null())
        .spawn()
        .unwrap_or_else(|error| panic!("{}: {error}; `cargo test` without --test builds it", path.display()));
    let start = std::time::Instant::now();
    while child.try_wait().unwrap().is_none() && start.elapsed() < DEADLINE {
        std::thread::sleep(Duration::from_millis(20));
    }
    child.kill().unwrap();
    let status = child.wait().unwrap();
    assert!(status.success(), "{example}: {status}");
}

#[test]
fn custom_promoters_choose_their_voters() {
    run("custom_promoter");
}

#[test]
fn query_health_names_the_failed_check() {
    run("query_health");
}

#[test]
fn dead_server_removal_lists_removed_and_kept() {
    run("dead_server_removal");
}

#[test]
fn sqlite_guide_shows_the_shop() {
    let (_, program) = include_str!("../sqlite/examples/shop.rs").split_once("\n\n").expect("a header");
    assert!(include_str!("../../docs/guides/sqlite.md").contains(program), "the guide shows this program");
}

/// Asserts that each listing in a section of a guide is from the example. Empty lines stand for omissions.
fn assert_quotes(guide: &str, heading: &str, example: &str) {
    let unindent = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let section = guide.split("\n## ").find(|section| section.starts_with(heading)).expect("the section");
    let listings: Vec<_> = section.split("```").filter_map(|it| it.strip_prefix("rust,ignore\n")).collect();
    assert!(!listings.is_empty());
    for item in listings.iter().flat_map(|listing| listing.split("\n\n")) {
        assert!(unindent(example).contains(&unindent(item)), "the example lacks:\n{item}");
    }
}

#[test]
fn durable_state_guide_quotes_the_notes() {
    let guide = include_str!("../../docs/guides/durable-state.md");
    assert_quotes(guide, "What to implement", include_str!("../node/examples/notes.rs"));
}

#[test]
fn own_server_guide_quotes_its_example() {
    let guide = include_str!("../../docs/guides/own-server.md");
    for (heading, file) in [
        ("Share your port", include_str!("../examples/own-server/src/upgrade.rs")),
        ("Await in `apply`", include_str!("../examples/own-server/src/store.rs")),
        ("Let clients retry", include_str!("../examples/own-server/src/api.rs")),
        ("Start and stop", include_str!("../examples/own-server/src/main.rs")),
        ("Test on a paused clock", include_str!("../examples/own-server/tests/system/main.rs")),
    ] {
        assert_quotes(guide, heading, file);
    }
}

/// A doctest would not run a `#[test]` function, so the guide's promoter and its test are repeated below.
#[test]
fn library_guide_quotes_the_promoter_and_its_test() {
    let guide = include_str!("../../docs/guides/library.md").replace("```rust\n", "```rust,ignore\n");
    assert_quotes(&guide, "Write a promoter", include_str!("examples.rs"));
}

struct OnePerRack;

impl autopilot::Promoter for OnePerRack {
    fn name(&self) -> &str {
        "one-per-rack"
    }

    fn changes(&self, input: &autopilot::PromoterInput<'_>) -> autopilot::Changes {
        let mut racks = std::collections::BTreeSet::new();
        let servers = input.reliable_voters().chain(input.candidates());
        // A server without the tag counts as a rack of its own.
        let voters = servers.filter(|server| server.meta.get("rack").is_none_or(|rack| racks.insert(rack)));
        input.changes_to(voters, "one voter per rack")
    }
}

#[test]
fn each_rack_gets_one_voter() {
    use autopilot::testing::{Conformance, Situation};

    // n1 leads. Rack c has no voter, and an operator has barred n3 from promotion.
    let mut cluster = Situation::new("n1").voter("n2").nonvoter("n3").nonvoter("n4").cordoned("n3");
    for (server, rack) in [("n1", "a"), ("n2", "b"), ("n3", "c"), ("n4", "c")] {
        cluster = cluster.meta(server, "rack", rack);
    }
    cluster.settle(&OnePerRack);
    assert_eq!(cluster.voters(), ["n1", "n2", "n4"]);

    Conformance::new().tag("rack", ["a", "b", "c"]).situation(cluster).check(&OnePerRack);
}
