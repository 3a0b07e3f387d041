//! The macro that declares a JSON object, and the encoding of its fields.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// Declares the two Rust types of a JSON object. For example, `Entry / EntryJson` declares the owned type `Entry` and
/// the borrowed type `EntryJson`. A borrowed type may refer to the engine, so this crate only exports a macro of the same
/// name, which `types.rs` in `lictor-api` expands.
///
/// A field is written as `"JsonName" name: Owned => Borrowed`. Without the arrow, both types use `Owned`. Serde options
/// may follow the JSON name in brackets, and apply to both types.
macro_rules! object {
    (
        $(#[$meta:meta])*
        $owned:ident / $twin:ident $(<$lifetime:lifetime>)? {
            $($(#[$doc:meta])* $json:literal $([$($serde:tt)*])? $field:ident: $type:ty $(=> $borrowed:ty)?,)*
        }
    ) => {
        object! { $(#[$meta])* $owned { $($(#[$doc])* $json $([$($serde)*])? $field: $type,)* } }

        #[doc(hidden)]
        #[macro_export]
        macro_rules! $twin {
            () => {
                #[derive(serde::Serialize)]
                pub(crate) struct $twin $(<$lifetime>)? {
                    $(#[serde(rename = $json $(, $($serde)*)?)] pub(crate) $field: last_type!($type $(, $borrowed)?),)*
                }
            };
        }
    };
    (
        $(#[$meta:meta])*
        $owned:ident { $($(#[$doc:meta])* $json:literal $([$($serde:tt)*])? $field:ident: $type:ty,)* }
    ) => {
        $(#[$meta])*
        #[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
        #[serde(default)]
        #[non_exhaustive]
        pub struct $owned {
            $(
                $(#[$doc])*
                #[serde(rename = $json $(, $($serde)*)?)]
                #[serde(serialize_with = "crate::declare::Field::write")]
                #[serde(deserialize_with = "crate::declare::Field::read")]
                pub $field: $type,
            )*
        }

        plain_field!($owned);
    };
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
