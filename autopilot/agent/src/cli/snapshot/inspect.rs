//! `snapshot inspect`: summarizes a snapshot file offline.

use std::cmp::Reverse;
use std::fmt::Write;
use std::path::PathBuf;
use std::time::Duration;

use autopilot_node::Application;
use autopilot_node::backup::Meta;
use clap::Args;
use serde_json::json;

use super::file::read;
use crate::cli::args::FormatArgs;
use crate::cli::outcome::{CommandError, Format, Outcome, source_name};
use crate::cli::progress::{size, with_progress};
use crate::cli::render::{self, Palette, Table};
use crate::kv::backup::{Contents, Usage};

/// Arguments of `snapshot inspect`.
#[derive(Debug, Clone, Args)]
pub(crate) struct InspectArgs {
    /// Snapshot file written by snapshot save; - for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Also show usage by key prefix
    #[arg(long)]
    kvdetails: bool,
    /// Number of slash-separated key segments that form a prefix
    #[arg(long, value_name = "NUMBER", default_value_t = 2)]
    kvdepth: usize,
    /// Count only keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "")]
    kvfilter: String,
    #[command(flatten)]
    format: FormatArgs,
}

pub(super) fn run(args: &InspectArgs) -> Result<Outcome, CommandError> {
    let file = raft_files::open(&args.file).map_err(|error| CommandError::input(&args.file, error))?;
    let options = args.clone();
    // Local reads have no timeout.
    let inspected = with_progress("reading", None, Duration::MAX, move |progress| {
        read(file, progress, "verifying", |key| {
            (options.kvdetails && key.starts_with(&options.kvfilter)).then(|| prefix(key, options.kvdepth))
        })
    });
    let (meta, contents) = inspected
        .expect("a panic has ended the process")
        .map_err(|error| CommandError::Snapshot { file: source_name(&args.file), error })?;
    Ok(Outcome::text(match args.format.format {
        Format::Pretty => pretty(&meta, &contents, args.kvdetails),
        Format::Json => as_json(&meta, &contents),
    }))
}

fn prefix(key: &str, depth: usize) -> String {
    key.split('/').take(depth).collect::<Vec<_>>().join("/")
}

/// Sorts by size, largest first, and returns the total too.
fn sorted<N: AsRef<str>>(usages: impl IntoIterator<Item = (N, Usage)>) -> (Vec<(N, Usage)>, u64) {
    let mut usages: Vec<_> = usages.into_iter().collect();
    usages.sort_by_key(|(_, usage)| Reverse(usage.bytes));
    let total = usages.iter().map(|(_, usage)| usage.bytes).sum();
    (usages, total)
}

fn pretty(meta: &Meta, contents: &Contents, details: bool) -> String {
    let mut out = String::new();
    for (name, value) in [
        ("ID", &meta.id),
        ("Size", &meta.size.to_string()),
        ("Index", &meta.index.to_string()),
        ("Term", &meta.term.to_string()),
        ("Version", &meta.version.to_string()),
    ] {
        writeln!(out, "{name:<13}{}", render::sanitize(value)).expect("writing to memory cannot fail");
    }
    if meta.application() != Application::AGENT {
        writeln!(out, "Application  {}", render::sanitize(meta.application()))
            .expect("writing to memory cannot fail");
    }
    out.push('\n');
    out += &table("Type", sorted(contents.kinds.iter().map(|(kind, usage)| (*kind, *usage))));
    if details {
        out.push('\n');
        out += &table("Key Name", sorted(contents.keys.iter().map(|(key, usage)| (key, *usage))));
    }
    out
}

fn table<N: AsRef<str>>(what: &'static str, (usages, total): (Vec<(N, Usage)>, u64)) -> String {
    let mut table = Table::new(&[what, "Count", "Size"]);
    let line = || ["----".into(), "----".into(), "----".into()];
    table.row(line());
    for (name, usage) in usages {
        table.row([name.into(), usage.count.to_string().into(), size(usage.bytes).into()]);
    }
    table.row(line());
    table.row(["Total".into(), "".into(), size(total).into()]);
    table.text(Palette::for_stdout())
}

fn as_json(meta: &Meta, contents: &Contents) -> String {
    fn list<N: AsRef<str>>(usages: &[(N, Usage)]) -> Vec<serde_json::Value> {
        let row = |(name, usage): &(N, Usage)| json!({"Name": name.as_ref(), "Sum": usage.bytes, "Count": usage.count});
        usages.iter().map(row).collect()
    }
    let (kinds, total) = sorted(contents.kinds.iter().map(|(kind, usage)| (*kind, *usage)));
    let (keys, total_keys) = sorted(contents.keys.iter().map(|(key, usage)| (key, *usage)));
    let Meta { id, size, index, term, version, .. } = meta;
    let body = json!({
        "Meta": {"ID": id, "Size": size, "Index": index, "Term": term, "Version": version},
        "Stats": list(&kinds),
        "StatsKV": list(&keys),
        "TotalSize": total,
        "TotalSizeKV": total_keys,
    });
    render::json(body.to_string().as_bytes())
}
