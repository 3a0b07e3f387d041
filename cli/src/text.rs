//! Normalizes script files that were saved by Windows editors.

use lictor_core::text_file::without_bom;

/// Prepares a script for a shell: removes a byte-order mark, and converts CRLF line endings to LF. Line endings are
/// converted only if all of them are CRLF.
pub(crate) fn script(bytes: &[u8]) -> Vec<u8> {
    let bytes = without_bom(bytes);
    let ends = bytes.iter().filter(|byte| **byte == b'\n').count();
    let windows = bytes.windows(2).filter(|pair| *pair == b"\r\n").count();
    if ends == 0 || ends != windows {
        return bytes.to_vec();
    }
    let is_end = |at: usize| bytes[at] == b'\r' && bytes.get(at + 1) == Some(&b'\n');
    (0..bytes.len()).filter(|at| !is_end(*at)).map(|at| bytes[at]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bom_and_crlf_line_endings_are_removed() {
        let changed = |text: &str| String::from_utf8(script(text.as_bytes())).unwrap();
        assert_eq!(changed("\u{feff}#!/bin/sh\r\necho a\r\n"), "#!/bin/sh\necho a\n");
        for text in ["a\r\nb\n", "printf 'a\r'", ""] {
            assert_eq!(changed(text), text);
        }
    }
}
