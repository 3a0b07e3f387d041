//! Generates sample values for a type. Together, the values cover every variant of every enum that the type contains.
//!
//! serde passes an enum's variant names to the deserializer, so no list of variants has to be maintained by hand.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::de::value::U32Deserializer;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, IntoDeserializer, Visitor};

/// Returns values of `T` that together cover every variant of every enum in `T`. Strings, lists and options are
/// non-empty.
#[must_use]
pub fn value_of_each_variant<T: DeserializeOwned>() -> Vec<T> {
    each_variant().into_iter().map(|(_, value)| value).collect()
}

/// Returns the same values as [`value_of_each_variant`]. Each value comes with a path that names its variants, such as
/// `Forward/Kv/Get`.
///
/// # Panics
/// Panics if `T` contains a value that cannot be generated from its type alone.
#[must_use]
pub fn each_variant<T: DeserializeOwned>() -> Vec<(String, T)> {
    let mut choices = Choices::default();
    let mut values = Vec::new();
    loop {
        choices.depth = 0;
        let value = T::deserialize(Generator(&mut choices)).expect("a value can be made");
        values.push((choices.name(), value));
        if !choices.advance() {
            return values;
        }
    }
}

/// The identity of an enum. The variants are included because enum names are not unique.
type Kind = (&'static str, &'static [&'static str]);

/// The enum variants that the generator has chosen for the sample value under construction, in depth-first order.
#[derive(Default)]
struct Choices {
    path: Vec<(Kind, usize)>,
    depth: usize,
    /// The enums that are fully covered, including the enums nested in their variants.
    done: BTreeSet<Kind>,
    /// For each enum type, how many values of that type enclose the value being generated. The generator uses this
    /// count to limit the depth of recursive types.
    open: BTreeMap<Kind, usize>,
    /// The name of the innermost field that encloses the current position.
    field: &'static str,
}

impl Choices {
    fn name(&self) -> String {
        let names: Vec<&str> = self.path.iter().map(|((_, variants), chosen)| variants[*chosen]).collect();
        names.join("/")
    }

    /// Returns an 11-bit hash of the current field's name. Neighbouring fields are unlikely to get the same number.
    fn number(&self) -> u16 {
        let sum = self.field.bytes().fold(0_u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        u16::try_from(300 + sum % 1748).expect("it is below 2048")
    }

    /// Returns 16 bytes, the size of an ID, derived from the current field's name.
    fn bytes(&self) -> [u8; 16] {
        [self.number() as u8; 16]
    }

    fn choose(&mut self, kind: Kind) -> usize {
        if self.open.get(&kind).is_some_and(|times| *times > 0) {
            return 0;
        }
        // A choice made before the enum was fully covered still applies, because nested choices depend on it.
        match self.path.get(self.depth) {
            Some((chosen, _)) if *chosen == kind => {}
            None if !self.done.contains(&kind) => self.path.push((kind, 0)),
            _ => return 0,
        }
        self.depth += 1;
        self.path[self.depth - 1].1
    }

    /// Finds the innermost enum that still has uncovered variants, and advances to its next variant. Returns `false`
    /// when all variants are covered.
    fn advance(&mut self) -> bool {
        while let Some(((name, variants), chosen)) = self.path.pop() {
            if chosen + 1 < variants.len() {
                self.path.push(((name, variants), chosen + 1));
                return true;
            }
            self.done.insert((name, variants));
        }
        false
    }
}

#[derive(Debug)]
struct Failed(String);

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Failed {}

impl de::Error for Failed {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }
}

struct Generator<'a>(&'a mut Choices);

/// Implements the deserializer's methods for integer types. Each method derives its sample value from the name of the
/// current field.
macro_rules! numbers {
    ($($method:ident => $visit:ident),+ $(,)?) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
            visitor.$visit(self.0.number() as _)
        }
    )+};
}

