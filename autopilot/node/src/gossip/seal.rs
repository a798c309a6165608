//! Gossip encryption with shared keys. Datagrams are encrypted before sending and decrypted before parsing.
//!
//! An encrypted datagram starts with a marker byte and a salt of [`RANDOM_BYTES`] random bytes; the rest is encrypted
//! and authenticated. Each datagram's key is derived from the shared key and the salt, so servers need not coordinate
//! nonces, however many datagrams they send.
//!
//! There is no replay protection. Members keep the highest generation and version of each peer, so a replay cannot
//! make one leave or fail. It can make one appear alive a few seconds longer, or reappear after it was pruned. Raft
//! tracks contact with its members independently.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::Deserialize;
use thiserror::Error;

use super::identity::DATAGRAM_BYTES_MAX;

/// Key length in bytes.
const KEY_BYTES: usize = 32;
/// Salt length: that of an XChaCha20 nonce, so random values do not collide.
pub(super) const RANDOM_BYTES: usize = 24;
/// Authentication tag length.
const TAG_BYTES: usize = 16;
/// Maximum payload size, with or without encryption.
pub(super) const INSIDE_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - SEAL_BYTES;
const SEAL_BYTES: usize = 1 + RANDOM_BYTES + TAG_BYTES;
/// First byte of an encrypted datagram. Plaintext starts with its format number, which differs.
const SEALED: u8 = 0xa5;
/// Every key is tried on untrusted input, and a rotation needs only two.
const KEYS_MAX: usize = 8;

/// A secret that the servers of a cluster share.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key([u8; KEY_BYTES]);

impl Key {
    /// Parses the `Display` form of a [`Key`].
    ///
    /// # Errors
    /// The text is not a key. The error omits the text.
    pub(crate) fn parse(text: &str) -> Result<Self, KeyError> {
        let bytes = BASE64_STANDARD.decode(text.trim()).map_err(|_| KeyError::Form)?;
        bytes.try_into().map(Self).map_err(|_| KeyError::Form)
    }

    pub(crate) const fn of(random: [u8; KEY_BYTES]) -> Self {
        Self(random)
    }

    /// Derives the key of one datagram from its salt.
    fn of_datagram(&self, random: &[u8]) -> LessSafeKey {
        let derived = Salt::new(HKDF_SHA256, random).extract(&self.0);
        let derived = derived.expand(&[b"autopilot gossip"], &CHACHA20_POLY1305);
        LessSafeKey::new(UnboundKey::from(derived.expect("as long as a key is")))
    }
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&BASE64_STANDARD.encode(self.0))
    }
}

/// Keeps the key out of logs and panics.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(..)")
    }
}

/// Why keys cannot be used.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(crate) enum KeyError {
    /// The text is not a key.
    #[error("a key must be 32 bytes in base64; create one with: autopilot keygen")]
    Form,
    /// The list is empty, which must not silently disable encryption.
    #[error("the list has no keys; omit it to disable gossip encryption")]
    None,
    /// The list has too many keys.
    #[error("more than {KEYS_MAX} keys; remove those that no server encrypts with any more")]
    TooMany,
}

/// How a server with keys treats plaintext gossip. Used to migrate a running cluster to encryption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub(crate) enum Plain {
    /// Send and accept only encrypted gossip.
    #[default]
    Refuse,
    /// Send encrypted gossip, and accept both kinds.
    Accept,
    /// Send plaintext gossip, and accept both kinds.
    Send,
}

/// A server's gossip keys. Without keys, gossip is plaintext.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Keyring {
    /// The first key encrypts; any key decrypts.
    keys: Vec<Key>,
    plain: Plain,
}

/// Why a datagram was rejected. Nothing was changed.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(super) enum Refused {
    /// It is not encrypted.
    #[error("it is not encrypted, and this server requires gossip encryption")]
    Plain,
    /// No key decrypts it.
    #[error("none of this server's gossip keys decrypts it")]
    Key,
}

impl Refused {
    pub(super) const ALL: [Self; 2] = [Self::Plain, Self::Key];

    /// Returns the metric label.
    pub(super) const fn code(self) -> &'static str {
        match self {
            Self::Plain => "plain",
            Self::Key => "key",
        }
    }
}

impl Keyring {
    /// Returns how plain gossip is treated, or `None` without keys.
    pub(crate) fn plain(&self) -> Option<Plain> {
        self.is_enabled().then_some(self.plain)
    }

    /// # Errors
    /// [`KeyError::None`] and [`KeyError::TooMany`].
    pub(crate) fn new(keys: Vec<Key>, plain: Plain) -> Result<Self, KeyError> {
        match keys.len() {
            0 => Err(KeyError::None),
            1..=KEYS_MAX => Ok(Self { keys, plain }),
            _ => Err(KeyError::TooMany),
        }
    }

