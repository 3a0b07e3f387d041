//! Writes JSON in the same layout as Go, either compact or indented by four spaces. The characters `<`, `>`, `&`,
//! U+2028 and U+2029 are escaped, so that the JSON can be embedded in HTML. Byte strings are written in base64.
//!
//! This module uses `serde_json` only to format numbers and punctuation. The serializer of `serde_json` scans every
//! field name for characters to escape, and Go's escapes would need a second scan. Together, these scans would take
//! most of the time spent on a response.

mod serializer;
mod strings;

use std::io;

use serde::Serialize;
use serde_json::ser::{CompactFormatter, PrettyFormatter};

use serializer::Serializer;

/// Writes `value` as JSON. If `pretty` is set, the JSON is indented and ends with a newline. Fails only if writing to
/// `out` fails. Serialization itself cannot fail, because all map keys in responses are strings or integers.
pub(crate) fn write(value: &impl Serialize, pretty: bool, out: &mut impl io::Write) -> io::Result<()> {
    let written = if pretty {
        value.serialize(&mut Serializer::new(&mut *out, PrettyFormatter::with_indent(b"    ")))
    } else {
        value.serialize(&mut Serializer::new(&mut *out, CompactFormatter))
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::json;

    use super::*;

    fn text(value: &serde_json::Value, pretty: bool) -> String {
        String::from_utf8(to_vec(value, pretty)).unwrap()
    }

    #[test]
    fn compact_json_has_no_spaces_and_escapes_html_characters() {
        let value = json!(["<a href=\"x\">&\u{2028}\u{2029}\u{20ac}\n"]);
        assert_eq!(text(&value, false), "[\"\\u003ca href=\\\"x\\\"\\u003e\\u0026\\u2028\\u2029\u{20ac}\\n\"]");
    }

    #[test]
    fn pretty_json_is_indented_by_four_spaces() {
        assert_eq!(text(&json!({"a": [1, {}], "b": []}), true), {
            "{\n    \"a\": [\n        1,\n        {}\n    ],\n    \"b\": []\n}\n"
        });
        assert_eq!(text(&json!(true), true), "true\n");
    }

    /// Serializes `value` with `serde_json`, and adds Go's escapes. Tests use the result as the expected output.
    fn reference(value: &impl Serialize, pretty: bool) -> String {
        let mut out = Vec::new();
        if pretty {
            let formatter = PrettyFormatter::with_indent(b"    ");
            value.serialize(&mut serde_json::Serializer::with_formatter(&mut out, formatter)).unwrap();
            out.push(b'\n');
        } else {
            serde_json::to_writer(&mut out, value).unwrap();
        }
        let escape = |text: String, sign: char| text.replace(sign, &format!("\\u{:04x}", u32::from(sign)));
        ['<', '>', '&', '\u{2028}', '\u{2029}'].into_iter().fold(String::from_utf8(out).unwrap(), escape)
    }

    #[test]
    fn every_kind_of_value_is_written_as_serde_json_writes_it() {
        #[derive(Serialize)]
        enum Kind {
            Unit,
            Newtype(Option<char>),
            Tuple(i8, u128),
            Struct { float: f32, unit: () },
        }
        #[derive(Serialize)]
        struct Flat {
            #[serde(flatten)]
            rest: std::collections::BTreeMap<u16, [f64; 2]>,
            kinds: Vec<Kind>,
        }
        let kinds = vec![
            Kind::Unit,
            Kind::Newtype(Some('<')),
            Kind::Tuple(-1, u128::MAX),
            Kind::Struct { float: 0.5, unit: () },
        ];
        let value = (Flat { rest: [(7, [f64::NAN, 1e300])].into(), kinds }, json!({"a": {}, "b": [[]], "c": null}));
        for pretty in [false, true] {
            assert_eq!(String::from_utf8(to_vec(&value, pretty)).unwrap(), reference(&value, pretty));
        }
    }

    proptest! {
        #[test]
        fn strings_are_escaped_as_serde_json_escapes_them(value in "[\\x00-\\x7f\u{2027}-\u{202a}\u{20a8}\u{e4}]{0,40}") {
            prop_assert_eq!(String::from_utf8(to_vec(&value, false)).unwrap(), reference(&value, false));
        }

        #[test]
        fn bytes_are_written_in_base64(value in proptest::collection::vec(any::<u8>(), 0..1000)) {
            use base64::Engine as _;
            let expected = format!("\"{}\"", base64::engine::general_purpose::STANDARD.encode(&value));
            prop_assert_eq!(to_vec(&bytes::Bytes::from(value), false), expected.into_bytes());
        }

        #[test]
        fn written_json_round_trips(value in ".{0,40}", pretty: bool) {
            let value = json!({ "k": value });
            prop_assert_eq!(serde_json::from_slice::<serde_json::Value>(&to_vec(&value, pretty)).unwrap(), value);
        }
    }
}
