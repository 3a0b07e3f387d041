//! Parsers and error messages that imitate Go's. Users and scripts expect Lictor to behave like Consul, which is
//! written in Go.

use std::io;

/// Parses an integer as Go's `flag` package does. The prefix `0x` selects hexadecimal, `0o` or `0` octal, and `0b`
/// binary. The default is decimal.
pub fn number<N: TryFrom<i128>>(text: &str) -> Result<N, String> {
    let (sign, digits) = match text.as_bytes() {
        [b'-', ..] => (-1, &text[1..]),
        [b'+', ..] => (1, &text[1..]),
        _ => (1, text),
    };
    let lower = digits.to_ascii_lowercase();
    let (base, digits) = match lower.as_bytes() {
        [b'0', b'x', ..] => (16, &lower[2..]),
        [b'0', b'o', ..] => (8, &lower[2..]),
        [b'0', b'b', ..] => (2, &lower[2..]),
        [b'0', _, ..] => (8, &lower[1..]),
        _ => (10, &*lower),
    };
    let plain = digits.chars().all(|digit| digit.is_digit(base));
    let read = i128::from_str_radix(digits, base).ok().filter(|_| plain);
    read.and_then(|read| N::try_from(sign * read).ok())
        .ok_or_else(|| "expected an integer in the allowed range".to_owned())
}

/// Normalizes a key like a path: removes empty and `.` segments, and resolves `..`. A trailing slash is kept.
#[must_use]
pub fn clean_key(name: &str) -> String {
    let mut segments = Vec::new();
    for segment in name.split('/') {
        match segment {
            "" | "." => {}
            ".." => drop(segments.pop()),
            segment => segments.push(segment),
        }
    }
    segments.extend((name.ends_with('/') && !segments.is_empty()).then_some(""));
    segments.join("/")
}

/// Returns the reason for a failed file operation in Go's wording.
#[must_use]
pub fn file_reason(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::PermissionDenied => "permission denied".to_owned(),
        io::ErrorKind::IsADirectory => "is a directory".to_owned(),
        _ => error.to_string(),
    }
}
