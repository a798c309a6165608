//! Encodes a value as `MessagePack` only if it decodes to the same value. The two values are compared by their digests.

use std::any::type_name;
use std::io;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::defaults::Defaults;
use super::digest::{self, SequenceOrder};
use super::encoded::Encoded;
use super::unchecked::{self, encode_error};

/// Encodes the response to a command. No other release of the application stores it, so unlike in `Encoder::verify`,
/// fields with default values need not be marked.
pub(crate) fn encode_checked<T: Serialize + DeserializeOwned>(value: &T) -> io::Result<Vec<u8>> {
    let bytes = unchecked::encode(value)?;
    let digest = |value: &T| digest::digest(value).map_err(encode_error::<T>);
    if digest(&unchecked::decode(&bytes).map_err(|error| cannot_decode(&error))?)? != digest(value)? {
        return Err(round_trip_error(value));
    }
    Ok(bytes)
}

/// An encoded value that has not been decoded yet.
pub(crate) struct UnverifiedEncoding {
    bytes: Encoded<'static>,
    digest: u64,
}

impl UnverifiedEncoding {
    pub(crate) fn new<T: Serialize>(value: &T, empty: Encoded<'static>) -> io::Result<Self> {
        Ok(Self {
            bytes: empty.with_value(value)?,
            digest: digest::digest(value).map_err(encode_error::<T>)?,
        })
    }
}

/// Encodes the commands or the states of one type.
#[derive(Debug)]
pub(crate) struct Encoder<T> {
    defaults: Defaults,
    marker: PhantomData<fn(T)>,
}

impl<T> Default for Encoder<T> {
    fn default() -> Self {
        Self { defaults: Defaults::default(), marker: PhantomData }
    }
}

impl<T: Serialize + DeserializeOwned> Encoder<T> {
    pub(crate) fn encode(&self, value: &T) -> io::Result<Vec<u8>> {
        let encoding = UnverifiedEncoding::new(value, Encoded::default())?;
        let mut bytes = Vec::with_capacity(encoding.bytes.len() + 16);
        self.verify(&encoding, &mut bytes, || round_trip_error(value)).map(|()| bytes)
    }

    /// Decodes the value, and writes it with marks on the fields that have their default value, so that a release without them may skip
    /// them. `explain` builds the error if it decodes to another value.
    pub(crate) fn verify(
        &self,
        value: &UnverifiedEncoding,
        out: &mut dyn io::Write,
        explain: impl FnOnce() -> io::Error,
    ) -> io::Result<()> {
        let (digest, names) =
            digest::digest_with_names(&value.bytes.decode::<T>().map_err(|error| cannot_decode(&error))?)
                .map_err(encode_error::<T>)?;
        if digest != value.digest {
            return Err(explain());
        }
        self.defaults.flag_as_default::<T>(&value.bytes, &names, out)
    }
}

fn cannot_decode(error: &io::Error) -> io::Error {
    io::Error::other(format!("the encoded value cannot be decoded: {error}"))
}

/// Describes how a value changes in a round trip.
pub(crate) fn round_trip_error<T: Serialize + DeserializeOwned>(value: &T) -> io::Error {
    let decoded = unchecked::encode(value).and_then(|bytes| unchecked::decode::<T>(&bytes)).ok();
    let path = decoded
        .and_then(|decoded| digest::difference(value, &decoded, SequenceOrder::Ignored).ok().flatten());
    io::Error::other(format!(
        "{}{} decodes to another value than was encoded; for example, `Some(None)` and `Some(())` decode to `None`, so use an enum or a bool there",
        type_name::<T>(),
        path.unwrap_or_default()
    ))
}
