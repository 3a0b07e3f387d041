//! The serde serializer that [`write`](super::write) uses. It maps serde's data model to JSON in the same way as
//! `serde_json`.

use std::io;

use serde::Serialize;
use serde::ser::{self, Error as _};
use serde_json::ser::Formatter;
use serde_json::{Error, Result};

use super::strings;

/// A serializer that writes to `out`, and leaves numbers and punctuation to `formatter`.
pub(super) struct Serializer<W, F> {
    out: W,
    formatter: F,
    /// Whether the serializer is writing a map key. JSON keys are strings, so an integer key needs quotes.
    is_key: bool,
}

impl<W: io::Write, F: Formatter> Serializer<W, F> {
    pub(super) const fn new(out: W, formatter: F) -> Self {
        Self { out, formatter, is_key: false }
    }

    #[inline]
    fn put(&mut self, write: impl FnOnce(&mut F, &mut W) -> io::Result<()>) -> Result<()> {
        write(&mut self.formatter, &mut self.out).map_err(Error::io)
    }

    #[inline]
    fn quoted(&mut self, write: impl FnOnce(&mut F, &mut W) -> io::Result<()>) -> Result<()> {
        self.put(|formatter, out| {
            out.write_all(b"\"")?;
            write(formatter, out)?;
            out.write_all(b"\"")
        })
    }

    /// Writes a JSON value by calling `write`. Fails if a map key is expected, because only strings and integers can be
    /// keys.
    #[inline]
    fn value(&mut self, write: impl FnOnce(&mut F, &mut W) -> io::Result<()>) -> Result<()> {
        if self.is_key {
            Err(Error::custom("a JSON object key must be a string or an integer"))
        } else {
            self.put(write)
        }
    }

    /// Writes the name of a field or variant as a key. Such a name is part of the source code and needs no escapes.
    #[inline(always)]
    fn name(&mut self, name: &'static str, is_first: bool) -> Result<()> {
        debug_assert!(strings::is_plain(name), "the name {name:?} needs escapes");
        let Self { out, formatter, .. } = self;
        formatter.begin_object_key(out, is_first).map_err(Error::io)?;
        out.write_all(b"\"").map_err(Error::io)?;
        out.write_all(name.as_bytes()).map_err(Error::io)?;
        out.write_all(b"\"").map_err(Error::io)?;
        formatter.end_object_key(out).and_then(|()| formatter.begin_object_value(out)).map_err(Error::io)
    }

    /// Opens the JSON object that wraps an enum variant. The variant's name is the object's only key.
    fn begin_variant(&mut self, variant: &'static str) -> Result<()> {
        self.value(F::begin_object)?;
        self.name(variant, true)
    }

    fn end_variant(&mut self) -> Result<()> {
        self.put(|formatter, out| formatter.end_object_value(out).and_then(|()| formatter.end_object(out)))
    }
}

/// Implements the methods that serialize integers.
macro_rules! integers {
    ($($method:ident($type:ty) => $write:ident;)*) => {
        $(#[inline]
        fn $method(self, value: $type) -> Result<()> {
            let write = |formatter: &mut F, out: &mut W| formatter.$write(out, value);
            if self.is_key { self.quoted(write) } else { self.put(write) }
        })*
    };
}

impl<'s, W: io::Write, F: Formatter> ser::Serializer for &'s mut Serializer<W, F> {
    type Ok = ();
    type Error = Error;
    type SerializeSeq = Compound<'s, W, F>;
    type SerializeTuple = Compound<'s, W, F>;
    type SerializeTupleStruct = Compound<'s, W, F>;
    type SerializeTupleVariant = Compound<'s, W, F>;
    type SerializeMap = Compound<'s, W, F>;
    type SerializeStruct = Compound<'s, W, F>;
    type SerializeStructVariant = Compound<'s, W, F>;

    integers! {
        serialize_i8(i8) => write_i8;
        serialize_i16(i16) => write_i16;
        serialize_i32(i32) => write_i32;
        serialize_i64(i64) => write_i64;
        serialize_i128(i128) => write_i128;
        serialize_u8(u8) => write_u8;
        serialize_u16(u16) => write_u16;
        serialize_u32(u32) => write_u32;
        serialize_u64(u64) => write_u64;
        serialize_u128(u128) => write_u128;
    }

    fn serialize_bool(self, value: bool) -> Result<()> {
        self.value(|formatter, out| formatter.write_bool(out, value))
    }

    fn serialize_f32(self, value: f32) -> Result<()> {
        if value.is_finite() {
            self.value(|formatter, out| formatter.write_f32(out, value))
        } else {
            self.serialize_unit()
        }
    }

    fn serialize_f64(self, value: f64) -> Result<()> {
        if value.is_finite() {
            self.value(|formatter, out| formatter.write_f64(out, value))
        } else {
            self.serialize_unit()
        }
    }

