//! A hash of what a value passes to its serde serializer. Unlike the `MessagePack` encoding, it distinguishes
//! `Some(None)` from `None`, and does not depend on the order of a hash map.

use std::collections::{BTreeMap, BTreeSet};

use rmp_serde::encode::Error;
use serde::ser::{self, Serialize, Serializer};

/// Whether the order of a sequence affects the hash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SequenceOrder {
    /// The order never matters, because any sequence may be a set.
    #[default]
    Ignored,
    /// The order matters, unless the type name of the collection shows that it is a hash set or a heap.
    Significant,
    /// The order matters only if the value's own type is known to keep one. A false difference would rebuild a sound
    /// server, and a custom serializer may well pass on the elements of a hash map as a `Vec`.
    ByType,
}

/// Whether the type with this name is an ordered collection, or a pointer or lock around one.
fn keeps_order(type_name: &str) -> bool {
    let name = type_name.trim_start_matches('&').trim_start_matches("'_, ");
    let (path, arguments) = name.split_once('<').unwrap_or((name, ""));
    match path.rsplit(':').next().unwrap_or_default() {
        _ if name.starts_with('[') => true,
        "Box" | "Arc" | "Cow" | "Mutex" | "RwLock" => keeps_order(arguments),
        name => [
            "Vec",
            "VecDeque",
            "LinkedList",
            "SmallVec",
            "ArrayVec",
            "IndexMap",
            "IndexSet",
            "Vector",
            "GenericVector",
        ]
        .contains(&name),
    }
}

/// The names of the fields and variants in a value.
pub(super) type Names = BTreeSet<&'static str>;

/// The hash by which replicas are compared.
pub(crate) fn replica_digest(value: &impl Serialize) -> Result<u64, Error> {
    Digester { order: SequenceOrder::ByType, ..Digester::default() }.hash(value)
}

pub(super) fn digest(value: &impl Serialize) -> Result<u64, Error> {
    value.serialize(&mut Digester::default())
}

pub(super) fn digest_with_names(value: &impl Serialize) -> Result<(u64, Names), Error> {
    let mut digester = Digester { names: Some(Names::new()), ..Digester::default() };
    Ok((value.serialize(&mut digester)?, digester.names.unwrap_or_default()))
}

/// A hash that leaves out the fields with these sorted [paths](super::msgpack::Field::path) and those with nothing in them, and
/// ignores the width of integers. Also returns whether the value has any field.
pub(super) fn portable(
    value: &impl Serialize,
    order: SequenceOrder,
    omitted: &[u64],
) -> Result<(u64, bool), Error> {
    let mut digester = Digester { order, omitted: Some(omitted), ..Digester::default() };
    Ok((digester.hash(value)?, digester.has_fields))
}

/// Returns the path of the innermost field in which two values differ, such as `.jobs.owner`; `None` if they are equal.
pub(crate) fn difference<T: Serialize>(
    left: &T,
    right: &T,
    order: SequenceOrder,
) -> Result<Option<String>, Error> {
    let sums = |value: &T| {
        let mut digester = Digester { order, sums: Some(BTreeMap::new()), ..Digester::default() };
        Ok::<_, Error>((value.serialize(&mut digester)?, digester.sums.unwrap_or_default()))
    };
    let ((left, left_sums), (right, right_sums)) = (sums(left)?, sums(right)?);
    let differing =
        left_sums.iter().filter(|(path, sum)| right_sums.get(*path).is_some_and(|right| right != *sum));
    let path = differing.map(|(path, _)| path).max_by_key(|path| path.len());
    Ok((left != right).then(|| path.into_iter().flatten().flat_map(|name| [".", name]).collect()))
}

