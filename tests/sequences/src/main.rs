//! The command line of the search.

use std::process::ExitCode;

use sequences::{Defect, Search, Summary};

const USAGE: &str = "usage: sequences model|servers LENGTH [--one-in N] [--only EVENT,...] [--with scaler]
                 [--defect never-promotes|never-replaces]
LENGTH is from 1 to 6. `servers` needs the feature of that name.";

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let Some((search, summary)) = run(&arguments) else {
        eprintln!("{USAGE}");
        return ExitCode::from(2);
    };
    print!("{summary}");
    if summary.has_passed(search.length) { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

fn run(arguments: &[String]) -> Option<(Search, Summary)> {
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
    let summary = match cluster.as_str() {
        "model" => search.run::<sequences::Model>(),
        #[cfg(feature = "servers")]
        "servers" => search.run::<sequences::Servers>(),
        _ => return None,
    };
    Some((search, summary))
}
