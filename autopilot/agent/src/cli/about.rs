//! The `version`, `info` and `validate` subcommands.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::PathBuf;

use autopilot_node::config::ConfigError;
use autopilot_node::internals::redact_usage_error;
use autopilot_node::process;
use clap::{Args, Command, FromArgMatches};
use serde::Deserialize;

use super::render::{json, sanitize};
use crate::cli::args::CommonArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{CommandError, Format, Outcome};

pub(crate) fn version() -> Outcome {
    Outcome::line(concat!("autopilot ", env!("CARGO_PKG_VERSION")))
}

/// The statistics in the `agent/self` response.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct SelfResponse {
    stats: BTreeMap<String, BTreeMap<String, String>>,
}

pub(crate) fn info(common: &CommonArgs) -> Result<Outcome, CommandError> {
    info_from(&common.client()?, common.format())
}

fn info_from(client: &Client, format: Format) -> Result<Outcome, CommandError> {
    let request = Request::new(Method::Get, "/agent/self");
    let body = client.fetch(&request)?;
    let response: SelfResponse = client.decode(&request, &body)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&serde_json::to_vec(&response.stats).expect("text is always JSON"))));
    }
    let mut out = String::new();
    for (group, stats) in response.stats {
        out += &format!("{}:\n", sanitize(&group));
        out.extend(stats.iter().map(|(name, value)| format!("\t{} = {}\n", sanitize(name), sanitize(value))));
    }
    Ok(Outcome::text(out))
}

/// Arguments of `validate`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ValidateArgs {
    /// Configuration file, as for agent --config
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Print only errors and warnings
    #[arg(long)]
    quiet: bool,
    /// The flags with which the agent is started, such as --bind
    #[arg(last = true, value_name = "AGENT FLAGS")]
    flags: Vec<OsString>,
}

/// Performs every check that startup does before it opens a port or a directory.
pub(crate) fn validate(args: &ValidateArgs) -> Result<Outcome, CommandError> {
    let mut config = OsString::from("--config=");
    config.push(&args.file);
    let mut agent = process::with_environment(process::Args::augment_args(Command::new("agent")));
    let words = ["agent".into(), config].into_iter().chain(args.flags.iter().cloned());
    let words = process::go_flags(words, &mut agent.clone());
    let parsed =
        agent.try_get_matches_from_mut(words).and_then(|matches| process::Args::from_arg_matches(&matches));
    let setup = parsed.map_err(|error| ConfigError::from(redact_usage_error(error)))?.setup()?;
    let mut notes: Vec<_> = setup.warnings().iter().map(|warning| format!("Warning: {warning}")).collect();
    if !setup.check_security()? && !args.quiet {
        notes.push(
            "Note: a certificate is valid for one server only; set node_id, or pass --node-id at startup"
                .to_owned(),
        );
    }
    let outcome = if args.quiet { Outcome::default() } else { Outcome::line("Configuration is valid!") };
    Ok(outcome.with_note((!notes.is_empty()).then(|| notes.join("\n"))))
}

#[cfg(test)]
mod tests {
    use raft::storage::DataDirectory;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::super::fake_server::FakeServer;
    use super::*;
    use autopilot_node::internals::security::ca::{self, write};

    #[test]
    fn info_groups_statistics() {
        let fake = FakeServer::start(|_| {
            (200, r#"{"Stats":{"raft":{"term":"2","state":"Leader"},"disk":{}}}"#.into())
        });
        let outcome = info_from(&fake.client(), Format::Pretty).expect("a response");
        assert_eq!(outcome, Outcome::text("disk:\nraft:\n\tstate = Leader\n\tterm = 2\n"));
        assert_eq!(fake.requests(), ["GET /v1/agent/self"]);
    }

    #[test]
    fn validate_checks_config_without_starting() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("agent.toml");
        let data = dir.path().join("data");
        let check = |text: String| {
            std::fs::write(&file, text).expect("write succeeds");
            validate(&ValidateArgs { file: file.clone(), quiet: false, flags: Vec::new() })
        };
        let valid = check(format!("data_dir = {data:?}\nbootstrap_expect = 3"));
        assert_eq!(valid.expect("valid input"), Outcome::line("Configuration is valid!"));
        assert!(!data.exists());
        let error = check("bootstrap_expects = 3".to_owned()).expect_err("misspelled key").to_string();
        assert!(error.contains("bootstrap_expects"), "{error}");
        assert!(check("raft = { election_timeout = \"0s\" }".to_owned()).is_err());
    }

    #[test]
    fn validate_checks_certificates_like_startup() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| dir.path().join(name);
        let servers = ["n1", "n2"].map(|id| id.parse().expect("a valid server id"));
        ca::make(dir.path(), &servers, &[], 30).expect("create certificates");
        let key = KeyPair::generate().expect("a key");
        let mut old = CertificateParams::new(["n1".to_owned()]).expect("a name");
        old.not_after = date_time_ymd(2020, 2, 3);
        write(&path("old.pem"), &old.self_signed(&key).expect("signed").pem()).expect("write succeeds");
        write(&path("old-key.pem"), &key.serialize_pem()).expect("write succeeds");
        let check = |text: String| {
            std::fs::write(path("agent.toml"), text).expect("write succeeds");
            let result =
                validate(&ValidateArgs { file: path("agent.toml"), quiet: false, flags: Vec::new() });
            result.map(|outcome| outcome.stderr).map_err(|error| error.to_string())
        };
        for (section, prefix) in [("tls", ""), ("raft", "tls_")] {
            let check_pair = |cert: &str, key: &str| {
                let [cert, key, ca] = [cert, key, "ca.pem"].map(path);
                check(format!(
                    "data_dir = {:?}\n[{section}]\n{prefix}cert = {cert:?}\n{prefix}key = {key:?}\n{prefix}ca = {ca:?}",
                    path("data")
                ))
            };
            let note = check_pair("n1.pem", "n1-key.pem").expect("valid input");
            assert_eq!(note.is_some_and(|note| note.contains("node_id")), section == "tls");
            for (cert, key, expected) in [
                ("n3.pem", "n1-key.pem", "n3.pem"),
                ("n1.pem", "n3-key.pem", "n3-key.pem"),
                ("n1.pem", "n2-key.pem", "n2-key.pem does not match the certificate in"),
                ("old.pem", "old-key.pem", "old.pem expired on 2020-02-03"),
            ] {
                let error = check_pair(cert, key).expect_err(expected);
                assert!(error.starts_with(section) && error.contains(expected), "{error}");
            }
        }

        let tls = format!(
            "[tls]\ncert = {:?}\nkey = {:?}\nca = {:?}",
            path("n1.pem"),
            path("n1-key.pem"),
            path("ca.pem")
        );
        assert_eq!(check(format!("node_id = 'n1'\n{tls}")), Ok(None));
        let error = check(format!("node_id = 'n2'\n{tls}")).expect_err("certificate of another server");
        assert!(error.contains("was issued for n1, but this server has the id n2"), "{error}");
        let mut data = DataDirectory::open(path("data")).expect("open data directory");
        data.bind_id(&"n2".into()).expect("write succeeds");
        let result = check(format!("data_dir = {:?}\n{tls}", path("data")));
        assert_eq!(
            result,
            check(format!("node_id = 'n2'\n{tls}")),
            "the id is read from a data directory that is in use"
        );
    }
}
