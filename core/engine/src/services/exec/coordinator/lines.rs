//! Reassembles chunks of output into lines.

use std::collections::BTreeMap;

use memchr::memchr;

/// The maximum line length. Longer lines are split.
const MAX_LINE_BYTES: usize = 16 << 10;

/// Reassembles each node's output into lines. Chunks may end anywhere within a line.
#[derive(Clone, Debug, Default)]
pub struct Lines {
    /// The incomplete last line of each node's output. A stored line is never empty, and is at most [`MAX_LINE_BYTES`]
    /// long.
    partial: BTreeMap<String, Vec<u8>>,
}

impl Lines {
    /// Adds a chunk of output and calls `each` for every completed line, without the newline. There may be millions of
    /// lines, so a line is copied only if it spans several chunks.
    pub fn push(&mut self, node: &str, output: &[u8], mut each: impl FnMut(&[u8])) {
        let mut rest = output;
        let mut partial = self.partial.remove(node).unwrap_or_default();
        loop {
            let space = MAX_LINE_BYTES - partial.len();
            let (length, skipped) = match memchr(b'\n', &rest[..rest.len().min(space + 1)]) {
                Some(at) => (at, 1),
                None if rest.len() > space => (space, 0),
                None => break,
            };
            let (part, more) = rest.split_at(length);
            rest = &more[skipped..];
            if partial.is_empty() {
                each(part);
            } else {
                partial.extend_from_slice(part);
                each(&partial);
                partial.clear();
            }
        }
        partial.extend_from_slice(rest);
        if !partial.is_empty() {
            self.partial.insert(node.to_owned(), partial);
        }
    }

    /// Removes and returns a node's incomplete last line. Call this when the node's output has ended or paused.
    pub fn finish(&mut self, node: &str) -> Option<Vec<u8>> {
        self.partial.remove(node)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn push_of(lines: &mut Lines, node: &str, text: &[u8]) -> Vec<String> {
        let mut lines_read = Vec::new();
        lines.push(node, text, |line| lines_read.push(String::from_utf8(line.to_vec()).unwrap()));
        lines_read
    }

    fn push(lines: &mut Lines, text: &str) -> Vec<String> {
        push_of(lines, "a", text.as_bytes())
    }

    #[test]
    fn chunks_are_joined_into_lines() {
        let mut lines = Lines::default();
        assert_eq!(push(&mut lines, "one\ntw"), ["one"]);
        assert_eq!(push_of(&mut lines, "b", b"x\n"), ["x"]);
        assert_eq!(push(&mut lines, "o\n\nthree"), ["two", ""]);
        assert_eq!(lines.finish("a").as_deref(), Some(&b"three"[..]));
        assert_eq!(lines.finish("a"), None);
        assert_eq!(push(&mut lines, "end\n"), ["end"]);
        assert_eq!(lines.finish("a"), None);
    }

    proptest! {
        #[test]
        fn lines_contain_exactly_the_output(text in "[ab\n]{0,60}", cuts in prop::collection::vec(0usize..9, 0..20)) {
            let mut lines = Lines::default();
            let (mut rest, mut lines_read) = (&*text, Vec::new());
            for cut in cuts {
                let (piece, more) = rest.split_at(cut.min(rest.len()));
                rest = more;
                lines_read.extend(push(&mut lines, piece));
            }
            lines_read.extend(push(&mut lines, rest));
            let last = lines.finish("a");
            let mut again = lines_read.iter().map(|line| format!("{line}\n")).collect::<String>();
            again.push_str(&last.map_or_default(|line| String::from_utf8_lossy(&line).into_owned()));
            prop_assert_eq!(again, text);
        }

        #[test]
        fn overlong_line_is_split(sizes in prop::collection::vec(1usize..9000, 1..12)) {
            let mut lines = Lines::default();
            let mut lines_read = 0;
            for size in &sizes {
                for part in push(&mut lines, &"x".repeat(*size)) {
                    prop_assert_eq!(part.len(), MAX_LINE_BYTES);
                    lines_read += part.len();
                }
            }
            let last = lines.finish("a").map_or(0, |last| last.len());
            prop_assert!(last <= MAX_LINE_BYTES);
            prop_assert_eq!(lines_read + last, sizes.iter().sum::<usize>());
        }
    }
}
