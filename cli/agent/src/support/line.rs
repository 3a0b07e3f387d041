//! Escapes untrusted text, such as a name or a command's output, so that it cannot forge lines or control a terminal.

use std::borrow::Cow;
use std::fmt::Write as _;

/// Returns `text` as a single line. Characters that end a line or control a terminal are replaced with escapes such as
/// `\n`. Tabs are kept.
#[must_use]
pub fn one_line(text: &str) -> Cow<'_, str> {
    if !text.contains(is_special) {
        return text.into();
    }
    let mut line = String::with_capacity(text.len() + 16);
    for c in text.chars() {
        // Writing to a `String` cannot fail.
        let _ = match c {
            '\n' => line.write_str("\\n"),
            '\r' => line.write_str("\\r"),
            c if is_special(c) && c.is_ascii() => write!(line, "\\x{:02x}", u32::from(c)),
            c if is_special(c) => write!(line, "\\u{{{:x}}}", u32::from(c)),
            c => line.write_char(c),
        };
    }
    line.into()
}

/// Escapes multi-line text so that it is safe to print. Each line is escaped with [`one_line`], and the line endings
/// are kept.
#[must_use]
pub fn printable(text: &str) -> String {
    let escaped = text.split_inclusive('\n').flat_map(|line| {
        let content = line.strip_suffix("\r\n").or_else(|| line.strip_suffix('\n')).unwrap_or(line);
        [one_line(content), line[content.len()..].into()]
    });
    escaped.collect()
}

/// Escapes JSON text so that it is safe to print, without changing its value. This is needed because JSON encoders
/// escape only the control characters below U+0020.
#[must_use]
pub fn printable_json(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        if c > ' ' && is_special(c) {
            // Writing to a `String` cannot fail.
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    escaped
}

/// Returns whether a character ends a line, controls a terminal or reverses the direction of the text after it.
fn is_special(c: char) -> bool {
    c.is_control() && c != '\t' || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printable_keeps_lines_and_escapes_control_characters() {
        assert_eq!(printable("a\r\n\tb\u{1b}[2K\r#\u{202e}\n"), "a\r\n\tb\\x1b[2K\\r#\\u{202e}\n");
        let value = serde_json::json!({ "Rules": "\u{1b}\u{7f}\u{9b}\u{2066}\u{e4}" });
        let json = printable_json(&format!("{value:#}"));
        assert_eq!(printable(&json), json);
        assert_eq!(serde_json::from_str::<serde_json::Value>(&json).unwrap(), value);
    }

    #[test]
    fn untrusted_text_cannot_forge_a_line() {
        let forged = "a\n    2026/12/01 00:00:00 [ERR] forged\r\u{1b}[2J\u{85}\u{2028}b";
        assert_eq!(one_line(forged), "a\\n    2026/12/01 00:00:00 [ERR] forged\\r\\x1b[2J\\u{85}\\u{2028}b");
        for plain in ["", "tab\tand \u{e4}\u{20ac}\\n", "10.0.0.1:8300"] {
            assert!(matches!(one_line(plain), Cow::Borrowed(same) if same == plain));
        }
    }
}
