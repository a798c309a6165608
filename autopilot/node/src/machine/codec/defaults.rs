//! Flags the fields that have their default value, so that a release of the application without such a field can ignore
//! it.
//!
//! Serde does not expose defaults. The default of a field is what it decodes to when it is left out.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::io::{self, Write};

use parking_lot::RwLock;
use rmp::Marker;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::digest::{Names, digest_with_names, mix, mix_bytes};
use super::encoded::Encoded;
use super::msgpack::{self, Editor, Field, NAME_BYTES_MAX};

/// A larger value is not compared with the default.
const VALUE_BYTES_MAX: usize = 1024;
/// A field is visited after those inside it. If it is flagged, it starts at most this far before their ends.
const FIELD_BYTES_MAX: usize = VALUE_BYTES_MAX + NAME_BYTES_MAX + 5;
/// How many flags are gathered before they are written.
const EDITS_MAX: usize = 4096;
/// Limits the cache for recursive types, which have any number of paths.
const FIELDS_MAX: usize = 4096;

/// The known defaults of one type, by [`field_id`]; `None` for a field without one.
#[derive(Debug, Default)]
pub(super) struct Defaults(RwLock<HashMap<u64, Option<Vec<u8>>>>);

/// Identifies a field by its path and the number of fields in its struct. That number tells apart most variants of an
/// internally tagged enum, which share their path.
fn field_id(field: &Field<'_>) -> u64 {
    mix(field.path, field.siblings.into())
}

/// Visits the struct fields in an encoded value: the map entries whose key is among `names`, the value's field and
/// variant names.
fn fields<'a>(bytes: &'a Encoded<'a>, names: &Names, visit: impl FnMut(Field<'a>)) {
    msgpack::fields(bytes, |key| str::from_utf8(key).is_ok_and(|key| names.contains(key)), visit);
}

/// Returns a hash for each name in a value, and for each field that its encoding does not flag as a default.
pub(crate) fn used_fields(value: &impl Serialize, bytes: &[u8]) -> io::Result<Vec<u64>> {
    let (_, names) = digest_with_names(value).map_err(io::Error::other)?;
    let mut used: Vec<u64> = names.iter().map(|name| mix_bytes(1, name.as_bytes())).collect();
    fields(&bytes.into(), &names, |field| used.extend((!field.is_default).then(|| field_id(&field))));
    Ok(used)
}

impl Defaults {
    /// Copies an encoded `T`, and flags each field that has its default value wherever it occurs.
    pub(super) fn flag_as_default<T: Serialize + DeserializeOwned>(
        &self,
        bytes: &Encoded<'_>,
        names: &Names,
        out: &mut dyn Write,
    ) -> io::Result<()> {
        let mut values = uniform_values(bytes, names)?;
        values.retain(|id, (_, value)| {
            let has_capacity = || self.0.read().len() < FIELDS_MAX || self.0.read().contains_key(id);
            value.is_some()
                && has_capacity()
                && self.with_default::<T, _>(*id, bytes, names, |default| default == value.as_deref())
        });
        let mut editor = Editor::new(bytes, out, Vec::new());
        let mut written = Ok(());
        if !values.is_empty() {
            fields(bytes, names, |field| {
                if written.is_ok() && values.contains_key(&field_id(&field)) {
                    editor.edits.extend(field.flag_as_default());
                    if editor.edits.len() >= EDITS_MAX {
                        written = editor.apply_before(field.value.end.saturating_sub(FIELD_BYTES_MAX));
                    }
                }
            });
        }
        written.and_then(|()| editor.finish()).and_then(|()| bytes.check_reads())
    }

    /// Returns the sorted paths of the fields that hold nothing wherever they occur: their default or, without one, a zero. The
    /// latter lets a new version declare a default for a field that has none.
    pub(super) fn unused_paths<T: Serialize + DeserializeOwned>(
        &self,
        bytes: &Encoded<'_>,
        names: &Names,
    ) -> io::Result<Vec<u64>> {
        let mut paths = BTreeMap::new();
        for (id, (path, value)) in uniform_values(bytes, names)? {
            let is_unused = value.is_some_and(|value| {
                self.with_default::<T, _>(id, bytes, names, |default| {
                    default.map_or_else(|| is_zero(&value), |it| *it == *value)
                })
            });
            *paths.entry(path).or_insert(true) &= is_unused;
        }
        bytes.check_reads()?;
        Ok(paths.into_iter().filter_map(|(path, is_unused)| is_unused.then_some(path)).collect())
    }

    fn with_default<T: Serialize + DeserializeOwned, R>(
        &self,
        id: u64,
        bytes: &Encoded<'_>,
        names: &Names,
        read: impl FnOnce(Option<&[u8]>) -> R,
    ) -> R {
        if let Some(default) = self.0.read().get(&id) {
            return read(default.as_deref());
        }
        let default = default_of::<T>(id, bytes, names);
        let result = read(default.as_deref());
        let mut cache = self.0.write();
        if cache.len() < FIELDS_MAX {
            cache.insert(id, default);
        }
        result
    }
}

/// For each [`field_id`], the path, and the value if it is small and the same wherever the field occurs.
type Values<'a> = BTreeMap<u64, (u64, Option<Cow<'a, [u8]>>)>;

fn uniform_values<'a>(bytes: &'a Encoded<'a>, names: &Names) -> io::Result<Values<'a>> {
    let mut values = Values::new();
    if !names.is_empty() {
        fields(bytes, names, |field| {
            let value =
                || bytes.get(Some(field.value.clone()).filter(|range| range.len() <= VALUE_BYTES_MAX)?);
            let (_, first) = values.entry(field_id(&field)).or_insert_with(|| (field.path, value()));
            first.take_if(|first| Some(&*first) != value().as_ref());
        });
    }
    bytes.check_reads().map(|()| values)
}

/// Whether it is `None`, false, the number zero, or an empty text or collection.
fn is_zero(value: &[u8]) -> bool {
    use Marker as M;
    let Some((marker, rest)) = value.split_first() else { return false };
    let may_be = matches!(
        M::from_u8(*marker),
        M::Null
            | M::False
            | M::FixPos(0)
            | M::F32
            | M::F64
            | M::FixStr(0)
            | M::Bin8
            | M::FixArray(0)
            | M::FixMap(0)
    );
    may_be && rest.iter().all(|byte| *byte == 0)
}

fn default_of<T: Serialize + DeserializeOwned>(
    target: u64,
    bytes: &Encoded<'_>,
    names: &Names,
) -> Option<Vec<u8>> {
    let mut edits = Vec::new();
    fields(bytes, names, |field| {
        if field_id(&field) == target {
            edits.extend(field.remove());
        }
    });
    let value: T = msgpack::decode_edited(bytes, edits)?;
    let filled = bytes.sibling().with_value(&value).ok()?;
    let mut default = None;
    fields(&filled, names, |field| {
        if field_id(&field) == target {
            default = Some(field.value);
        }
    });
    bytes.check_reads().ok()?;
    filled.with(default?, <[u8]>::to_vec)
}
