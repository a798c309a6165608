//! Records which fields the rows of a database may have, so that a build without one of them refuses to serve. Its
//! backups and snapshots would lack the values.

use std::collections::BTreeSet;
use std::io;
use std::time::{Duration, Instant};

use raft::EntryId;
use serde::{Deserialize, Serialize};

use super::rows;
use crate::machine::codec::{self, Encoder, Fields};
use crate::machine::durable::Durable;

/// Sampling delays a stop, so it ends at either of these limits.
const SAMPLING_TIME_MAX: Duration = Duration::from_secs(1);
const SAMPLE_BYTES_MAX: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
pub(super) struct Shape {
    /// The fields of the row type.
    fields: Fields,
    /// Encoded rows, taken at a stop. They show which fields have values, and those that the type does not declare.
    samples: Vec<Vec<u8>>,
    /// The log index at which every field with a value was in a sample.
    complete_at: Option<u64>,
}

impl Shape {
    pub(super) fn declared<D: Durable>() -> Self {
        Self { fields: Fields::of::<D::Row>(), samples: Vec::new(), complete_at: None }
    }

    pub(super) fn sampled<D: Durable>(view: &D::View, applied: EntryId) -> Self {
        let mut shape = Self::declared::<D>();
        let encoder = Encoder::default();
        let deadline = Instant::now() + SAMPLING_TIME_MAX;
        let mut seen = BTreeSet::new();
        let mut size = 0;
        let scanned = rows::for_each::<D>(view, |row| {
            let bytes = encoder.encode(row)?;
            let known = seen.len();
            seen.extend(codec::used_fields(row, &bytes)?);
            if seen.len() > known || shape.samples.is_empty() {
                size += bytes.len();
                shape.samples.extend((size <= SAMPLE_BYTES_MAX).then_some(bytes));
            }
            match size > SAMPLE_BYTES_MAX || Instant::now() > deadline {
                true => Err(io::Error::other("the sample is large enough")),
                false => Ok(()),
            }
        });
        Self { complete_at: scanned.ok().map(|()| applied.index.0), ..shape }
    }

    /// Whether it was stored at an orderly stop.
    pub(super) const fn is_sampled(&self) -> bool {
        !self.samples.is_empty() || self.complete_at.is_some()
    }

    /// Fails if `D` may lose values of a database that has this shape at the entry `applied`.
    pub(super) fn check<D: Durable>(&self, applied: EntryId) -> io::Result<()> {
        let mut is_proven = self.complete_at == Some(applied.index.0);
        for sample in &self.samples {
            match codec::decode::<D::Row>(sample) {
                Ok(_) => drop(codec::decode_lossless::<D::Row>(sample)?),
                Err(error) if error.to_string().contains("unknown variant") => return Err(error),
                // A new field without a default, for example, loses nothing.
                Err(_) => is_proven = false,
            }
        }
        match self.fields.missing_in(&Fields::of::<D::Row>()) {
            Some(field) if !is_proven => Err(io::Error::other(format!(
                "{} has no field `{field}`, so its values would be lost",
                std::any::type_name::<D::Row>()
            ))),
            _ => Ok(()),
        }
    }
}