impl<'de> Deserializer<'de> for Generator<'_> {
    type Error = Failed;

    numbers! {
        deserialize_i8 => visit_i8, deserialize_i16 => visit_i16, deserialize_i32 => visit_i32, deserialize_i64 => visit_i64,
        deserialize_u8 => visit_u8, deserialize_u16 => visit_u16, deserialize_u32 => visit_u32, deserialize_u64 => visit_u64,
        deserialize_u128 => visit_u128,
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Failed> {
        Err(de::Error::custom("the codec cannot carry what describes itself"))
    }

    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_bool(self.0.number().is_multiple_of(2))
    }

    fn deserialize_f32<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_f32(f32::from(self.0.number()) / 2.0)
    }

    fn deserialize_f64<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_f64(f64::from(self.0.number()) / 2.0)
    }

    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_char('c')
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_str(self.0.field)
    }

    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_str(self.0.field)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_bytes(&self.0.bytes())
    }

    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_bytes(&self.0.bytes())
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_some(self)
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_seq(Elements { choices: self.0, left: 1, fields: &[] })
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_seq(Elements { choices: self.0, left: length, fields: &[] })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        length: usize,
        visitor: V,
    ) -> Result<V::Value, Failed> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_map(Elements { choices: self.0, left: 1, fields: &[] })
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Failed> {
        visitor.visit_seq(Elements { choices: self.0, left: fields.len(), fields })
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Failed> {
        let kind = (name, variants);
        let chosen = self.0.choose(kind);
        *self.0.open.entry(kind).or_default() += 1;
        let value = visitor.visit_enum(Variant { choices: &mut *self.0, chosen });
        *self.0.open.entry(kind).or_default() -= 1;
        value
    }

    fn deserialize_identifier<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Failed> {
        Err(de::Error::custom("the codec carries no names of fields"))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Failed> {
        self.deserialize_any(visitor)
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The elements of a list, map or struct.
struct Elements<'a> {
    choices: &'a mut Choices,
    left: usize,
    /// The names of a struct's fields.
    fields: &'static [&'static str],
}

impl<'de> de::SeqAccess<'de> for Elements<'_> {
    type Error = Failed;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Failed> {
        if self.left == 0 {
            return Ok(None);
        }
        let outer = self.choices.field;
        if let Some(field) = self.fields.get(self.fields.len().wrapping_sub(self.left)) {
            self.choices.field = field;
        }
        self.left -= 1;
        let value = seed.deserialize(Generator(self.choices));
        self.choices.field = outer;
        value.map(Some)
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_> {
    type Error = Failed;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Failed> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Failed> {
        seed.deserialize(Generator(self.choices))
    }
}

struct Variant<'a> {
    choices: &'a mut Choices,
    chosen: usize,
}

impl<'de, 'a> de::EnumAccess<'de> for Variant<'a> {
    type Error = Failed;
    type Variant = Generator<'a>;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Generator<'a>), Failed> {
        let number = u32::try_from(self.chosen).expect("few variants");
        let variant: U32Deserializer<Failed> = number.into_deserializer();
        Ok((seed.deserialize(variant)?, Generator(self.choices)))
    }
}

impl<'de> de::VariantAccess<'de> for Generator<'_> {
    type Error = Failed;

    fn unit_variant(self) -> Result<(), Failed> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value, Failed> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value, Failed> {
        self.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Failed> {
        visitor.visit_seq(Elements { choices: self.0, left: fields.len(), fields })
    }
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Deserialize)]
    enum Side {
        Left,
        Right { by: u8, and: u8 },
    }

    #[derive(Debug, PartialEq, Deserialize)]
    enum Step {
        Turn(Side),
        Stop,
        Both(Side, Side),
    }

    #[test]
    fn each_variant_is_covered_when_an_enum_occurs_twice() {
        let values = each_variant::<(Side, Step)>();
        let names: Vec<&str> = values.iter().map(|(name, _)| name.as_str()).collect();
        assert_eq!(names, ["Left/Turn/Left", "Left/Turn/Right", "Left/Stop", "Left/Both", "Right"]);
        let Step::Turn(Side::Right { by, and }) = values[1].1.1 else { panic!("{values:?}") };
        assert_ne!(by, and, "fields differ by their names");
        assert_eq!(values[2].1.1, Step::Stop);
        assert!(matches!(values[4].1, (Side::Right { .. }, _)));
    }
}
