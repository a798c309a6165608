//! The command line of the search.

use std::process::ExitCode;

use sequences::{Cluster, Defect, Search};

const USAGE: &str = "usage: sequences model|servers LENGTH [--one-in N] [--only EVENT,...] [--with scaler]
                 [--defect never-promotes|never-replaces]
LENGTH is from 1 to 6. `servers` needs the feature of that name. It plays each sequence with requests on the leader, and
again with requests through a follower. In its place, `leader` or `follower` plays only that route.";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some(has_passed) = run(&arguments) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run(arguments: &[String]) -> Option<bool> {
    let [cluster, length, options @ ..] = arguments else { return None };
    let length = length.parse().ok().filter(|it| (1..=6).contains(it))?;
    let mut search = Search::all(length);
    for option in options.chunks(2) {
        match (option[0].as_str(), option.get(1)?) {
            ("--one-in", count) => search.one_in = count.parse().ok().filter(|it| *it > 0)?,
            ("--only", events) => search.only = events.split(',').map(str::to_owned).collect(),
            ("--with", what) if what == "scaler" => search.has_scaler = true,
            ("--defect", name) if name == "never-promotes" => search.defect = Some(Defect::NeverPromotes),
            ("--defect", name) if name == "never-replaces" => search.defect = Some(Defect::NeverReplaces),
            _ => return None,
        }
    }
    match cluster.as_str() {
        "model" => Some(passes::<sequences::Model>(&search)),
        #[cfg(feature = "servers")]
        "leader" => Some(passes::<sequences::Servers>(&search)),
        #[cfg(feature = "servers")]
        "follower" => Some(passes::<sequences::ThroughFollower>(&search)),
        #[cfg(feature = "servers")]
        "servers" => {
            println!("On the leader:");
            let on_leader = passes::<sequences::Servers>(&search);
            println!("Through a follower:");
            Some(passes::<sequences::ThroughFollower>(&search) && on_leader)
        }
        _ => None,
    }
}

fn passes<C: Cluster>(search: &Search) -> bool {
    let summary = search.run::<C>();
    print!("{summary}");
    summary.has_passed(search.length)
}
