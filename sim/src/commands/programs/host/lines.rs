//! Splits a program's output into lines and strips terminal escape sequences.

/// The maximum length of a line, in bytes. The rest of a longer line is discarded.
const MAX_LINE_BYTES: usize = 4096;

/// The state of the escape sequence parser.
#[derive(Clone, Copy, Debug, Default)]
enum State {
    #[default]
    Text,
    /// The parser has just read the escape character.
    Escape,
    /// The parser is inside a control sequence, such as a color code.
    Control,
    /// The parser is inside a command string, such as a window title or a link.
    String,
}

#[derive(Debug, Default)]
pub(super) struct Splitter {
    line: Vec<u8>,
    state: State,
}

impl Splitter {
    /// Returns the nonempty lines that end in this chunk. A carriage return also ends a line.
    pub(super) fn feed(&mut self, chunk: &[u8]) -> Vec<String> {
        let mut lines = Vec::new();
        for &byte in chunk {
            self.state = match (self.state, byte) {
                (_, b'\n' | b'\r') => {
                    lines.extend(self.finish());
                    State::Text
                }
                (_, 0x1b) => State::Escape,
                (State::Escape, b'[') => State::Control,
                (State::Escape, b']') => State::String,
                (State::Escape, 0x20..=0x2f) => State::Escape,
                (State::Escape, _) | (State::Control, 0x40..=0x7e) | (State::String, 0x07) => State::Text,
                (State::Text, _) if self.line.len() < MAX_LINE_BYTES => {
                    self.line.push(byte);
                    State::Text
                }
                (state, _) => state,
            };
        }
        lines
    }

    /// Ends the current line, and returns it unless it is empty.
    pub(super) fn finish(&mut self) -> Option<String> {
        let line = (!self.line.is_empty()).then(|| String::from_utf8_lossy(&self.line).into_owned());
        self.line.clear();
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_do_not_depend_on_how_the_output_is_split() {
        let output = "\x1b[1;32macting\x1b(B\x1b[m ä\r\n\x1b]0;title\x07two\rthree\n".as_bytes();
        for size in 1..=output.len() {
            let mut splitter = Splitter::default();
            let lines: Vec<String> = output.chunks(size).flat_map(|chunk| splitter.feed(chunk)).collect();
            assert_eq!(lines, ["acting ä", "two", "three"]);
        }
    }

    #[test]
    fn overlong_line_is_truncated() {
        let mut splitter = Splitter::default();
        assert!(splitter.feed(&[b'x'; 10 * MAX_LINE_BYTES]).is_empty());
        assert_eq!(splitter.finish().unwrap().len(), MAX_LINE_BYTES);
    }
}