/// Combines a hash with one more value.
pub(crate) const fn mix(hash: u64, value: u64) -> u64 {
    let hash = (hash.rotate_left(23) ^ value).wrapping_add(1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (hash ^ (hash >> 29)).wrapping_mul(0xbf58_476d_1ce4_e5b9)
}

pub(crate) fn mix_bytes(hash: u64, bytes: &[u8]) -> u64 {
    let (words, rest) = bytes.as_chunks();
    let rest = rest.iter().fold(0, |word, byte| word << 8 | u64::from(*byte));
    let words = words.iter().map(|word| u64::from_le_bytes(*word));
    words.chain([rest, bytes.len() as u64]).fold(hash, mix)
}

/// Tags that keep the hashes of different kinds of value apart. Numbers, `bool` and `char` use the tags 1 to 14.
enum Kind {
    Text = 100,
    Bytes,
    None,
    Some,
    Unit,
    Compound,
}

#[derive(Default)]
struct Digester<'o> {
    order: SequenceOrder,
    /// The type of the value that is being serialized.
    type_name: &'static str,
    names: Option<Names>,
    /// For each path, the sum of the hashes of the values there.
    sums: Option<BTreeMap<Vec<&'static str>, u64>>,
    path: Vec<&'static str>,
    /// Set for a [`portable`] hash, which also keeps the next two.
    omitted: Option<&'o [u64]>,
    path_hash: u64,
    has_fields: bool,
}

impl<'o> Digester<'o> {
    fn hash<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<u64, Error> {
        self.type_name = std::any::type_name::<T>();
        value.serialize(self)
    }

    fn is_ordered_by_type(&self) -> bool {
        self.order == SequenceOrder::ByType && keeps_order(self.type_name)
    }

    /// Returns the hash of the path outside it.
    fn enter(&mut self, name: &'static str) -> u64 {
        let outer = self.path_hash;
        if self.omitted.is_some() {
            self.path_hash = mix_bytes(outer, name.as_bytes());
        }
        if let Some(names) = &mut self.names {
            names.insert(name);
        }
        if self.sums.is_some() {
            self.path.push(name);
        }
        outer
    }

    /// Ends the field or variant whose value has this hash.
    fn leave(&mut self, name: &'static str, hash: u64, outer: u64) -> u64 {
        self.path_hash = outer;
        if let Some(sums) = &mut self.sums {
            let sum = sums.entry(self.path.clone()).or_default();
            *sum = sum.wrapping_add(hash);
            self.path.pop();
        }
        mix_bytes(hash, name.as_bytes())
    }

    /// Returns `None` for a field that is left out.
    fn field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<Option<u64>, Error> {
        let outer = self.enter(name);
        let hash = self.hash(value)?;
        self.has_fields = true;
        let is_omitted = self.omitted.is_some_and(|paths| {
            hash == mix(Kind::Compound as u64, 0) || paths.binary_search(&self.path_hash).is_ok()
        });
        let hash = self.leave(name, hash, outer);
        Ok((!is_omitted).then_some(hash))
    }

    fn compound(&mut self, ordered: bool, variant: Option<&'static str>) -> Compound<'_, 'o> {
        let variant = variant.map(|name| (name, self.enter(name)));
        Compound { digester: self, ordered, variant, hash: 0, key: 0 }
    }
}

struct Compound<'a, 'o> {
    digester: &'a mut Digester<'o>,
    ordered: bool,
    /// With the hash of the path outside it.
    variant: Option<(&'static str, u64)>,
    hash: u64,
    /// The hash of the current map key.
    key: u64,
}

impl Compound<'_, '_> {
    const fn add(&mut self, hash: u64) {
        self.hash = if self.ordered { mix(self.hash, hash) } else { self.hash.wrapping_add(mix(0, hash)) };
    }

    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        self.digester.hash(value).map(|hash| self.add(mix(self.key, hash)))
    }

    fn finish(self) -> u64 {
        let hash = mix(Kind::Compound as u64, self.hash);
        self.variant.map_or(hash, |(name, outer)| self.digester.leave(name, hash, outer))
    }
}

macro_rules! numbers {
    ($($method:ident($type:ty) = $kind:literal $(by $bits:ident)? $(or $wide:ty)?),*) => {$(
        fn $method(self, value: $type) -> Result<u64, Error> {
            $(if self.omitted.is_some() {
                return Ok(mix_bytes(5, &<$wide>::from(value).to_le_bytes()));
            })?
            Ok(mix_bytes($kind, &value$(.$bits())?.to_le_bytes()))
        }
    )*};
}

