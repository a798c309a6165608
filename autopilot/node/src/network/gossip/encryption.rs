//! Gossip encryption with shared keys. Datagrams are encrypted before sending and decrypted before parsing.
//!
//! An encrypted datagram starts with a marker byte and a salt of [`SALT_BYTES`] random bytes; the rest is encrypted
//! and authenticated. Each datagram's key is derived from the shared key and the salt, so servers need not coordinate
//! nonces, however many datagrams they send.
//!
//! There is no replay protection. Members ignore a record of a peer that is older than the one they have, so a replay
//! cannot make a peer leave or fail. It can make one appear alive a few seconds longer, or reappear after it was
//! pruned. Raft tracks contact with its members independently.

use std::borrow::Cow;
use std::fmt;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use ring::hkdf::{HKDF_SHA256, Salt};
use serde::Deserialize;
use thiserror::Error;

use super::identity::DATAGRAM_BYTES_MAX;

const KEY_BYTES: usize = 32;
/// Salt length: that of an XChaCha20 nonce, so random values do not collide.
pub(super) const SALT_BYTES: usize = 24;
/// Authentication tag length.
const TAG_BYTES: usize = 16;
/// Maximum payload size, with or without encryption.
pub(super) const PAYLOAD_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - OVERHEAD_BYTES;
const OVERHEAD_BYTES: usize = 1 + SALT_BYTES + TAG_BYTES;
/// First byte of an encrypted datagram. Plaintext starts with its format number, which differs.
const ENCRYPTED_MARKER: u8 = 0xa5;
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
        let bytes = BASE64_STANDARD.decode(text.trim()).map_err(|_| KeyError::Malformed)?;
        bytes.try_into().map(Self).map_err(|_| KeyError::Malformed)
    }

    pub(crate) const fn from_bytes(bytes: [u8; KEY_BYTES]) -> Self {
        Self(bytes)
    }

    /// Derives the key of one datagram from its salt.
    fn derive(&self, salt: &[u8]) -> LessSafeKey {
        let derived = Salt::new(HKDF_SHA256, salt).extract(&self.0);
        let derived = derived.expand(&[b"autopilot gossip"], &CHACHA20_POLY1305);
        LessSafeKey::new(UnboundKey::from(derived.expect("the output has the length of a key")))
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
    #[error("a key must be 32 bytes in base64; create one with: autopilot keygen")]
    Malformed,
    /// The list is empty, which must not silently disable encryption.
    #[error("the list has no keys; omit it to disable gossip encryption")]
    None,
    #[error("more than {KEYS_MAX} keys; remove those that no server encrypts with any more")]
    TooMany,
}

/// How a server with keys treats plaintext gossip. Used to migrate a running cluster to encryption.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "cli", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub(crate) enum PlaintextMode {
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
    plain: PlaintextMode,
}

/// Why a datagram was rejected. Nothing was changed.
#[derive(Clone, Copy, Debug, Error, PartialEq, Eq)]
pub(super) enum Rejection {
    #[error("it is not encrypted, and this server requires gossip encryption")]
    Plaintext,
    #[error("none of this server's gossip keys decrypts it")]
    Key,
}

impl Rejection {
    pub(super) const ALL: [Self; 2] = [Self::Plaintext, Self::Key];

    /// Returns the metric label.
    pub(super) const fn code(self) -> &'static str {
        match self {
            Self::Plaintext => "plain",
            Self::Key => "key",
        }
    }
}

impl Keyring {
    /// Returns how plain gossip is treated, or `None` without keys.
    pub(crate) fn plain(&self) -> Option<PlaintextMode> {
        (!self.keys.is_empty()).then_some(self.plain)
    }

    pub(crate) fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// # Errors
    /// [`KeyError::None`] and [`KeyError::TooMany`].
    pub(crate) fn new(keys: Vec<Key>, plain: PlaintextMode) -> Result<Self, KeyError> {
        match keys.len() {
            0 => Err(KeyError::None),
            1..=KEYS_MAX => Ok(Self { keys, plain }),
            _ => Err(KeyError::TooMany),
        }
    }

    /// Returns whether encryption is required.
    pub(crate) fn is_enabled(&self) -> bool {
        !self.keys.is_empty() && self.plain == PlaintextMode::Refuse
    }

    /// Returns the datagram in wire form. `salt` must never be reused.
    pub(super) fn encrypt<'a>(&self, salt: [u8; SALT_BYTES], datagram: &'a [u8]) -> Cow<'a, [u8]> {
        let Some(key) = self.keys.first().filter(|_| self.plain != PlaintextMode::Send) else {
            return datagram.into();
        };
        let mut encrypted = Vec::with_capacity(datagram.len() + OVERHEAD_BYTES);
        encrypted.push(ENCRYPTED_MARKER);
        encrypted.extend(salt);
        encrypted.extend(datagram);
        let (_, payload) = encrypted.split_at_mut(1 + SALT_BYTES);
        let tag = key.derive(&salt).seal_in_place_separate_tag(fixed_nonce(), Aad::empty(), payload);
        encrypted.extend(tag.expect("a datagram is short").as_ref());
        encrypted.into()
    }

    /// Decrypts a datagram, or passes plaintext through if allowed.
    pub(super) fn decrypt<'a>(&self, datagram: &'a [u8]) -> Result<Cow<'a, [u8]>, Rejection> {
        let encrypted =
            datagram.strip_prefix(&[ENCRYPTED_MARKER]).and_then(|rest| rest.split_at_checked(SALT_BYTES));
        let Some((salt, payload)) = encrypted else {
            return if self.is_enabled() { Err(Rejection::Plaintext) } else { Ok(datagram.into()) };
        };
        let decrypted = self.keys.iter().find_map(|key| {
            let mut payload = payload.to_vec();
            let decrypted = key.derive(salt).open_in_place(fixed_nonce(), Aad::empty(), &mut payload);
            let length = decrypted.ok()?.len();
            payload.truncate(length);
            Some(payload)
        });
        decrypted.map(Cow::Owned).ok_or(Rejection::Key)
    }
}

