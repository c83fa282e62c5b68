//! Builds a sample value of any enum variant from its `Deserialize` implementation, so that no variant can be missed.
//!
//! Numbers and strings come from a counter, which makes two swapped fields of one type encode differently. Options are
//! `Some`, and collections have one element.

use serde::de::value::{Error, U32Deserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, Error as _, MapAccess, SeqAccess, VariantAccess,
    Visitor,
};

/// A variant's position in the enum with this name.
pub(crate) type Choice = (&'static str, u32);

/// Returns a sample with the chosen variants, and with the first variant of every other enum. Also returns the field
/// names of the last chosen variant. Returns `None` if an enum has no variant at the chosen position.
pub(crate) fn sample<T: DeserializeOwned>(choices: &[Choice]) -> Option<(T, String)> {
    let mut sampler = Sampler { choices: choices.to_vec(), ..Sampler::default() };
    match T::deserialize(&mut sampler) {
        Ok(value) => Some((value, sampler.fields)),
        Err(_) if sampler.is_past_end => None,
        Err(error) => panic!("cannot build a sample of {choices:?}: {error}"),
    }
}

#[derive(Default)]
struct Sampler {
    /// The choices that have not been used yet.
    choices: Vec<Choice>,
    counter: u8,
    /// The position of the variant that is being built.
    variant: u32,
    is_past_end: bool,
    /// Whether the next struct holds the fields of a chosen variant.
    wants_fields: bool,
    fields: String,
}

impl Sampler {
    /// Returns the next number. It is within the range of rotation periods, the narrowest that a type checks.
    fn next(&mut self) -> u8 {
        self.counter = (self.counter + 1) % 150;
        90 + self.counter
    }
}

macro_rules! numbers {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.wants_fields = false;
            visitor.visit_u8(self.next())
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Sampler {
    type Error = Error;

    numbers!(deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 deserialize_u128 deserialize_i64);
    serde::forward_to_deserialize_any!(i8 i16 i32 f32 f64 char str string unit identifier ignored_any);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.wants_fields = false;
        visitor.visit_string(format!("text-{}", self.next()))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(self.next().is_multiple_of(2))
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bytes(&[self.next()])
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_some(self)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        self.wants_fields = false;
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, left: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements { sampler: self, left })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_map(Elements { sampler: self, left: 1 })
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: &[&str], visitor: V) -> Result<V::Value, Error> {
        if std::mem::take(&mut self.wants_fields) {
            self.fields = fields.join(", ");
        }
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, name: &str, variants: &[&str], visitor: V) -> Result<V::Value, Error> {
        let choice = self.choices.iter().position(|(chosen, _)| *chosen == name);
        self.variant = choice.map_or(0, |choice| self.choices.remove(choice).1);
        self.wants_fields = choice.is_some();
        if choice.is_some() {
            self.fields.clear();
        }
        if self.variant as usize >= variants.len() {
            self.is_past_end = true;
            return Err(Error::custom("no such variant"));
        }
        visitor.visit_enum(self)
    }
}

impl<'de> EnumAccess<'de> for &mut Sampler {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self), Error> {
        let variant = seed.deserialize(U32Deserializer::<Error>::new(self.variant))?;
        Ok((variant, self))
    }
}

impl<'de> VariantAccess<'de> for &mut Sampler {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        self.wants_fields = false;
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_struct("", fields, visitor)
    }
}

/// The remaining elements of a sequence, or entries of a map.
struct Elements<'a> {
    sampler: &'a mut Sampler,
    left: usize,
}

impl<'de> SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        seed.deserialize(&mut *self.sampler).map(Some)
    }
}

impl<'de> MapAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(&mut *self.sampler)
    }
}
