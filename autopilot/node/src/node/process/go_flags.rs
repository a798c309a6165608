//! Consul's flag syntax.
//!
//! Consul uses Go's flag package, where a long flag may have one dash and a switch may have a value: `-format=json`,
//! `-recurse=true`. Such arguments are rewritten before parsing, so that Consul scripts keep working. Only flags of
//! the invoked command are rewritten; a value such as `-x` and all arguments after `--` are unchanged.

use std::any::TypeId;
use std::ffi::OsString;

use clap::{Arg, Command};

/// Rewrites the invoked command's flags to clap's syntax. The first argument (the program) is never changed.
pub fn go_flags<I>(args: I, program: &mut Command) -> Vec<OsString>
where
    I: IntoIterator<Item = OsString>,
{
    // Building adds the flags clap makes itself: help and version.
    program.build();
    let args: Vec<OsString> = args.into_iter().collect();
    let command = command_of(&args, program);
    let trailing = start_of_trailing(&args, command);
    let mut only_values_follow = false;
    let rewrite = |(position, arg): (usize, OsString)| {
        only_values_follow |= arg == "--" || Some(position) == trailing;
        if position == 0 || only_values_follow { Some(arg) } else { go_flag(arg, command) }
    };
    args.into_iter().enumerate().filter_map(rewrite).collect()
}

/// Returns the position at which another program's arguments start, if the command takes any.
fn start_of_trailing(args: &[OsString], command: &Command) -> Option<usize> {
    let positionals_before = command.get_positionals().position(Arg::is_trailing_var_arg_set)?;
    let takes_next = |arg: &OsString| {
        let name = arg.to_str().filter(|text| text.starts_with('-')).map(|text| text.trim_start_matches('-'));
        name.is_some()
            && command
                .get_arguments()
                .any(|known| known.get_long() == name && known.get_action().takes_values())
    };
    let command_position = args.iter().position(|arg| arg == command.get_name())?;
    let is_positional =
        |at: &usize| !args[*at].as_encoded_bytes().starts_with(b"-") && !takes_next(&args[at - 1]);
    (command_position + 1..args.len()).filter(is_positional).nth(positionals_before)
}

/// Returns the subcommand that the arguments name.
fn command_of<'a>(args: &[OsString], program: &'a Command) -> &'a Command {
    let mut command = program;
    let is_flag = |arg: &&OsString| arg.as_encoded_bytes().starts_with(b"-");
    for word in args.iter().skip(1).filter(|arg| !is_flag(arg)) {
        match command.find_subcommand(word) {
            Some(subcommand) => command = subcommand,
            None => break,
        }
    }
    command
}

/// Rewrites one argument; `None` for a switch set to false.
fn go_flag(arg: OsString, command: &Command) -> Option<OsString> {
    let Some(flag) = arg.to_str().and_then(|text| text.strip_prefix('-')) else { return Some(arg) };
    let flag = flag.strip_prefix('-').unwrap_or(flag);
    let (name, value) = flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
    let Some(known) = command.get_arguments().find(|known| known.get_long() == Some(name)) else {
        return Some(arg);
    };
    // A switch, or a flag whose value may be left out.
    let is_value_optional = known.get_num_args().is_some_and(|count| count.min_values() == 0);
    match value.and_then(go_bool) {
        Some(value) if known.get_action().takes_values() && is_bool(known) => {
            Some(format!("--{name}={value}").into())
        }
        Some(value) if is_value_optional => value.then(|| format!("--{name}").into()),
        _ => Some(format!("--{flag}").into()),
    }
}

fn is_bool(arg: &Arg) -> bool {
    arg.get_value_parser().type_id() == TypeId::of::<bool>()
}

/// Parses a boolean as Go does.
fn go_bool(text: &str) -> Option<bool> {
    match text {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Some(true),
        "0" | "f" | "F" | "false" | "FALSE" | "False" => Some(false),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use clap::ArgAction;

    use super::*;

    fn check(input: &[&str], expected: &[&str]) {
        let switch = |name: &'static str| Arg::new(name).long(name).action(ArgAction::SetTrue);
        let get = Command::new("get")
            .arg(Arg::new("id").long("id"))
            .arg(switch("recurse"))
            .arg(Arg::new("demo").long("demo").num_args(0..=1))
            .arg(Arg::new("swap").long("swap").num_args(0..=1).value_parser(clap::value_parser!(bool)));
        let put = Command::new("put").arg(Arg::new("value"));
        let kv = Command::new("kv").subcommand(get).subcommand(put);
        let input = input.iter().map(OsString::from);
        let expected: Vec<OsString> = expected.iter().map(OsString::from).collect();
        assert_eq!(go_flags(input, &mut Command::new("autopilot").subcommand(kv)), expected);
    }

    #[test]
    fn known_long_flags_gain_a_dash() {
        check(
            &["autopilot", "kv", "get", "-id=1", "-id", "n1"],
            &["autopilot", "kv", "get", "--id=1", "--id", "n1"],
        );
        check(&["autopilot", "-version"], &["autopilot", "-version"]);
        check(&["autopilot", "-help"], &["autopilot", "--help"]);
    }

    #[test]
    fn switches_may_have_a_value() {
        let input =
            ["autopilot", "kv", "get", "-recurse=true", "--recurse=F", "-recurse=1", "-recurse=maybe"];
        check(&input, &["autopilot", "kv", "get", "--recurse", "--recurse", "--recurse=maybe"]);
        check(
            &["autopilot", "kv", "get", "-swap=0", "-swap"],
            &["autopilot", "kv", "get", "--swap=false", "--swap"],
        );
    }

    #[test]
    fn flags_with_optional_values_act_as_switches() {
        let input = ["autopilot", "kv", "get", "-demo=true", "-demo=false", "-demo=zones", "--demo"];
        check(&input, &["autopilot", "kv", "get", "--demo", "--demo=zones", "--demo"]);
    }

    #[test]
    fn other_arguments_are_unchanged() {
        for args in [
            &["-id", "kv", "get", "-", "-x", "-idle", "-=", "-5", "--"][..],
            &["autopilot", "kv", "put", "key", "-id=1", "-recurse=true"],
            &["autopilot", "kv", "get", "--", "-id=1", "-recurse=true"],
        ] {
            check(args, args);
        }
    }
}
