//! Makes a sample value of any stored type, and finds the enums in it. It is a deserializer that invents its input, and notes
//! the bytes that bincode would have read.
//!
//! Each number and string is derived from the name of its field, so the bytes change if two fields change places.

use std::any::type_name;
use std::collections::BTreeMap;
use std::iter;

use serde::Serialize;
use serde::de::value::Error;
use serde::de::{self, DeserializeSeed, IntoDeserializer, Visitor};

/// The variant to choose for each enum, by the name of its Rust type. Other enums get their first variant.
pub(super) type Choices = BTreeMap<&'static str, usize>;

/// An enum in a sample.
pub(super) struct Found {
    pub(super) rust_type: &'static str,
    pub(super) variants: usize,
    /// `Enum::Variant`
    pub(super) label: String,
    pub(super) bytes: Vec<u8>,
}

#[derive(Default)]
pub(super) struct Sampler {
    choices: Choices,
    /// The enums around the present position.
    inside: Vec<&'static str>,
    field: &'static str,
    pub(super) bytes: Vec<u8>,
    pub(super) found: Vec<Found>,
}

impl Sampler {
    pub(super) fn new(choices: Choices) -> Self {
        Sampler { choices, ..Sampler::default() }
    }

    fn put<T: Serialize>(&mut self, value: T) -> T {
        bincode::serde::encode_into_std_write(&value, &mut self.bytes, bincode::config::standard()).unwrap();
        value
    }

    /// A hash of the field's name, below 128.
    fn number(&self) -> u8 {
        self.field.bytes().fold(0_u8, |hash, byte| hash.wrapping_mul(31).wrapping_add(byte)) % 128
    }

    fn fields<'de, V: Visitor<'de>>(
        &mut self,
        names: impl Iterator<Item = &'static str>,
        visitor: V,
    ) -> Result<V::Value, Error> {
        let outer = self.field;
        let value = visitor.visit_seq(Elements(self, names));
        self.field = outer;
        value
    }
}

macro_rules! numbers {
    ($($method:ident $visit:ident $type:ty,)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            let number = <$type>::from(self.number());
            visitor.$visit(self.put(number))
        }
    )*};
}

impl<'de> de::Deserializer<'de> for &mut Sampler {
    type Error = Error;

    numbers! {
        deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64, deserialize_u128 visit_u128 u128, deserialize_i16 visit_i16 i16,
        deserialize_i32 visit_i32 i32, deserialize_i64 visit_i64 i64, deserialize_i128 visit_i128 i128,
    }

    serde::forward_to_deserialize_any! { i8 f32 f64 char bytes unit_struct identifier ignored_any }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        panic!("no sample for the field `{}`: teach the sampler its type", self.field)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let value = self.number() % 2 == 1;
        visitor.visit_bool(self.put(value))
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let name = format!("s{}", self.number());
        visitor.visit_string(self.put(name))
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.put(1_u8);
        visitor.visit_some(self)
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let length = self.put(1_usize);
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        let names = iter::repeat_n(self.field, length);
        self.fields(names, visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.put(1_usize);
        let names = iter::once(self.field);
        visitor.visit_map(Elements(self, names))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &str,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.fields(names.iter().copied(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let rust_type = type_name::<V::Value>();
        // A command may contain a command.
        let chosen = if self.inside.contains(&rust_type) { None } else { self.choices.get(rust_type) };
        let index = chosen.copied().unwrap_or(0);
        let start = self.bytes.len();
        let outer = std::mem::replace(&mut self.field, variants[index]);
        self.inside.push(rust_type);
        let value = visitor.visit_enum(Variant(self, index));
        self.inside.pop();
        self.field = outer;
        let label = format!("{name}::{}", variants[index]);
        let bytes = self.bytes[start..].to_vec();
        self.found.push(Found { rust_type, variants: variants.len(), label, bytes });
        value
    }
}

/// The elements of a struct, a sequence or a map, with the name of each.
struct Elements<'a, I>(&'a mut Sampler, I);

impl<'de, I: Iterator<Item = &'static str>> de::SeqAccess<'de> for Elements<'_, I> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(name) = self.1.next() else { return Ok(None) };
        self.0.field = name;
        seed.deserialize(&mut *self.0).map(Some)
    }
}

impl<'de, I: Iterator<Item = &'static str>> de::MapAccess<'de> for Elements<'_, I> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.0)
    }
}

struct Variant<'a>(&'a mut Sampler, usize);

impl<'de> de::EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        let index = self.0.put(u32::try_from(self.1).unwrap());
        Ok((seed.deserialize(IntoDeserializer::<Error>::into_deserializer(index))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.0)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        de::Deserializer::deserialize_tuple(self.0, length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(
        self,
        names: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.fields(names.iter().copied(), visitor)
    }
}
