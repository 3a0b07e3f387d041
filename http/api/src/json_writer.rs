//! JSON in Go's layout: compact or indented by four spaces, with `<`, `>`, `&`, U+2028 and U+2029 escaped so that it
//! can be embedded in HTML.

use std::io;

use serde::Serialize;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter, PrettyFormatter, Serializer};

/// Writes `value`. With `pretty`, the JSON is indented and ends with a newline. Fails only if `out` fails: serialization itself cannot
/// fail, because no response has a map with non-string keys.
pub(crate) fn write(value: &impl Serialize, pretty: bool, out: &mut impl io::Write) -> io::Result<()> {
    let written = if pretty {
        let inner = PrettyFormatter::with_indent(b"    ");
        value.serialize(&mut Serializer::with_formatter(&mut *out, Escaping { inner }))
    } else {
        value.serialize(&mut Serializer::with_formatter(&mut *out, Escaping { inner: CompactFormatter }))
    };
    written.map_err(|error| {
        assert!(error.is_io(), "failed to serialize a response as JSON: {error}");
        io::Error::from(error)
    })?;
    if pretty { out.write_all(b"\n") } else { Ok(()) }
}

/// Serializes `value` as [`write`] does.
#[cfg(test)]
pub(crate) fn to_vec(value: &impl Serialize, pretty: bool) -> Vec<u8> {
    let mut out = Vec::new();
    write(value, pretty, &mut out).unwrap();
    out
}

/// Formatter that adds Go's escapes to another formatter.
struct Escaping<F> {
    inner: F,
}

/// Writes a part of a string with Go's escapes.
#[cold]
fn write_escaped<W: ?Sized + io::Write>(writer: &mut W, bytes: &[u8]) -> io::Result<()> {
    let mut start = 0;
    for (at, byte) in bytes.iter().enumerate() {
        let escape = match byte {
            b'<' => "\\u003c",
            b'>' => "\\u003e",
            b'&' => "\\u0026",
            // U+2028 and U+2029 are E2 80 A8 and E2 80 A9.
            0xa8 if bytes[..at].ends_with(&[0xe2, 0x80]) => "\\u2028",
            0xa9 if bytes[..at].ends_with(&[0xe2, 0x80]) => "\\u2029",
            _ => continue,
        };
        let end = if escape.starts_with("\\u2") { at - 2 } else { at };
        writer.write_all(&bytes[start..end])?;
        writer.write_all(escape.as_bytes())?;
        start = at + 1;
    }
    writer.write_all(&bytes[start..])
}

/// Delegates the layout to the inner formatter.
macro_rules! layout {
    ($($method:ident($($arg:ident: $type:ty),*);)*) => {
        $(fn $method<W: ?Sized + io::Write>(&mut self, writer: &mut W $(, $arg: $type)*) -> io::Result<()> {
            self.inner.$method(writer $(, $arg)*)
        })*
    };
}

impl<F: Formatter> Formatter for Escaping<F> {
    #[inline]
    fn write_string_fragment<W: ?Sized + io::Write>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        let bytes = fragment.as_bytes();
        // A fold without an early exit lets the compiler vectorize the scan.
        let may_need_escape = bytes.iter().fold(false, |may, byte| may | matches!(byte, b'<' | b'>' | b'&' | 0xe2));
        if may_need_escape { write_escaped(writer, bytes) } else { writer.write_all(bytes) }
    }

    fn write_char_escape<W: ?Sized + io::Write>(&mut self, writer: &mut W, escape: CharEscape) -> io::Result<()> {
        self.inner.write_char_escape(writer, escape)
    }

    layout! {
        begin_array();
        end_array();
        begin_array_value(first: bool);
        end_array_value();
        begin_object();
        end_object();
        begin_object_key(first: bool);
        end_object_key();
        begin_object_value();
        end_object_value();
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn text(value: &serde_json::Value, pretty: bool) -> String {
        String::from_utf8(to_vec(value, pretty)).unwrap()
    }

    #[test]
    fn compact_json_has_no_blanks_and_escapes_what_a_page_would_misread() {
        let value = json!(["<a href=\"x\">&\u{2028}\u{2029}\u{20ac}\n"]);
        assert_eq!(text(&value, false), "[\"\\u003ca href=\\\"x\\\"\\u003e\\u0026\\u2028\\u2029\u{20ac}\\n\"]");
    }

    #[test]
    fn pretty_json_is_indented_by_four_blanks() {
        assert_eq!(text(&json!({"a": [1, {}], "b": []}), true), {
            "{\n    \"a\": [\n        1,\n        {}\n    ],\n    \"b\": []\n}\n"
        });
        assert_eq!(text(&json!(true), true), "true\n");
    }

    proptest! {
        #[test]
        fn what_is_written_reads_back_the_same(value in ".{0,40}", pretty: bool) {
            let value = json!({ "k": value });
            prop_assert_eq!(serde_json::from_slice::<serde_json::Value>(&to_vec(&value, pretty)).unwrap(), value);
        }
    }
}
