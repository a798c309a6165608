//! The command line of the search.

use std::process::ExitCode;

use sequences::{Cluster, Defect, Histories, Search};

const USAGE: &str = "usage: sequences model|servers LENGTH [--one-in N] [--only EVENT,...] [--seed N] [--with scaler]
                 [--defect never-promotes|never-replaces]
       sequences model|servers histories COUNT [--seed N] [--with scaler]
       sequences founding LENGTH [--one-in N]
LENGTH is from 1 to 6. The seed chooses the sample of --one-in, or is that of the first history.
`founding` and `servers` need the feature `servers`. The latter plays everything with requests on the leader, and again with requests through a
follower. In its place, `leader` or `follower` plays only that route.";

enum Job {
    Sequences(Search),
    Histories(Histories),
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some(has_passed) = run(&arguments) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    if has_passed { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run(arguments: &[String]) -> Option<bool> {
    let (cluster, arguments) = arguments.split_first()?;
    let job = match arguments {
        [kind, count, options @ ..] if kind == "histories" => Job::Histories(histories(count, options)?),
        [length, options @ ..] => Job::Sequences(search(length, options)?),
        [] => return None,
    };
    match cluster.as_str() {
        "model" => Some(passes::<sequences::Model>(&job)),
        #[cfg(feature = "servers")]
        "leader" => Some(passes::<sequences::Servers>(&job)),
        #[cfg(feature = "servers")]
        "follower" => Some(passes::<sequences::ThroughFollower>(&job)),
        #[cfg(feature = "servers")]
        "founding" => {
            let Job::Sequences(search) = job else { return None };
            let (played, failures) =
                sequences::play_formations(search.length, search.one_in.try_into().ok()?);
            failures.iter().for_each(|failure| println!("{failure}"));
            println!("{played} formations, of which {} failed", failures.len());
            Some(failures.is_empty())
        }
        #[cfg(feature = "servers")]
        "servers" => {
            println!("On the leader:");
            let on_leader = passes::<sequences::Servers>(&job);
            println!("Through a follower:");
            Some(passes::<sequences::ThroughFollower>(&job) && on_leader)
        }
        _ => None,
    }
}

fn search(length: &str, options: &[String]) -> Option<Search> {
    let mut search = Search::all(length.parse().ok().filter(|it| (1..=6).contains(it))?);
    for option in options.chunks(2) {
        match (option[0].as_str(), option.get(1)?) {
            ("--one-in", count) => search.one_in = count.parse().ok().filter(|it| *it > 0)?,
            ("--only", events) => search.only = events.split(',').map(str::to_owned).collect(),
            ("--seed", seed) => search.seed = seed.parse().ok()?,
            ("--with", what) if what == "scaler" => search.has_scaler = true,
            ("--defect", name) if name == "never-promotes" => search.defect = Some(Defect::NeverPromotes),
            ("--defect", name) if name == "never-replaces" => search.defect = Some(Defect::NeverReplaces),
            _ => return None,
        }
    }
    Some(search)
}

fn histories(count: &str, options: &[String]) -> Option<Histories> {
    let (mut first, mut has_scaler) = (0_u64, false);
    for option in options.chunks(2) {
        match (option[0].as_str(), option.get(1)?) {
            ("--seed", seed) => first = seed.parse().ok()?,
            ("--with", what) if what == "scaler" => has_scaler = true,
            _ => return None,
        }
    }
    Some(Histories { seeds: first..first.checked_add(count.parse().ok()?)?, has_scaler })
}

fn passes<C: Cluster>(job: &Job) -> bool {
    match job {
        Job::Sequences(search) => {
            let summary = search.run::<C>();
            print!("{summary}");
            summary.has_passed(search.length)
        }
        Job::Histories(histories) => {
            let summary = histories.run::<C>();
            print!("{summary}");
            summary.have_histories_passed()
        }
    }
}
