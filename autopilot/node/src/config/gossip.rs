//! `[gossip]`: the gossip encryption keys.

use std::path::PathBuf;

use raft_files::Kind;
use raft_files::redact;
use serde::Deserialize;
use serde::de::Error;
use toml::Spanned;
use toml::de::DeTable;

use super::error::ConfigError;
use crate::network::gossip::{Key, KeyError, Keyring, PlaintextMode};
use crate::network::security::certificates::reject_world_accessible;

/// The `[gossip]` section and its flags. There is no flag for keys, because any local user can read a command line.
#[derive(Clone, Debug, Default, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::Args))]
#[serde(deny_unknown_fields, default)]
pub(crate) struct GossipSection {
    /// Gossip encryption keys; the first encrypts, all decrypt
    #[cfg_attr(feature = "cli", arg(skip))]
    #[serde(deserialize_with = "keys")]
    keys: Option<Vec<Key>>,
    /// File of gossip encryption keys, one per line; the first encrypts, all decrypt [default: no encryption]
    #[cfg_attr(
        feature = "cli",
        arg(long = "gossip-keys-file", value_name = "FILE", id = "gossip_keys_file")
    )]
    keys_file: Option<PathBuf>,
    /// How a server with keys treats plaintext gossip. Change only while migrating a cluster to gossip encryption
    /// [default: refuse]
    #[cfg_attr(feature = "cli", arg(long = "gossip-plain", value_enum, id = "gossip_plain"))]
    plain: Option<PlaintextMode>,
}

/// The part of the file that holds `[gossip]`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct GossipTable {
    gossip: GossipSection,
}

impl GossipSection {
    /// Removes and parses the section from a file.
    pub(super) fn extract_from(file: &mut Spanned<DeTable<'_>>) -> Result<Self, toml::de::Error> {
        let extracted: DeTable<'_> = file.get_mut().remove_entry("gossip").into_iter().collect();
        GossipTable::deserialize(toml::Deserializer::from(Spanned::new(file.span(), extracted)))
            .map(|table| table.gossip)
    }

    pub(super) const fn has_inline_keys(&self) -> bool {
        self.keys.is_some()
    }

    /// Applies the flags.
    pub(super) fn with(mut self, args: &Self) -> Self {
        if args.keys.is_some() || args.keys_file.is_some() {
            self.keys = args.keys.clone();
            self.keys_file = args.keys_file.clone();
        }
        Self { plain: args.plain.or(self.plain), ..self }
    }

    /// Loads and validates the keys.
    pub(super) fn keyring(self) -> Result<Keyring, ConfigError> {
        let invalid = |key, message| Err(ConfigError::Value { key, message });
        if let Some(file) = &self.keys_file {
            reject_world_accessible("gossip.keys_file", file)?;
        }
        let keys = match (self.keys, self.keys_file) {
            (None, None) if self.plain.is_some() => {
                return invalid(
                    "gossip.plain",
                    "requires gossip.keys; without keys, gossip is not encrypted".to_owned(),
                );
            }
            (None, None) => return Ok(Keyring::default()),
            (Some(_), Some(_)) => {
                return invalid(
                    "gossip.keys_file",
                    "conflicts with gossip.keys; set only one of them".to_owned(),
                );
            }
            (Some(keys), None) => Ok(keys),
            (None, Some(file)) => match raft_files::read_text(&file, Kind::Secret) {
                Ok(text) => text.lines().filter(|line| !line.trim().is_empty()).map(Key::parse).collect(),
                Err(error) => {
                    let file = redact::file(&file, "keys file");
                    return invalid("gossip.keys_file", format!("cannot read {}: {error}", file.display()));
                }
            },
        };
        let keyring = keys.and_then(|keys| Keyring::new(keys, self.plain.unwrap_or_default()));
        keyring.or_else(|error| invalid("gossip.keys", error.to_string()))
    }
}

/// Parses a key or a list of keys. Errors never include the input.
fn keys<'de, D: serde::Deserializer<'de>>(texts: D) -> Result<Option<Vec<Key>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a list of keys")]
    enum Texts {
        One(String),
        Many(Vec<String>),
    }
    let texts = match Texts::deserialize(texts)? {
        Texts::One(text) => vec![text],
        Texts::Many(texts) => texts,
    };
    texts
        .iter()
        .map(|text| Key::parse(text))
        .collect::<Result<_, KeyError>>()
        .map(Some)
        .map_err(D::Error::custom)
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "AQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQE=";
    const OTHER: &str = "AgICAgICAgICAgICAgICAgICAgICAgICAgICAgICAgI=";

    fn section(text: &str) -> Result<GossipSection, String> {
        toml::from_str(text).map_err(|error| error.to_string())
    }

    fn load(text: &str, args: &GossipSection) -> Result<Keyring, String> {
        section(text)?.with(args).keyring().map_err(|error| error.to_string())
    }

    fn keyring(keys: &[&str], plain: PlaintextMode) -> Result<Keyring, String> {
        let keys = keys.iter().map(|key| Key::parse(key).expect("a key")).collect();
        Ok(Keyring::new(keys, plain).expect("a valid number of keys"))
    }

    #[test]
    fn keys_load_inline_or_from_file_flags_win() {
        let no_flags = GossipSection::default();
        assert_eq!(load("", &no_flags), Ok(Keyring::default()));
        assert_eq!(load(&format!("keys = '{KEY}'"), &no_flags), keyring(&[KEY], PlaintextMode::Refuse));
        let two_keys = format!("plain = 'send'\nkeys = ['{KEY}', '{OTHER}']");
        assert_eq!(load(&two_keys, &no_flags), keyring(&[KEY, OTHER], PlaintextMode::Send));

        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("keys");
        crate::network::security::ca::write(&file, &format!("{OTHER}\r\n\n{KEY}\n")).expect("written");
        let args =
            GossipSection { keys_file: Some(file.clone()), plain: Some(PlaintextMode::Accept), keys: None };
        assert_eq!(load(&two_keys, &args), keyring(&[OTHER, KEY], PlaintextMode::Accept));
        let both = format!("keys = ['{KEY}']\nkeys_file = {file:?}");
        assert!(load(&both, &no_flags).expect_err("both").contains("set only one of them"));
        std::fs::write(&file, "\n").expect("written");
        assert!(load("", &args).expect_err("an empty key file").contains("no key"));
        std::fs::remove_file(&file).expect("the file exists");
        assert!(load("", &args).expect_err("no file").contains("gossip.keys_file: cannot read"));
    }

    #[test]
    fn invalid_key_is_rejected_and_not_echoed() {
        let truncated = &KEY[..KEY.len() - 4];
        for invalid in [
            format!("keys = ['{truncated}']"),
            format!("keys = '{truncated}'"),
            format!("keys = {{ a = '{truncated}' }}"),
        ] {
            let error = section(&invalid).expect_err("no key");
            let message = error.lines().last().expect("a line");
            assert!(message.contains("key") && !message.contains(truncated), "{message}");
        }
        let no_flags = GossipSection::default();
        assert!(load("keys = []", &no_flags).expect_err("no key").contains("no key"));
        assert!(load("plain = 'send'", &no_flags).expect_err("no key").contains("gossip.plain"));
    }
}
