//! Writes the contents of JSON strings for the serializer.

use std::io;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// The chunk size for base64 encoding, in bytes. The size is a multiple of 3, so that only the last chunk is padded.
const BASE64_CHUNK_BYTES: usize = 192;

/// A lookup table that marks each byte at which an escape may be needed. The table includes 0xE2, the first byte of
/// U+2028 and U+2029.
static MAY_NEED_ESCAPE: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < table.len() {
        table[byte] = matches!(byte as u8, ..0x20 | b'"' | b'\\' | b'<' | b'>' | b'&' | 0xe2);
        byte += 1;
    }
    table
};

/// Returns `true` if `text` is certain to need no escapes.
#[inline]
pub(super) fn is_plain(text: &str) -> bool {
    !text.bytes().any(|byte| MAY_NEED_ESCAPE[usize::from(byte)])
}

/// Writes `text` with Go's escapes. Does not write the surrounding quotes.
#[inline]
pub(super) fn write_text(out: &mut impl io::Write, text: &str) -> io::Result<()> {
    if is_plain(text) { out.write_all(text.as_bytes()) } else { write_escaped(out, text) }
}

#[cold]
fn write_escaped(out: &mut impl io::Write, text: &str) -> io::Result<()> {
    let (bytes, mut start) = (text.as_bytes(), 0);
    for (at, character) in text.char_indices() {
        let letter = match character {
            '"' => b'"',
            '\\' => b'\\',
            '\u{8}' => b'b',
            '\u{c}' => b'f',
            '\n' => b'n',
            '\r' => b'r',
            '\t' => b't',
            ..' ' | '<' | '>' | '&' | '\u{2028}' | '\u{2029}' => b'u',
            _ => continue,
        };
        out.write_all(&bytes[start..at])?;
        out.write_all(&[b'\\', letter])?;
        if letter == b'u' {
            write!(out, "{:04x}", u32::from(character))?;
        }
        start = at + character.len_utf8();
    }
    out.write_all(&bytes[start..])
}

/// Writes bytes in base64, which needs no escapes.
pub(super) fn write_base64(out: &mut impl io::Write, bytes: &[u8]) -> io::Result<()> {
    let mut text = [0; BASE64_CHUNK_BYTES / 3 * 4];
    for chunk in bytes.chunks(BASE64_CHUNK_BYTES) {
        let length = STANDARD.encode_slice(chunk, &mut text).expect("the buffer has room for one chunk");
        out.write_all(&text[..length])?;
    }
    Ok(())
}