/// A fixed nonce is safe because each derived key is used once.
fn fixed_nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; 12])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keyring(keys: &[u8], plain: PlaintextMode) -> Keyring {
        Keyring { keys: keys.iter().map(|byte| Key([*byte; KEY_BYTES])).collect(), plain }
    }

    const SALT: [u8; SALT_BYTES] = [9; SALT_BYTES];

    #[test]
    fn first_key_encrypts_and_any_key_decrypts() {
        let plaintext = b"\x02n1 of cluster 7";
        let encrypted = keyring(&[1, 2], PlaintextMode::Refuse).encrypt(SALT, plaintext);
        assert_eq!(encrypted.len(), plaintext.len() + OVERHEAD_BYTES);
        assert!(!encrypted.windows(2).any(|pair| pair == b"n1"), "{encrypted:?}");
        for keys in [&[1][..], &[1, 2], &[3, 1]] {
            assert_eq!(
                keyring(keys, PlaintextMode::Refuse).decrypt(&encrypted).as_deref(),
                Ok(&plaintext[..])
            );
        }
        for keys in [&[][..], &[2], &[3, 4]] {
            for plain in [PlaintextMode::Refuse, PlaintextMode::Accept, PlaintextMode::Send] {
                assert_eq!(keyring(keys, plain).decrypt(&encrypted), Err(Rejection::Key));
            }
        }
    }

    #[test]
    fn plaintext_follows_the_configured_mode() {
        let plaintext = &[2, 7][..];
        for (keys, plain, sends_plaintext, accepts_plaintext) in [
            (&[][..], PlaintextMode::Refuse, true, true),
            (&[1], PlaintextMode::Refuse, false, false),
            (&[1], PlaintextMode::Accept, false, true),
            (&[1], PlaintextMode::Send, true, true),
        ] {
            let keyring = keyring(keys, plain);
            assert_eq!(*keyring.encrypt(SALT, plaintext) == *plaintext, sends_plaintext, "{keyring:?}");
            let expected = if accepts_plaintext { Ok(plaintext) } else { Err(Rejection::Plaintext) };
            assert_eq!(
                keyring.decrypt(plaintext).as_deref(),
                expected.as_ref().map(|expected| *expected),
                "{keyring:?}"
            );
        }
    }

    /// The migration steps of docs/operations/security.md.
    #[test]
    fn adjacent_rotation_steps_interoperate() {
        let enabling = [
            keyring(&[], PlaintextMode::Refuse),
            keyring(&[1], PlaintextMode::Send),
            keyring(&[1], PlaintextMode::Accept),
        ];
        let rotating = [&[1][..], &[1, 2], &[2, 1], &[2]].map(|keys| keyring(keys, PlaintextMode::Refuse));
        let steps = [&enabling[..], &rotating].concat();
        for pair in steps.windows(2) {
            for (from, to) in [(&pair[0], &pair[1]), (&pair[1], &pair[0])] {
                let sent = from.encrypt(SALT, &[2, 7]);
                assert_eq!(to.decrypt(&sent).as_deref(), Ok(&[2, 7][..]), "{from:?} to {to:?}");
            }
        }
    }

    /// Datagrams are untrusted input.
    #[test]
    fn tampered_datagrams_are_rejected() {
        let keyring = keyring(&[1], PlaintextMode::Refuse);
        let plaintext = vec![2; PAYLOAD_BYTES_MAX];
        let encrypted = keyring.encrypt(SALT, &plaintext).into_owned();
        assert_eq!(encrypted.len(), DATAGRAM_BYTES_MAX);
        for offset in 0..encrypted.len() {
            let mut changed = encrypted.clone();
            changed[offset] ^= 1;
            assert!(keyring.decrypt(&changed).is_err(), "byte {offset}");
            assert!(keyring.decrypt(&encrypted[..offset]).is_err(), "truncated to {offset}");
        }
        crate::testing::fuzz::run(std::slice::from_ref(&encrypted), |datagram| {
            assert!(keyring.decrypt(datagram).is_err() || datagram == encrypted);
        });
    }

    /// Other implementations and versions must be able to decrypt it.
    #[test]
    fn wire_format_matches_hkdf_chacha20_poly1305() {
        let encrypted = keyring(&[1], PlaintextMode::Refuse).encrypt(SALT, b"gossip");
        let hex: String = encrypted.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(
            hex,
            "a5".to_owned() + &"09".repeat(SALT_BYTES) + "27f8b25050af408aac970dd8d2d3ae129506a2b89bb4"
        );
    }

    #[test]
    fn key_is_32_base64_bytes_and_redacted() {
        let key = Key([7; KEY_BYTES]);
        assert_eq!(Key::parse(&format!(" {key}\n")), Ok(key.clone()));
        assert_eq!(format!("{key:?}"), "Key(..)");
        for invalid in ["", "secret", "c2VjcmV0", &format!("{key}{key}")] {
            assert_eq!(Key::parse(invalid), Err(KeyError::Malformed));
        }
        assert_eq!(Keyring::new(vec![key; KEYS_MAX + 1], PlaintextMode::Refuse), Err(KeyError::TooMany));
    }
}
