//! Encodes and decodes `MessagePack` with field names, with no checks beyond those of serde.

use std::any::type_name;
use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) fn encode<T: Serialize>(value: &T) -> io::Result<Vec<u8>> {
    rmp_serde::to_vec_named(value).map_err(encode_error::<T>)
}

#[expect(clippy::needless_pass_by_value, reason = "passed to map_err")]
pub(super) fn encode_error<T>(error: rmp_serde::encode::Error) -> io::Error {
    io::Error::other(format!("{} cannot be encoded: {error}", type_name::<T>()))
}

/// Decodes the first value, and ignores the fields that `T` does not have. An error names the type and the field.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> io::Result<T> {
    rmp_serde::from_slice(bytes).map_err(|error| {
        let traced =
            serde_path_to_error::deserialize::<_, T>(&mut rmp_serde::Deserializer::from_read_ref(bytes));
        let path = traced.err().map(|error| error.path().to_string()).filter(|path| path != ".");
        let location = path.map_or_else(String::new, |path| format!(" at {path}"));
        io::Error::other(format!("{}{location}: {error}", type_name::<T>()))
    })
}