impl<'a, 'o> Serializer for &'a mut Digester<'o> {
    type Ok = u64;
    type Error = Error;
    type SerializeSeq = Compound<'a, 'o>;
    type SerializeTuple = Compound<'a, 'o>;
    type SerializeTupleStruct = Compound<'a, 'o>;
    type SerializeTupleVariant = Compound<'a, 'o>;
    type SerializeMap = Compound<'a, 'o>;
    type SerializeStruct = Compound<'a, 'o>;
    type SerializeStructVariant = Compound<'a, 'o>;

    numbers! {
        serialize_i8(i8) = 1 or i128, serialize_i16(i16) = 2 or i128, serialize_i32(i32) = 3 or i128,
        serialize_i64(i64) = 4 or i128, serialize_i128(i128) = 5, serialize_u8(u8) = 6 or i128,
        serialize_u16(u16) = 7 or i128, serialize_u32(u32) = 8 or i128, serialize_u64(u64) = 9 or i128,
        serialize_u128(u128) = 10, serialize_f32(f32) = 11 by to_bits,
        serialize_f64(f64) = 12 by to_bits
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> Result<u64, Error> {
        Ok(mix(13, value.into()))
    }

    fn serialize_char(self, value: char) -> Result<u64, Error> {
        Ok(mix(14, value.into()))
    }

    fn serialize_str(self, value: &str) -> Result<u64, Error> {
        Ok(mix_bytes(Kind::Text as u64, value.as_bytes()))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<u64, Error> {
        Ok(mix_bytes(Kind::Bytes as u64, value))
    }

    fn serialize_none(self) -> Result<u64, Error> {
        Ok(Kind::None as u64)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<u64, Error> {
        Ok(mix(Kind::Some as u64, self.hash(value)?))
    }

    fn serialize_unit(self) -> Result<u64, Error> {
        Ok(Kind::Unit as u64)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<u64, Error> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<u64, Error> {
        Ok(mix_bytes(Kind::Unit as u64, variant.as_bytes()))
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        self.hash(value)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<u64, Error> {
        let outer = self.enter(variant);
        let hash = self.hash(value)?;
        Ok(self.leave(variant, hash, outer))
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'a, 'o>, Error> {
        Ok(self.compound(self.is_ordered_by_type(), None))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, items: I) -> Result<u64, Error> {
        let has_order = || {
            let collection = std::any::type_name::<I>().split('<').next().unwrap_or_default();
            !collection.contains("Hash") && !collection.contains("Heap")
        };
        let ordered = self.is_ordered_by_type() || (self.order == SequenceOrder::Significant && has_order());
        let mut compound = self.compound(ordered, None);
        items.into_iter().try_for_each(|item| compound.element(&item))?;
        Ok(compound.finish())
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'a, 'o>, Error> {
        Ok(self.compound(true, None))
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Compound<'a, 'o>, Error> {
        Ok(self.compound(true, None))
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, 'o>, Error> {
        Ok(self.compound(true, Some(variant)))
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'a, 'o>, Error> {
        Ok(self.compound(self.is_ordered_by_type(), None))
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Compound<'a, 'o>, Error> {
        Ok(self.compound(true, None))
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'a, 'o>, Error> {
        Ok(self.compound(true, Some(variant)))
    }
}

macro_rules! compound {
    ($trait:ident { $($methods:tt)* }) => {
        impl ser::$trait for Compound<'_, '_> {
            type Ok = u64;
            type Error = Error;

            $($methods)*

            fn end(self) -> Result<u64, Error> {
                Ok(self.finish())
            }
        }
    };
    ($trait:ident, $method:ident) => {
        compound!($trait {
            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
                self.element(value)
            }
        });
    };
    ($trait:ident) => {
        compound!($trait {
            fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
                if let Some(hash) = self.digester.field(name, value)? {
                    self.add(hash);
                }
                Ok(())
            }
        });
    };
}

compound!(SerializeSeq, serialize_element);
compound!(SerializeTuple, serialize_element);
compound!(SerializeTupleStruct, serialize_field);
compound!(SerializeTupleVariant, serialize_field);
compound!(SerializeStruct);
compound!(SerializeStructVariant);
compound!(SerializeMap {
    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Result<(), Error> {
        self.digester.hash(key).map(|hash| self.key = hash)
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
        let outer = self.digester.path_hash;
        self.digester.path_hash = mix(outer, 0);
        self.element(value).map(|()| self.digester.path_hash = outer)
    }
});
