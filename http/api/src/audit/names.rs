//! Derives the names of operations and errors in audit records from their enum variants.

use serde::Serialize;
use serde::ser::{Impossible, Serializer};

/// Returns the names of the nested enum variants in `value`, joined with dots, such as `acl.change.create_token`. Never
/// reads the data in the innermost variant.
pub(super) fn variants(value: &impl Serialize) -> String {
    let mut path = String::new();
    // The serializer always stops with an error at the first value that is not a variant.
    let _ = value.serialize(Variants(&mut path));
    path
}

/// Converts the identifier at the start of `text` from `CamelCase` to `snake_case`.
pub(super) fn snake_case(text: &str) -> String {
    let mut name = String::new();
    for letter in text.chars().take_while(char::is_ascii_alphanumeric) {
        if letter.is_ascii_uppercase() && !name.is_empty() {
            name.push('_');
        }
        name.push(letter.to_ascii_lowercase());
    }
    name
}

/// A serializer that collects the names of variants.
struct Variants<'p>(&'p mut String);

type Stop = std::fmt::Error;

impl Variants<'_> {
    fn push(self, variant: &str) -> Self {
        if !self.0.is_empty() {
            self.0.push('.');
        }
        self.0.push_str(&snake_case(variant));
        self
    }
}

/// Implements [`Serializer`] methods that immediately return an error.
macro_rules! stop_at {
    ($($method:ident($($argument:ty),*) -> $result:ty;)+) => {$(
        fn $method(self $(, _: $argument)*) -> Result<$result, Stop> {
            Err(Stop::default())
        }
    )+};
}

type Never = Impossible<(), Stop>;

impl Serializer for Variants<'_> {
    type Ok = ();
    type Error = Stop;
    type SerializeSeq = Never;
    type SerializeTuple = Never;
    type SerializeTupleStruct = Never;
    type SerializeTupleVariant = Never;
    type SerializeMap = Never;
    type SerializeStruct = Never;
    type SerializeStructVariant = Never;

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<(), Stop> {
        self.push(variant).serialize_unit()
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<(), Stop> {
        value.serialize(self.push(variant))
    }

    fn serialize_tuple_variant(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> Result<Never, Stop> {
        self.push(variant).serialize_seq(None)
    }

    fn serialize_struct_variant(self, _: &'static str, _: u32, variant: &'static str, _: usize) -> Result<Never, Stop> {
        self.push(variant).serialize_map(None)
    }

    fn serialize_some<T: Serialize + ?Sized>(self, _: &T) -> Result<(), Stop> {
        self.serialize_unit()
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, _: &T) -> Result<(), Stop> {
        self.serialize_unit()
    }

    stop_at! {
        serialize_bool(bool) -> ();
        serialize_i8(i8) -> ();
        serialize_i16(i16) -> ();
        serialize_i32(i32) -> ();
        serialize_i64(i64) -> ();
        serialize_u8(u8) -> ();
        serialize_u16(u16) -> ();
        serialize_u32(u32) -> ();
        serialize_u64(u64) -> ();
        serialize_f32(f32) -> ();
        serialize_f64(f64) -> ();
        serialize_char(char) -> ();
        serialize_str(&str) -> ();
        serialize_bytes(&[u8]) -> ();
        serialize_none() -> ();
        serialize_unit() -> ();
        serialize_unit_struct(&'static str) -> ();
        serialize_seq(Option<usize>) -> Never;
        serialize_tuple(usize) -> Never;
        serialize_tuple_struct(&'static str, usize) -> Never;
        serialize_map(Option<usize>) -> Never;
        serialize_struct(&'static str, usize) -> Never;
    }
}

#[cfg(test)]
mod tests {
    use lictor_core::api::{Error, Request, acl, agent, keyring};

    use super::*;

    #[test]
    fn names_have_no_data() {
        let name = |request: Request| variants(&request);
        assert_eq!(name(keyring::Request::Install("key".into()).into()), "keyring.install");
        assert_eq!(name(agent::Request::Leave.into()), "agent.leave");
        let bootstrap = acl::Change::Bootstrap { secret: "secret".into() };
        assert_eq!(name(acl::Request::Change(Box::new(bootstrap)).into()), "acl.change.bootstrap");
        assert_eq!(variants(&Error::InvalidSession("id".into())), "invalid_session");
    }
}