    /// Returns whether encryption is required.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.keys.is_empty() && self.plain == Plain::Refuse
    }

    /// Returns the datagram in wire form. `random` must never be reused.
    pub(super) fn seal<'a>(&self, random: [u8; RANDOM_BYTES], datagram: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(key) = self.keys.first().filter(|_| self.plain != Plain::Send) else {
            return datagram.into();
        };
        let mut sealed = Vec::with_capacity(datagram.len() + SEAL_BYTES);
        sealed.push(SEALED);
        sealed.extend(random);
        sealed.extend(datagram);
        let (_, inside) = sealed.split_at_mut(1 + RANDOM_BYTES);
        let tag = key.of_datagram(&random).seal_in_place_separate_tag(only_nonce(), Aad::empty(), inside);
        sealed.extend(tag.expect("a datagram is short").as_ref());
        sealed.into()
    }

    /// Decrypts a datagram, or passes plaintext through if allowed.
    pub(super) fn open<'a>(&self, datagram: &'a [u8]) -> Result<Cow<'a, [u8]>, Refused> {
        let sealed = datagram.strip_prefix(&[SEALED]).and_then(|rest| rest.split_at_checked(RANDOM_BYTES));
        let Some((random, inside)) = sealed else {
            return if self.is_enabled() { Err(Refused::Plain) } else { Ok(datagram.into()) };
        };
        let opened = self.keys.iter().find_map(|key| {
            let mut inside = inside.to_vec();
            let opened = key.of_datagram(random).open_in_place(only_nonce(), Aad::empty(), &mut inside);
            let length = opened.ok()?.len();
            inside.truncate(length);
            Some(inside)
        });
        opened.map(Cow::Owned).ok_or(Refused::Key)
    }
}

/// A fixed nonce is safe because each derived key is used once.
fn only_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ring(keys: &[u8], plain: Plain) -> Keyring {
        Keyring { keys: keys.iter().map(|byte| Key([*byte; KEY_BYTES])).collect(), plain }
    }

    const RANDOM: [u8; RANDOM_BYTES] = [9; RANDOM_BYTES];

    #[test]
    fn the_first_key_seals_and_every_key_opens() {
        let inside = b"\x02n1 of cluster 7";
        let sealed = ring(&[1, 2], Plain::Refuse).seal(RANDOM, inside);
        assert_eq!(sealed.len(), inside.len() + SEAL_BYTES);
        assert!(!sealed.windows(2).any(|two| two == b"n1"), "{sealed:?}");
        for keys in [&[1][..], &[1, 2], &[3, 1]] {
            assert_eq!(ring(keys, Plain::Refuse).open(&sealed).as_deref(), Ok(&inside[..]));
        }
        for keys in [&[][..], &[2], &[3, 4]] {
            for plain in [Plain::Refuse, Plain::Accept, Plain::Send] {
                assert_eq!(ring(keys, plain).open(&sealed), Err(Refused::Key));
            }
        }
    }

    #[test]
    fn plain_gossip_is_sent_and_heard_only_where_that_is_said() {
        let inside = &[2, 7][..];
        for (keys, plain, sends, hears) in [
            (&[][..], Plain::Refuse, true, true),
            (&[1], Plain::Refuse, false, false),
            (&[1], Plain::Accept, false, true),
            (&[1], Plain::Send, true, true),
        ] {
            let ring = ring(keys, plain);
            assert_eq!(*ring.seal(RANDOM, inside) == *inside, sends, "{ring:?}");
            let heard = if hears { Ok(inside) } else { Err(Refused::Plain) };
            assert_eq!(ring.open(inside).as_deref(), heard.as_ref().map(|heard| *heard), "{ring:?}");
        }
    }

    /// docs/operations/operations.md says so.
    #[test]
    fn servers_one_step_apart_hear_each_other_while_keys_come_and_change() {
        let taking_on = [ring(&[], Plain::Refuse), ring(&[1], Plain::Send), ring(&[1], Plain::Accept)];
        let changing = [&[1][..], &[1, 2], &[2, 1], &[2]].map(|keys| ring(keys, Plain::Refuse));
        let steps = [&taking_on[..], &changing].concat();
        for two in steps.windows(2) {
            for (from, to) in [(&two[0], &two[1]), (&two[1], &two[0])] {
                let sent = from.seal(RANDOM, &[2, 7]);
                assert_eq!(to.open(&sent).as_deref(), Ok(&[2, 7][..]), "{from:?} to {to:?}");
            }
        }
    }

    /// Datagrams are untrusted input.
    #[test]
    fn whatever_is_changed_is_refused() {
        let ring = ring(&[1], Plain::Refuse);
        let inside = vec![2; INSIDE_BYTES_MAX];
        let sealed = ring.seal(RANDOM, &inside).into_owned();
        assert_eq!(sealed.len(), DATAGRAM_BYTES_MAX);
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(ring.open(&changed).is_err(), "byte {at}");
            assert!(ring.open(&sealed[..at]).is_err(), "cut to {at}");
        }
        crate::testing::fuzz::run(std::slice::from_ref(&sealed), |datagram| {
            assert!(ring.open(datagram).is_err() || datagram == sealed);
        });
    }

    /// Other implementations and versions must be able to decrypt it.
    #[test]
    fn the_bytes_are_those_of_hkdf_and_chacha20_poly1305() {
        let sealed = ring(&[1], Plain::Refuse).seal(RANDOM, b"gossip");
        let hex: String = sealed.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "a5".to_owned() + &"09".repeat(RANDOM_BYTES) + "27f8b25050af408aac970dd8d2d3ae129506a2b89bb4"
        );
    }

    #[test]
    fn a_key_is_32_bytes_in_base64_and_no_error_repeats_it() {
        let key = Key([7; KEY_BYTES]);
        assert_eq!(Key::parse(&format!(" {key}\n")), Ok(key.clone()));
        assert_eq!(format!("{key:?}"), "Key(..)");
        for wrong in ["", "secret", "c2VjcmV0", &format!("{key}{key}")] {
            assert_eq!(Key::parse(wrong), Err(KeyError::Form));
        }
        assert_eq!(Keyring::new(vec![key; KEYS_MAX + 1], Plain::Refuse), Err(KeyError::TooMany));
    }
}
