//! The macro that declares JSON objects, and the encoding of their fields.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Declares the JSON objects of a file. The client, the server's parsers and writers, the OpenAPI description and the
/// field tables of the manual all read these declarations.
///
/// | object | meaning |
/// |---|---|
/// | `struct Entry` | an object with an owned Rust type, for the client |
/// | `schema Login` | an object without an owned type |
/// | `… as "Instance"` | the name in the OpenAPI description, if it differs |
/// | `… / EntryJson<'a>` | the borrowed type that the server serializes |
///
/// | field | meaning |
/// |---|---|
/// | `..base: Base` | the fields of another object, which come first |
/// | `"Name" name: String` | a field with its JSON name, Rust name and owned type |
/// | `"Name"? …` | an optional field, which is omitted when it is empty |
/// | `"TTL" [Nanos] …` | the type as which the server decodes the field, if it differs |
/// | `… as "duration"` | the type in the OpenAPI description, if it differs |
/// | `… as "?"`, `… as "duration?"` | a field that is optional in a request, but always written |
/// | `… => &'a str` | the borrowed type, if it differs |
/// | `… = "The name."` | the description in a `schema`, which has no Rust field for a doc comment |
///
/// The first paragraph of each comment goes into the OpenAPI description. Its links are relative to `docs/reference`.
///
/// The server's types may refer to the engine. For each object, this crate therefore exports a macro of the same name,
/// which `types.rs` and `schema.rs` in `lictor-api` expand.
macro_rules! objects {
    ($(
        $(#[$($attribute:tt)*])*
        $keyword:ident $name:ident $(as $schema:literal)? $(/ $twin:ident $(<$lifetime:lifetime>)?)? {
            $(..$base_field:ident: $base:ident $(=> $base_twin:ty)?,)?
            $(
                $(#[doc = $doc:literal])*
                // `$absent` never matches. An expansion can only test for `?` through a variable.
                $json:literal $(? $($absent:lifetime)?)? $([$decoded:ty])?
                $field:ident: $type:ty $(as $kind:literal)? $(=> $borrowed:ty)? $(= $about:literal)?,
            )*
            $(example = $example:literal)?
        }
    )*) => {
        pub(super) const DECLARATIONS: &[$crate::declare::Declaration] = &[$($crate::declare::Declaration {
            rust_name: stringify!($name),
            schema_name: concat!($($schema)?),
            comment: concat!($(comment_line!($($attribute)*)),*),
            base: concat!($(stringify!($base))?),
            example: concat!($($example)?),
            fields: &[$($crate::declare::FieldDeclaration {
                name: concat!($json $(, "?" $($absent)?)?),
                comment: concat!($($doc, "\n",)* $($about)?),
                owned: stringify!($type),
                decoded: concat!($(stringify!($decoded))?),
                kind: concat!($($kind)?),
            }),*],
        }),*];

        $(
            only_for_struct! {
                $keyword
                $(#[$($attribute)*])*
                #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
                #[serde(default)]
                #[non_exhaustive]
                pub struct $name {
                    $(
                        #[doc = concat!("The fields of [`", stringify!($base), "`].")]
                        #[serde(flatten)]
                        pub $base_field: $base,
                    )?
                    $(
                        $(#[doc = $doc])*
                        #[serde(rename = $json $(, skip_serializing_if = "crate::Omit::is_empty" $($absent)?)?)]
                        #[serde(serialize_with = "crate::declare::Field::write")]
                        #[serde(deserialize_with = "crate::declare::Field::read")]
                        pub $field: $type,
                    )*
                }

                plain_field!($name);
            }

            #[doc(hidden)]
            #[macro_export]
            macro_rules! $name {
                (borrowed) => {
                    #[derive(serde::Serialize)]
                    pub(crate) struct $($twin $(<$lifetime>)?)? {
                        $(#[serde(flatten)] pub(crate) $base_field: last_type!($base $(, $base_twin)?),)?
                        $(
                            #[serde(rename = $json $(, skip_serializing_if = "Omit::is_empty" $($absent)?)?)]
                            pub(crate) $field: last_type!($type $(, $borrowed)?),
                        )*
                    }
                };
                (decoded) => {
                    accessors! { $name $(..$base_field: $base)? { $($json $field: last_type!($type $(, $decoded)?),)* } }
                };
            }
        )*
    };
}

/// Keeps the items of an object that is declared with `struct`.
macro_rules! only_for_struct {
    (struct $($items:tt)*) => { $($items)* };
    (schema $($items:tt)*) => {};
}

/// Expands to the line of a doc comment, or to an empty string for any other attribute.
macro_rules! comment_line {
    (doc = $line:literal) => {
        concat!($line, "\n")
    };
    ($($other:tt)*) => {
        ""
    };
}

/// The text of an object's declaration, for generating documentation. An absent part is empty.
#[derive(Debug)]
pub struct Declaration {
    /// The name by which other declarations refer to the object.
    pub rust_name: &'static str,
    /// The name in the OpenAPI description.
    pub schema_name: &'static str,
    /// The doc comment.
    pub comment: &'static str,
    /// The Rust name of the object whose fields this object also has.
    pub base: &'static str,
    /// An example as JSON text. The string `"@Name"` stands for the example of the schema `Name`.
    pub example: &'static str,
    /// The object's own fields.
    pub fields: &'static [FieldDeclaration],
}

/// The text of a field's declaration. An absent part is empty.
#[derive(Debug)]
pub struct FieldDeclaration {
    /// The JSON name, followed by `?` if the field is omitted when it is empty.
    pub name: &'static str,
    /// The doc comment.
    pub comment: &'static str,
    /// The owned Rust type.
    pub owned: &'static str,
    /// The Rust type as which the server decodes the field.
    pub decoded: &'static str,
    /// The type in the OpenAPI description.
    pub kind: &'static str,
}

/// Implements [`Field`] with the type's own serde implementation.
macro_rules! plain_field {
    ($type:ty $(where $parameter:ident)?) => {
        impl$(<$parameter: Serialize + DeserializeOwned>)? $crate::declare::Field for $type {
            fn read<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                <Option<Self> as serde::Deserialize>::deserialize(deserializer).map(Option::unwrap_or_default)
            }

            fn write<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serde::Serialize::serialize(self, serializer)
            }
        }
    };
}

/// A type that can be a field in the owned form of a JSON object. The trait defines how the field is serialized and
/// deserialized.
pub(crate) trait Field: Sized {
    /// Deserializes the field. `null` yields the default value.
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;

    /// Serializes the field.
    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error>;
}

plain_field!(bool);
plain_field!(u8);
plain_field!(u16);
plain_field!(u32);
plain_field!(u64);
plain_field!(usize);
plain_field!(i64);
plain_field!(f64);
plain_field!(String);
plain_field!(Option<T> where T);
plain_field!(Vec<T> where T);
plain_field!(BTreeMap<String, T> where T);

/// Bytes are encoded as base64, or as `null` if empty.
impl Field for Bytes {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        STANDARD.decode(String::read(deserializer)?).map(Self::from).map_err(D::Error::custom)
    }

    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (!self.is_empty()).then(|| STANDARD.encode(self)).serialize(serializer)
    }
}

/// A duration is encoded as a number of nanoseconds. A negative number yields zero.
impl Field for Duration {
    fn read<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let nanos = Option::<i64>::deserialize(deserializer)?.unwrap_or(0);
        Ok(Self::from_nanos(nanos.try_into().unwrap_or(0)))
    }

    fn write<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_i64(self.as_nanos().try_into().unwrap_or(i64::MAX))
    }
}

/// A value that is omitted from JSON when it is empty, as with Go's `omitempty`.
pub trait Omit {
    /// Returns whether the value should be omitted.
    fn is_empty(&self) -> bool;
}

impl<T: Omit + ?Sized> Omit for &T {
    fn is_empty(&self) -> bool {
        T::is_empty(self)
    }
}

impl Omit for str {
    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

impl Omit for String {
    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

impl Omit for bool {
    fn is_empty(&self) -> bool {
        !self
    }
}

impl<T> Omit for Option<T> {
    fn is_empty(&self) -> bool {
        self.is_none()
    }
}

impl<K, V> Omit for BTreeMap<K, V> {
    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

impl<T> Omit for Vec<T> {
    fn is_empty(&self) -> bool {
        self.is_empty()
    }
}

impl Omit for i64 {
    fn is_empty(&self) -> bool {
        *self == 0
    }
}