    fn serialize_char(self, value: char) -> Result<()> {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Result<()> {
        self.quoted(|_, out| strings::write_text(out, value))
    }

    fn collect_str<T: ?Sized + std::fmt::Display>(self, value: &T) -> Result<()> {
        self.quoted(|_, out| io::Write::write_fmt(&mut Escaping(out), format_args!("{value}")))
    }

    fn serialize_bytes(self, value: &[u8]) -> Result<()> {
        self.quoted(|_, out| strings::write_base64(out, value))
    }

    fn serialize_none(self) -> Result<()> {
        self.serialize_unit()
    }

    fn serialize_some<T: ?Sized + Serialize>(self, value: &T) -> Result<()> {
        value.serialize(self)
    }

    fn serialize_unit(self) -> Result<()> {
        self.value(F::write_null)
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<()> {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, variant: &'static str) -> Result<()> {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: ?Sized + Serialize>(self, _: &'static str, value: &T) -> Result<()> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: ?Sized + Serialize>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<()> {
        self.begin_variant(variant)?;
        value.serialize(&mut *self)?;
        self.end_variant()
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Compound<'s, W, F>> {
        self.value(F::begin_array)?;
        Ok(Compound { serializer: self, is_first: true })
    }

    fn serialize_tuple(self, _: usize) -> Result<Compound<'s, W, F>> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Compound<'s, W, F>> {
        self.serialize_seq(None)
    }

    fn serialize_tuple_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'s, W, F>> {
        self.begin_variant(variant)?;
        self.serialize_seq(None)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Compound<'s, W, F>> {
        self.value(F::begin_object)?;
        Ok(Compound { serializer: self, is_first: true })
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Compound<'s, W, F>> {
        self.serialize_map(None)
    }

    fn serialize_struct_variant(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Result<Compound<'s, W, F>> {
        self.begin_variant(variant)?;
        self.serialize_map(None)
    }
}

/// A writer that escapes formatted text. It relies on the formatter never splitting a character across writes.
struct Escaping<'w, W>(&'w mut W);

impl<W: io::Write> io::Write for Escaping<'_, W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        strings::write_text(self.0, str::from_utf8(bytes).map_err(io::Error::other)?)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// An array or object that is being written.
pub(super) struct Compound<'s, W, F> {
    serializer: &'s mut Serializer<W, F>,
    is_first: bool,
}

impl<W: io::Write, F: Formatter> Compound<'_, W, F> {
    #[inline]
    fn element<T: ?Sized + Serialize>(&mut self, value: &T) -> Result<()> {
        let is_first = std::mem::take(&mut self.is_first);
        self.serializer.put(|formatter, out| formatter.begin_array_value(out, is_first))?;
        value.serialize(&mut *self.serializer)?;
        self.serializer.put(F::end_array_value)
    }

    #[inline]
    fn field<T: ?Sized + Serialize>(&mut self, name: &'static str, value: &T) -> Result<()> {
        self.serializer.name(name, std::mem::take(&mut self.is_first))?;
        value.serialize(&mut *self.serializer)?;
        self.serializer.put(F::end_object_value)
    }
}

/// Implements serde's traits for arrays and structs. The implementations differ only in their names and in how they end
/// the value.
macro_rules! compounds {
    ($($trait:ident::$method:ident($($name:ident)?) => $add:ident, $end:ident $(, $then:ident)?;)*) => {
        $(impl<W: io::Write, F: Formatter> ser::$trait for Compound<'_, W, F> {
            type Ok = ();
            type Error = Error;

            #[inline]
            fn $method<T: ?Sized + Serialize>(&mut self, $($name: &'static str,)? value: &T) -> Result<()> {
                self.$add($($name,)? value)
            }

            fn end(self) -> Result<()> {
                self.serializer.put(F::$end)$(.and_then(|()| self.serializer.$then()))?
            }
        })*
    };
}

compounds! {
    SerializeSeq::serialize_element() => element, end_array;
    SerializeTuple::serialize_element() => element, end_array;
    SerializeTupleStruct::serialize_field() => element, end_array;
    SerializeTupleVariant::serialize_field() => element, end_array, end_variant;
    SerializeStruct::serialize_field(name) => field, end_object;
    SerializeStructVariant::serialize_field(name) => field, end_object, end_variant;
}

impl<W: io::Write, F: Formatter> ser::SerializeMap for Compound<'_, W, F> {
    type Ok = ();
    type Error = Error;

    fn serialize_key<T: ?Sized + Serialize>(&mut self, key: &T) -> Result<()> {
        let is_first = std::mem::take(&mut self.is_first);
        self.serializer.put(|formatter, out| formatter.begin_object_key(out, is_first))?;
        self.serializer.is_key = true;
        key.serialize(&mut *self.serializer)?;
        self.serializer.is_key = false;
        self.serializer.put(F::end_object_key)
    }

    fn serialize_value<T: ?Sized + Serialize>(&mut self, value: &T) -> Result<()> {
        self.serializer.put(F::begin_object_value)?;
        value.serialize(&mut *self.serializer)?;
        self.serializer.put(F::end_object_value)
    }

    fn end(self) -> Result<()> {
        self.serializer.put(F::end_object)
    }
}
