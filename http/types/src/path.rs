//! Path handling that matches Go's request multiplexer: a path is decoded once, and a non-canonical path is redirected.

use std::borrow::Cow;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// The characters that are escaped in a path.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~')
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// Decodes percent-encoding once. Returns `None` if an escape is malformed. `+` is not decoded as a space.
pub fn decode(raw: &str) -> Option<Cow<'_, [u8]>> {
    let bytes = raw.as_bytes();
    let Some(first) = bytes.iter().position(|b| *b == b'%') else {
        return Some(Cow::Borrowed(bytes));
    };
    let mut decoded = Vec::with_capacity(bytes.len());
    decoded.extend_from_slice(&bytes[..first]);
    let mut rest = &bytes[first..];
    while let [byte, tail @ ..] = rest {
        if *byte != b'%' {
            decoded.push(*byte);
            rest = tail;
            continue;
        }
        let [high, low, tail @ ..] = tail else { return None };
        decoded.push(hex(*high)? << 4 | hex(*low)?);
        rest = tail;
    }
    Some(Cow::Owned(decoded))
}

/// Percent-encodes a decoded path.
#[must_use]
pub fn encode(path: &[u8]) -> String {
    percent_encode(path, ESCAPED).to_string()
}

/// Returns the shortest equivalent path, without double slashes, `.` and `..`. A trailing slash is preserved. Returns
/// `None` if `path` is already clean.
pub fn clean(path: &[u8]) -> Option<Vec<u8>> {
    if is_clean(path) {
        return None;
    }
    let mut segments: Vec<&[u8]> = Vec::new();
    for segment in path.split(|b| *b == b'/') {
        match segment {
            b"" | b"." => {}
            b".." => drop(segments.pop()),
            _ => segments.push(segment),
        }
    }
    let mut cleaned = vec![b'/'];
    cleaned.extend_from_slice(&segments.join(&b'/'));
    // Keep a trailing slash only if the input ends with one: `/a/.` becomes `/a`.
    if path.ends_with(b"/") && cleaned.len() > 1 {
        cleaned.push(b'/');
    }
    Some(cleaned)
}

fn is_clean(path: &[u8]) -> bool {
    let Some(rest) = path.strip_prefix(b"/") else { return false };
    // Most paths have no segment that is empty or starts with a dot.
    if !path.iter().zip(rest).any(|(before, byte)| *before == b'/' && matches!(byte, b'/' | b'.')) {
        return true;
    }
    let mut segments = rest.split(|b| *b == b'/').peekable();
    while let Some(segment) = segments.next() {
        let last = segments.peek().is_none();
        if segment == b"." || segment == b".." || (segment.is_empty() && !last) {
            return false;
        }
    }
    true
}

/// Returns the value of a hexadecimal digit.
#[doc(hidden)]
#[must_use]
pub fn hex(digit: u8) -> Option<u8> {
    char::from(digit).to_digit(16).map(|d| d as u8)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn cleaned(path: &str) -> String {
        clean(path.as_bytes()).map_or_else(|| path.to_owned(), |p| String::from_utf8(p).unwrap())
    }

    #[test]
    fn paths_are_cleaned_as_go_cleans_them() {
        let cases = [
            ("/", "/"),
            ("", "/"),
            ("a", "/a"),
            ("//", "/"),
            ("/a/", "/a/"),
            ("/a//b", "/a/b"),
            ("/a/b//", "/a/b/"),
            ("/a/./b", "/a/b"),
            ("/a/../b", "/b"),
            ("/a/b/..", "/a"),
            ("/a/b/../", "/a/"),
            ("/a/.", "/a"),
            ("/a/./", "/a/"),
            ("/..", "/"),
            ("/../../a", "/a"),
            ("/a/...", "/a/..."),
            ("/.hidden/..a", "/.hidden/..a"),
        ];
        for (path, want) in cases {
            assert_eq!(cleaned(path), want, "{path}");
        }
    }

    #[test]
    fn escapes_are_decoded_once() {
        assert_eq!(decode("/a%2Fb+c").as_deref(), Some(&b"/a/b+c"[..]));
        assert_eq!(decode("/%2525").as_deref(), Some(&b"/%25"[..]));
        assert_eq!(decode("/%e2%82%AC%ff").as_deref(), Some(&b"/\xe2\x82\xac\xff"[..]));
        assert_eq!(decode("/plain"), Some(Cow::Borrowed(&b"/plain"[..])));
        for malformed in ["/%", "/%2", "/%zz", "/%2g", "/ok%20then%"] {
            assert_eq!(decode(malformed), None, "{malformed}");
        }
    }

    proptest! {
        #[test]
        fn encoded_path_round_trips(path in proptest::collection::vec(any::<u8>(), 0..40)) {
            let encoded = encode(&path);
            prop_assert_eq!(decode(&encoded).unwrap(), Cow::<[u8]>::Owned(path));
        }

        #[test]
        fn a_cleaned_path_is_clean(path in "[/.a]{0,16}") {
            if let Some(cleaned) = clean(path.as_bytes()) {
                prop_assert_eq!(clean(&cleaned), None);
                prop_assert!(cleaned.starts_with(b"/"));
            }
        }
    }
}
