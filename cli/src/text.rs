//! Scripts as people's editors save them.

/// Returns a script as a shell reads it: without a byte-order mark, and with the ends of lines that it knows. Only a script
/// that has Windows' ends throughout is changed.
pub(crate) fn script(bytes: Vec<u8>) -> Vec<u8> {
    let bytes = bytes.strip_prefix(b"\xEF\xBB\xBF").map(<[u8]>::to_vec).unwrap_or(bytes);
    let ends = bytes.iter().filter(|byte| **byte == b'\n').count();
    let windows = bytes.windows(2).filter(|pair| *pair == b"\r\n").count();
    if ends == 0 || ends != windows {
        return bytes;
    }
    let is_end = |at: usize| bytes[at] == b'\r' && bytes.get(at + 1) == Some(&b'\n');
    (0..bytes.len()).filter(|at| !is_end(*at)).map(|at| bytes[at]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_have_the_ends_of_lines_that_a_shell_knows() {
        let changed = |text: &str| String::from_utf8(script(text.into())).unwrap();
        assert_eq!(changed("\u{feff}#!/bin/sh\r\necho a\r\n"), "#!/bin/sh\necho a\n");
        for text in ["a\r\nb\n", "printf 'a\r'", ""] {
            assert_eq!(changed(text), text);
        }
    }
}
