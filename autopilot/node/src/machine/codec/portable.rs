//! A hash of a value that stays the same when a new version of its type gains a field with a default.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::defaults::Defaults;
use super::digest::{self, Names, SequenceOrder};
use super::encoded::Encoded;
use super::unchecked::encode_error;

/// Hashes the values of one type.
#[derive(Debug, Default)]
pub(crate) struct PortableHasher(Defaults);

/// A state that is hashed while the next commands are applied.
pub(crate) struct Captured(Encoded<'static>, Names);

impl Captured {
    pub(crate) fn new<T: Serialize>(state: &T, empty: Encoded<'static>) -> io::Result<Self> {
        let (_, names) = digest::digest_with_names(state).map_err(encode_error::<T>)?;
        Ok(Self(empty.with_value(state)?, names))
    }
}

impl PortableHasher {
    /// `bytes` is the encoded response. The order of a sequence does not count, because it may be that of a hash map.
    pub(crate) fn response<T: Serialize + DeserializeOwned>(
        &self,
        value: &T,
        bytes: &[u8],
    ) -> io::Result<u64> {
        let hash =
            |omitted| digest::portable(value, SequenceOrder::Ignored, omitted).map_err(encode_error::<T>);
        let (whole, has_fields) = hash(&[])?;
        if !has_fields {
            return Ok(whole);
        }
        let (_, names) = digest::digest_with_names(value).map_err(encode_error::<T>)?;
        let omitted = self.0.unused_paths::<T>(&bytes.into(), &names)?;
        if omitted.is_empty() { Ok(whole) } else { Ok(hash(&omitted)?.0) }
    }

    pub(crate) fn state<T: Serialize + DeserializeOwned>(
        &self,
        Captured(bytes, names): &Captured,
    ) -> io::Result<u64> {
        let omitted = self.0.unused_paths::<T>(bytes, names)?;
        let hashed = digest::portable(&bytes.decode::<T>()?, SequenceOrder::ByType, &omitted);
        Ok(hashed.map_err(encode_error::<T>)?.0)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde::Deserialize;

    use super::super::unchecked::encode;
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct State<Job> {
        jobs: BTreeMap<String, Option<Result<Job, ()>>>,
        queue: Vec<u32>,
    }

    #[derive(Clone, Serialize, Deserialize)]
    struct Old {
        name: String,
        runs: u32,
    }

    #[derive(Clone, Serialize, Deserialize)]
    #[serde(default)]
    struct New {
        name: String,
        runs: u64,
        tags: Vec<String>,
        limit: u32,
    }

    impl Default for New {
        fn default() -> Self {
            Self { name: String::new(), runs: 0, tags: Vec::new(), limit: 100 }
        }
    }

    fn hashes<Job: Clone + Serialize + DeserializeOwned>(job: &Job, queue: [u32; 2]) -> [u64; 2] {
        let jobs = ["one", "two"].map(|key| (key.to_owned(), Some(Ok(job.clone())))).into();
        let (state, hasher) = (State { jobs, queue: queue.into() }, PortableHasher::default());
        let captured = Captured::new(&state, Encoded::default()).unwrap();
        [
            hasher.state::<State<Job>>(&captured).unwrap(),
            hasher.response(&state, &encode(&state).unwrap()).unwrap(),
        ]
    }

    #[test]
    fn only_a_field_with_its_default_is_left_out() {
        let old = hashes(&Old { name: "a".into(), runs: 0 }, [1, 2]);
        let new = New { name: "a".into(), ..New::default() };
        assert_eq!(hashes(&new, [1, 2]), old);
        assert_eq!(
            hashes(&New { runs: 3, ..new.clone() }, [1, 2]),
            hashes(&Old { name: "a".into(), runs: 3 }, [1, 2])
        );
        for changed in [
            New { limit: 0, ..new.clone() },
            New { runs: 1, ..new.clone() },
            New { tags: vec![String::new()], ..new.clone() },
            New::default(),
        ] {
            assert!(hashes(&changed, [1, 2]).iter().zip(old).all(|(one, other)| *one != other));
        }
        let reordered = hashes(&new, [2, 1]);
        assert_eq!([reordered[0] == old[0], reordered[1] == old[1]], [false, true]);
    }
}
