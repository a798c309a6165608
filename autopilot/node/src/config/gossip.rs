//! `[gossip]`: the gossip encryption keys.

use std::path::PathBuf;

use serde::Deserialize;
use serde::de::Error;
use toml::Spanned;
use toml::de::DeTable;

use super::error::ConfigError;
use crate::gossip::{Key, KeyError, Keyring, Plain};

/// The `[gossip]` section and its flags. Keys have no flag, which any local user could read.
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
    plain: Option<Plain>,
}

/// The part of the file that holds `[gossip]`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct GossipTable {
    gossip: GossipSection,
}

impl GossipSection {
    /// Removes and parses the section from a file.
    pub(super) fn take_out_of(file: &mut Spanned<DeTable<'_>>) -> Result<Self, toml::de::Error> {
        let taken: DeTable<'_> = file.get_mut().remove_entry("gossip").into_iter().collect();
        GossipTable::deserialize(toml::Deserializer::from(Spanned::new(file.span(), taken)))
            .map(|table| table.gossip)
    }

    /// Applies the flags.
    pub(super) fn with(mut self, args: &Self) -> Self {
        if args.keys.is_some() || args.keys_file.is_some() {
            (self.keys, self.keys_file) = (args.keys.clone(), args.keys_file.clone());
        }
        Self { plain: args.plain.or(self.plain), ..self }
    }

    /// Loads and validates the keys.
    pub(super) fn keyring(self) -> Result<Keyring, ConfigError> {
        let wrong = |key, message| Err(ConfigError::Value { key, message });
        let keys = match (self.keys, self.keys_file) {
            (None, None) if self.plain.is_some() => {
                return wrong(
                    "gossip.plain",
                    "requires gossip.keys; without keys, gossip is not encrypted".to_owned(),
                );
            }
            (None, None) => return Ok(Keyring::default()),
            (Some(_), Some(_)) => {
                return wrong(
                    "gossip.keys_file",
                    "conflicts with gossip.keys; set only one of them".to_owned(),
                );
            }
            (Some(keys), None) => Ok(keys),
            (None, Some(file)) => match autopilot_operator::typed::read_text(&file) {
                Ok(text) => text.lines().filter(|line| !line.trim().is_empty()).map(Key::parse).collect(),
                Err(error) => {
                    return wrong("gossip.keys_file", format!("cannot read {}: {error}", file.display()));
                }
            },
        };
        let keyring = keys.and_then(|keys| Keyring::new(keys, self.plain.unwrap_or_default()));
        keyring.or_else(|error| wrong("gossip.keys", error.to_string()))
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

    fn ring(text: &str, args: &GossipSection) -> Result<Keyring, String> {
        section(text)?.with(args).keyring().map_err(|error| error.to_string())
    }

    fn keyring(keys: &[&str], plain: Plain) -> Result<Keyring, String> {
        let keys = keys.iter().map(|key| Key::parse(key).expect("a key")).collect();
        Ok(Keyring::new(keys, plain).expect("few"))
    }

    #[test]
    fn keys_come_from_the_file_or_from_one_of_their_own_and_arguments_come_first() {
        let none = GossipSection::default();
        assert_eq!(ring("", &none), Ok(Keyring::default()));
        assert_eq!(ring(&format!("keys = '{KEY}'"), &none), keyring(&[KEY], Plain::Refuse));
        let two = format!("plain = 'send'\nkeys = ['{KEY}', '{OTHER}']");
        assert_eq!(ring(&two, &none), keyring(&[KEY, OTHER], Plain::Send));

        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("keys");
        std::fs::write(&file, format!("{OTHER}\r\n\n{KEY}\n")).expect("written");
        let args = GossipSection { keys_file: Some(file.clone()), plain: Some(Plain::Accept), keys: None };
        assert_eq!(ring(&two, &args), keyring(&[OTHER, KEY], Plain::Accept));
        let both = format!("keys = ['{KEY}']\nkeys_file = {file:?}");
        assert!(ring(&both, &none).expect_err("both").contains("set only one of them"));
        std::fs::write(&file, "\n").expect("written");
        assert!(ring("", &args).expect_err("a file that was cut").contains("no key"));
        std::fs::remove_file(&file).expect("there");
        assert!(ring("", &args).expect_err("no file").contains("gossip.keys_file: cannot read"));
    }

    #[test]
    fn what_is_no_key_is_refused_and_not_repeated() {
        let cut = &KEY[..KEY.len() - 4];
        for wrong in
            [format!("keys = ['{cut}']"), format!("keys = '{cut}'"), format!("keys = {{ a = '{cut}' }}")]
        {
            let error = section(&wrong).expect_err("no key");
            let told = error.lines().last().expect("a line");
            assert!(told.contains("key") && !told.contains(cut), "{told}");
        }
        let none = GossipSection::default();
        assert!(ring("keys = []", &none).expect_err("no key").contains("no key"));
        assert!(ring("plain = 'send'", &none).expect_err("no key").contains("gossip.plain"));
    }
}
