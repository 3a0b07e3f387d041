//! Formats times, values and program output for reports, and reads the user's text files.

use std::fs::File;
use std::io::Read as _;
use std::path::Path;
use std::time::Duration;

use lictor_core::id::SessionId;

/// The maximum number of bytes of a key or value that a report shows.
const SHOWN_BYTES: usize = 60;

const MAX_FILE_BYTES: u64 = 1 << 20;

/// Reads a text file. `what` names the kind of file in the error for a large file.
pub(super) fn read_file(path: &Path, what: &str) -> Result<String, String> {
    let mut bytes = Vec::new();
    let text = match File::open(path).and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes)) {
        Ok(length) if length as u64 > MAX_FILE_BYTES => {
            Err(format!("the file is larger than 1 MiB, the limit for {what}"))
        }
        Ok(_) => lictor_core::text_file::decode(&bytes),
        Err(why) => Err(why.to_string()),
    };
    text.map_err(|why| format!("cannot read {}: {why}", path.display()))
}

/// Returns the display name of the copy with the given zero-based index.
pub(super) fn copy_name(copy: usize) -> String {
    format!("copy {}", copy + 1)
}

/// Returns a short name for a session, using the first eight digits of its ID.
pub(super) fn session_name(session: SessionId) -> String {
    format!("session {:.8}", session.to_string())
}

/// Formats a duration like `2.5 s`.
pub(super) fn seconds(duration: Duration) -> String {
    format!("{:.1} s", duration.as_secs_f64())
}

/// Formats a number with a noun, like `1 fault` or `2 faults`.
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Quotes a key or value, truncating it if it is long.
pub(super) fn quote(bytes: &[u8]) -> String {
    let shown = String::from_utf8_lossy(&bytes[..bytes.len().min(SHOWN_BYTES)]);
    format!("{shown:?}{}", if bytes.len() > SHOWN_BYTES { "…" } else { "" })
}

/// Truncates text to `limit` characters. Replaces any character that could control a terminal, reorder the surrounding
/// text, or make an XML file invalid.
pub(super) fn printable(text: &str, limit: usize) -> String {
    let replace = |character: char| match character {
        '\t' | '\n' => ' ',
        '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{2028}' | '\u{2029}' | '\u{fffe}' | '\u{ffff}' => {
            '\u{fffd}'
        }
        _ if character.is_control() => '\u{fffd}',
        _ => character,
    };
    let mut characters = text.chars();
    let mut shown: String = characters.by_ref().take(limit).map(replace).collect();
    shown.extend(characters.next().map(|_| '…'));
    shown
}

/// Quotes a word for a POSIX shell, if that is necessary.
pub(super) fn shell_word(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"_-+=:,./@%".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_replaced_and_long_text_is_truncated() {
        assert_eq!(printable("a\u{1b}[2J\u{9b}\u{202e}\tb", 20), "a\u{fffd}[2J\u{fffd}\u{fffd} b");
        assert_eq!(printable("äöü", 2), "äö…");
        assert_eq!(printable("äö", 2), "äö");
    }

    #[test]
    fn shell_words_are_quoted_when_needed() {
        assert_eq!(["a.py", "", "^a b", "it's"].map(shell_word), ["a.py", "''", "'^a b'", r"'it'\''s'"]);
    }
}
