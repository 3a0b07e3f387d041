//! Decodes hand-edited text files, such as configuration files, ACL rules, tokens and plans.

/// The byte-order mark, with which some editors start a file.
const BOM: &str = "\u{feff}";

/// Returns UTF-8 text without its leading byte-order mark, if it has one.
#[must_use]
pub fn without_bom(text: &[u8]) -> &[u8] {
    text.strip_prefix(BOM.as_bytes()).unwrap_or(text)
}

/// Does the same as [`without_bom`], for a string.
#[must_use]
pub fn str_without_bom(text: &str) -> &str {
    text.strip_prefix(BOM).unwrap_or(text)
}

/// Returns a string without any of its leading byte-order marks. Stored ACL rules and CA certificates may have several.
#[must_use]
pub fn str_without_boms(text: &str) -> &str {
    text.trim_start_matches(BOM)
}

/// Decodes a file and strips its byte-order mark. The mark is also used to detect UTF-16, which PowerShell writes.
/// A carriage return that ends a line by itself becomes a line feed.
///
/// # Errors
///
/// Fails with a message for the user unless the bytes are UTF-8, or UTF-16 with a byte-order mark.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let invalid_utf16 = |_| "the file contains invalid UTF-16: save it as UTF-8".to_owned();
    let text = match bytes {
        [0xFF, 0xFE, text @ ..] => String::from_utf16le(text).map_err(invalid_utf16),
        [0xFE, 0xFF, text @ ..] => String::from_utf16be(text).map_err(invalid_utf16),
        text => utf8(without_bom(text)),
    }?;
    let is_bare = |at: usize, c: char| c == '\r' && !text[at..].starts_with("\r\n");
    Ok(text.char_indices().map(|(at, c)| if is_bare(at, c) { '\n' } else { c }).collect())
}

/// Returns the token in a file, with surrounding whitespace removed. The token is empty if the file contains only
/// whitespace.
///
/// # Errors
/// Fails if [`decode`] fails or the file contains more than a token. The error does not quote the file.
pub fn token(bytes: &[u8]) -> Result<String, String> {
    let text = decode(bytes)?;
    // Also trim a second byte-order mark, zero-width spaces, and the DOS end-of-file mark.
    let token = text.trim_matches(|c: char| c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}' | '\u{1a}'));
    if token.contains('\0') {
        return Err(
            "the file contains NUL characters and may be UTF-16 without a byte-order mark: save it as UTF-8".to_owned()
        );
    }
    if token.contains(['\n', '\r']) {
        return Err("the file has several lines: remove everything except the token".to_owned());
    }
    Ok(token.to_owned())
}

fn utf8(text: &[u8]) -> Result<String, String> {
    let error = match std::str::from_utf8(text) {
        Ok(text) => return Ok(text.to_owned()),
        Err(error) => error,
    };
    let before = String::from_utf8_lossy(&text[..error.valid_up_to()]);
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    Err(format!("invalid UTF-8 at line {line} column {column}: save the file as UTF-8"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_selects_the_encoding_and_is_stripped() {
        let text = "{\"a\": \"\u{e4}\u{1f600}\"}";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| {
            std::iter::once(0xFEFF).chain(text.encode_utf16()).flat_map(bytes).collect::<Vec<u8>>()
        };
        for saved in [text.into(), format!("\u{feff}{text}").into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&saved).as_deref(), Ok(text), "{saved:?}");
        }
        assert_eq!(decode(b""), Ok(String::new()));
    }

    #[test]
    fn only_leading_marks_are_stripped() {
        let text = "\u{feff}\u{feff}a\u{feff}";
        assert_eq!(without_bom(text.as_bytes()), "\u{feff}a\u{feff}".as_bytes());
        assert_eq!(str_without_bom(text), "\u{feff}a\u{feff}");
        assert_eq!(str_without_boms(text), "a\u{feff}");
        assert_eq!(without_bom(b"\xEF\xBB"), b"\xEF\xBB");
    }

    #[test]
    fn token_is_the_only_line_of_its_file() {
        for saved in
            [&b"ab"[..], b"\xEF\xBB\xBFab\r\n", b"\xFF\xFEa\0b\0\r\0\n\0", b"\xFE\xFF\0a\0b", b"\n ab\t\n\n\x1a"]
        {
            assert_eq!(token(saved).as_deref(), Ok("ab"), "{saved:?}");
        }
        assert!(token(b"a\0b\0").unwrap_err().contains("UTF-16"));
        assert!(token(b"# app\nab\n").unwrap_err().contains("several lines"));
    }

    #[test]
    fn invalid_encoding_is_reported_with_its_position() {
        let error = decode(b"{\n  \"name\": \"M\xFCller\"}").unwrap_err();
        assert_eq!(error, "invalid UTF-8 at line 2 column 13: save the file as UTF-8");
        assert!(decode(b"\xFF\xFE{").unwrap_err().contains("UTF-16"));
        assert!(decode(b"\xFE\xFF\xD8\0").unwrap_err().contains("UTF-16"), "an unpaired surrogate");
    }

    #[test]
    fn bare_carriage_return_ends_a_line() {
        assert_eq!(decode(b"# a\rb = 1\r\nc = 2\r\r").unwrap(), "# a\nb = 1\r\nc = 2\n\n");
    }
}
