//! Lists the fields and variants that a type declares, without a value of it.
//!
//! Each nested type is reached by its own run of the decoder, which is abandoned there. So a field whose decoder is
//! strict, such as a date, hides no other field of its struct. Flattened structs, and enums that are untagged or
//! internally tagged, declare nothing.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::iter::{once, repeat, repeat_n};

use serde::de::value::{Error, MapDeserializer, SeqDeserializer};
use serde::de::{self, DeserializeOwned, DeserializeSeed, IntoDeserializer, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

/// The limits for recursive types.
const DEPTH_MAX: usize = 16;
const TYPES_MAX: usize = 1024;

type Names = &'static [&'static str];

/// The names in each struct, enum and tuple, by its path. A path is a series of names, each followed by a dot.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Fields(BTreeMap<String, Vec<String>>);

impl Fields {
    pub(crate) fn of<T: DeserializeOwned>() -> Self {
        let mut fields = BTreeMap::new();
        let mut pending = VecDeque::from([(String::new(), Vec::new())]);
        while let Some((path, route)) = pending.pop_front().filter(|_| fields.len() < TYPES_MAX) {
            let found = Cell::new(None);
            let _ = T::deserialize(Probe { route: Some(&route), depth: 0, found: &found });
            let Some(names) = found.take() else { continue };
            for (position, name) in names.iter().enumerate() {
                pending.push_back((format!("{path}{name}."), [&route[..], &[position]].concat()));
            }
            fields.insert(path, names);
        }
        Self(fields)
    }

    /// Returns a field or variant that `other` is known to lack.
    pub(crate) fn missing_in(&self, other: &Self) -> Option<String> {
        self.0.iter().find_map(|(path, names)| {
            let known = other.0.get(path)?;
            // A struct also decodes from a tuple.
            let is_known =
                |name: &String| known.contains(name) || name.parse().is_ok_and(|at: usize| at < known.len());
            names.iter().find(|name| !is_known(name)).map(|name| format!("{path}{name}"))
        })
    }
}

#[derive(Clone, Copy)]
struct Probe<'a> {
    /// The positions that lead to the wanted type. Without them the probe is a *filler*, which yields any value.
    route: Option<&'a [usize]>,
    depth: usize,
    found: &'a Cell<Option<Vec<String>>>,
}

fn abandon<T>() -> Result<T, Error> {
    Err(de::Error::custom("abandoned"))
}

impl Probe<'_> {
    fn deeper(self) -> Result<Self, Error> {
        if self.depth < DEPTH_MAX { Ok(Self { depth: self.depth + 1, ..self }) } else { abandon() }
    }

    const fn filler(self) -> Self {
        Self { route: None, ..self }
    }

    /// Returns the position to enter and its probe. At the end of the route, it records the names instead.
    fn enter(self, names: impl Iterator<Item = impl ToString>) -> Result<(usize, Self), Error> {
        match self.route {
            None => Ok((0, self.deeper()?)),
            Some([position, rest @ ..]) => Ok((*position, Self { route: Some(rest), ..self.deeper()? })),
            Some([]) => {
                self.found.set(Some(names.map(|name| name.to_string()).collect()));
                abandon()
            }
        }
    }
}

macro_rules! scalars {
    ($($visit:ident($($value:expr)?): $($method:ident)+;)+) => { $(scalars!(@each $visit, ($($value)?), $($method)+);)+ };
    (@each $visit:ident, $arguments:tt, $($method:ident)+) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit $arguments
        })+
    };
}

impl<'de> Deserializer<'de> for Probe<'_> {
    type Error = Error;

    scalars! {
        visit_u64(1): deserialize_any;
        visit_bool(false): deserialize_bool;
        visit_str("1"): deserialize_char deserialize_str deserialize_string;
        visit_bytes(&[0; 16]): deserialize_bytes deserialize_byte_buf;
        visit_unit(): deserialize_unit;
    }

    serde::forward_to_deserialize_any! {
        i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 unit_struct identifier ignored_any
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.route.is_some() { visitor.visit_some(self.deeper()?) } else { visitor.visit_none() }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self.deeper()?)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(SeqDeserializer::new(self.route.and(Some(self.deeper()?)).into_iter()))
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = self.deeper()?;
        visitor.visit_map(MapDeserializer::new(self.route.map(|_| (value.filler(), value)).into_iter()))
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        let (position, inner) = self.enter(0..length)?;
        let elements = repeat_n(inner.filler(), position).chain(once(inner)).chain(repeat(inner.filler()));
        visitor.visit_seq(SeqDeserializer::new(elements.take(length)))
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        fields: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.route.is_none() {
            return self.deserialize_tuple(fields.len(), visitor);
        }
        let (position, inner) = self.enter(fields.iter())?;
        visitor.visit_map(MapDeserializer::new(fields.get(position).map(|name| (*name, inner)).into_iter()))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &str,
        variants: Names,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let (position, inner) = self.enter(variants.iter())?;
        variants.get(position).map_or_else(abandon, |name| visitor.visit_enum(Variant(name, inner)))
    }
}

impl IntoDeserializer<'_, Error> for Probe<'_> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

struct Variant<'a>(&'static str, Probe<'a>);

impl<'de, 'a> de::EnumAccess<'de> for Variant<'a> {
    type Error = Error;
    type Variant = Probe<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Probe<'a>), Error> {
        seed.deserialize(self.0.into_deserializer()).map(|name| (name, self.1))
    }
}

impl<'de> de::VariantAccess<'de> for Probe<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: Names, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}

#[cfg(test)]
#[allow(dead_code, reason = "only the declarations matter")]
mod tests {
    use super::*;

    #[derive(Deserialize)]
    struct Old {
        id: u64,
    }

    #[derive(Deserialize)]
    struct New {
        id: u64,
        phone: Option<String>,
    }

    #[derive(Deserialize)]
    enum Row<T> {
        Tree(Vec<Self>, Box<Self>),
        Order { address: std::net::IpAddr, lines: BTreeMap<String, Vec<(String, f32, Option<T>)>> },
    }

    fn missing<A: DeserializeOwned, B: DeserializeOwned>() -> Option<String> {
        Fields::of::<A>().missing_in(&Fields::of::<B>())
    }

    #[test]
    fn only_a_lost_field_is_missing() {
        assert_eq!(missing::<Row<New>, Row<Old>>().unwrap(), "Order.lines.2.phone");
        assert_eq!(missing::<(u64, String), Old>().unwrap(), "1");
        assert_eq!([missing::<Row<Old>, Row<New>>(), missing::<(u64, String), New>()], [None, None]);
    }
}
