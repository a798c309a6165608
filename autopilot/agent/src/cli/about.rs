//! The `version`, `info` and `validate` subcommands.

use std::collections::BTreeMap;
use std::path::PathBuf;

use autopilot_node::Setup;
use clap::Args;
use serde::Deserialize;

use super::render::{clean, json};
use crate::cli::args::AskArgs;
use crate::cli::client::{Client, Method, Request};
use crate::cli::outcome::{Format, Outcome, VerbError};

/// Runs `version`.
pub(crate) fn version() -> Outcome {
    Outcome::line(concat!("autopilot ", env!("CARGO_PKG_VERSION")))
}

/// The statistics in the `agent/self` response.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Figures {
    stats: BTreeMap<String, BTreeMap<String, String>>,
}

/// Runs `info`.
pub(crate) fn info(ask: &AskArgs) -> Result<Outcome, VerbError> {
    info_from(&ask.client()?, ask.format())
}

fn info_from(client: &Client, format: Format) -> Result<Outcome, VerbError> {
    let request = Request::new(Method::Get, "/agent/self");
    let body = client.expect(&request)?;
    let figures: Figures = client.read(&request, &body)?;
    if format == Format::Json {
        return Ok(Outcome::text(json(&serde_json::to_vec(&figures.stats).expect("text is always JSON"))));
    }
    let mut out = String::new();
    for (group, figures) in figures.stats {
        out += &format!("{}:\n", clean(&group));
        out.extend(figures.iter().map(|(name, value)| format!("\t{} = {}\n", clean(name), clean(value))));
    }
    Ok(Outcome::text(out))
}

/// Arguments of `validate`.
#[derive(Debug, Clone, Args)]
pub(crate) struct ValidateArgs {
    /// Configuration file, as for agent --config
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Print nothing if the file is valid
    #[arg(long)]
    quiet: bool,
}

/// Runs `validate`: performs every check that startup does before it opens a port or a directory.
pub(crate) fn validate(args: &ValidateArgs) -> Result<Outcome, VerbError> {
    let note = (!Setup::from_file(&args.file)?.check_security()?).then_some(
        "Note: a certificate is valid for one server only; set node_id, or pass --node-id at startup",
    );
    if args.quiet {
        return Ok(Outcome::default());
    }
    Ok(Outcome::line("Configuration is valid!").with_note(note.map(str::to_owned)))
}

#[cfg(test)]
mod tests {
    use raft::storage::DataDirectory;
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::super::fake::Fake;
    use super::*;
    use autopilot_node::security::ca::{make, write};

    #[test]
    fn figures_stand_in_their_groups() {
        let fake =
            Fake::start(|_| (200, r#"{"Stats":{"raft":{"term":"2","state":"Leader"},"disk":{}}}"#.into()));
        let shown = info_from(&fake.client(), Format::Pretty).expect("an answer");
        assert_eq!(shown, Outcome::text("disk:\nraft:\n\tstate = Leader\n\tterm = 2\n"));
        assert_eq!(fake.requests(), ["GET /v1/agent/self"]);
    }

    #[test]
    fn a_file_is_checked_without_starting_anything() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let file = folder.path().join("agent.toml");
        let data = folder.path().join("data");
        let check = |text: String| {
            std::fs::write(&file, text).expect("written");
            validate(&ValidateArgs { file: file.clone(), quiet: false })
        };
        let good = check(format!("data_dir = {data:?}\nbootstrap_expect = 3"));
        assert_eq!(good.expect("valid"), Outcome::line("Configuration is valid!"));
        assert!(!data.exists());
        let error = check("bootstrap_expects = 3".to_owned()).expect_err("a typing error").to_string();
        assert!(error.contains("bootstrap_expects"), "{error}");
        assert!(check("raft = { election_timeout = \"0s\" }".to_owned()).is_err());
    }

    #[test]
    fn certificates_are_read_as_a_start_reads_them() {
        let folder = tempfile::tempdir().expect("a temporary directory");
        let path = |name: &str| folder.path().join(name);
        let servers = ["n1", "n2"].map(|id| id.parse().expect("a server"));
        make(folder.path(), &servers, &[], 30).expect("certificates");
        let key = KeyPair::generate().expect("a key");
        let mut old = CertificateParams::new(["n1".to_owned()]).expect("a name");
        old.not_after = date_time_ymd(2020, 2, 3);
        write(&path("old.pem"), &old.self_signed(&key).expect("signed").pem()).expect("written");
        write(&path("old-key.pem"), &key.serialize_pem()).expect("written");
        let check = |text: String| {
            std::fs::write(path("agent.toml"), text).expect("written");
            let checked = validate(&ValidateArgs { file: path("agent.toml"), quiet: false });
            checked.map(|outcome| outcome.complaint).map_err(|error| error.to_string())
        };
        for (section, prefix) in [("tls", ""), ("raft", "tls_")] {
            let of = |cert: &str, key: &str| {
                let [cert, key, ca] = [cert, key, "ca.pem"].map(path);
                check(format!(
                    "data_dir = {:?}\n[{section}]\n{prefix}cert = {cert:?}\n{prefix}key = {key:?}\n{prefix}ca = {ca:?}",
                    path("data")
                ))
            };
            let note = of("n1.pem", "n1-key.pem").expect("valid");
            assert_eq!(note.is_some_and(|note| note.contains("node_id")), section == "tls");
            for (cert, key, why) in [
                ("n3.pem", "n1-key.pem", "n3.pem"),
                ("n1.pem", "n3-key.pem", "n3-key.pem"),
                ("n1.pem", "n2-key.pem", "n2-key.pem does not match the certificate in"),
                ("old.pem", "old-key.pem", "old.pem expired on 2020-02-03"),
            ] {
                let error = of(cert, key).expect_err(why);
                assert!(error.starts_with(section) && error.contains(why), "{error}");
            }
        }

        let tls = format!(
            "[tls]\ncert = {:?}\nkey = {:?}\nca = {:?}",
            path("n1.pem"),
            path("n1-key.pem"),
            path("ca.pem")
        );
        assert_eq!(check(format!("node_id = 'n1'\n{tls}")), Ok(None));
        let other = check(format!("node_id = 'n2'\n{tls}")).expect_err("not the one of n2");
        assert!(other.contains("was issued for n1, but this server has the id n2"), "{other}");
        let mut data = DataDirectory::open(path("data")).expect("new");
        data.bind_id(&"n2".into()).expect("written");
        let used = check(format!("data_dir = {:?}\n{tls}", path("data")));
        assert_eq!(used, check(format!("node_id = 'n2'\n{tls}")), "also while a server uses the folder");
    }
}
