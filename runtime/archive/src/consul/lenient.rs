//! Lenient deserialization of values written by Go: a string may contain arbitrary bytes, and any value may be null.
//!
//! Check output can be invalid UTF-8 for two reasons. Consul truncates the output at a byte offset, which can split a
//! character. Consul also stores output in other encodings without converting it. Consul's API shows U+FFFD for each
//! invalid byte.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;
use serde::de::{Error, IgnoredAny, Visitor};
use serde::{Deserialize, Deserializer};

/// Deserializes a value, and maps null to the type's default.
pub(super) fn nullable<'de, D: Deserializer<'de>, T: Lenient<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Option::<T>::read(deserializer).map(Option::unwrap_or_default)
}

/// A type that can be deserialized even if its strings are not valid UTF-8.
pub(super) trait Lenient<'de>: Sized {
    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;
}

/// A wrapper that deserializes a nested value through [`Lenient`].
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Part<T>(T);

impl<'de, T: Lenient<'de>> Deserialize<'de> for Part<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        T::read(deserializer).map(Self)
    }
}

impl<'de> Lenient<'de> for String {
    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct Text;

        impl Visitor<'_> for Text {
            type Value = String;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<String, E> {
                Ok(text.to_owned())
            }

            fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<String, E> {
                Ok(lossy_string(bytes))
            }
        }

        deserializer.deserialize_string(Text)
    }
}

/// Converts bytes to a string as Go's JSON encoder does: each invalid byte becomes U+FFFD.
fn lossy_string(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        text.push_str(chunk.valid());
        text.extend(chunk.invalid().iter().map(|_| char::REPLACEMENT_CHARACTER));
    }
    text
}

impl<'de, T: Lenient<'de>> Lenient<'de> for Option<T> {
    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Option::<Part<T>>::deserialize(deserializer)?.map(|part| part.0))
    }
}

impl<'de, T: Lenient<'de>> Lenient<'de> for Vec<T> {
    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Vec::<Part<T>>::deserialize(deserializer)?.into_iter().map(|part| part.0).collect())
    }
}

impl<'de, T: Lenient<'de>> Lenient<'de> for BTreeMap<String, T> {
    fn read<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let read = BTreeMap::<Part<String>, Part<T>>::deserialize(deserializer)?;
        Ok(read.into_iter().map(|(key, value)| (key.0, value.0)).collect())
    }
}

/// Implements `Lenient` by delegating to `Deserialize`. Use this for types that contain no strings, or whose fields are
/// already lenient.
macro_rules! lenient_via_deserialize {
    ($($type:ty),+ $(,)?) => {$(
        impl<'de> $crate::consul::lenient::Lenient<'de> for $type {
            fn read<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                serde::Deserialize::deserialize(deserializer)
            }
        }
    )+};
}

pub(super) use lenient_via_deserialize;

lenient_via_deserialize!(bool, i64, u64, f64, Bytes, IgnoredAny, serde_json::Map<String, serde_json::Value>);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_invalid_utf8_byte_is_replaced() {
        for (bytes, text) in [
            (&b"all is well"[..], "all is well"),
            (b"M\xfcller", "M\u{fffd}ller"),
            // The first two bytes of a three-byte character. Go replaces each byte separately.
            (b"5 \xe2\x82", "5 \u{fffd}\u{fffd}"),
            (b"\xc3", "\u{fffd}"),
        ] {
            assert_eq!(lossy_string(bytes), text);
        }
    }
}
