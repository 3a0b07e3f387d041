//! Accepts request lines with unescaped characters such as `<` and `#` in the URL, as Go's server does. hyper rejects or truncates such
//! URLs, so these characters are percent-encoded before hyper reads them.

use tokio::io::ReadBuf;

/// The position in the input relative to the request line, tracked while no request is in progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Place {
    #[default]
    Start,
    Line,
    Beyond,
}

/// Percent-encodes the URLs in a connection's input. Pipelined requests are left unchanged.
#[derive(Debug, Default)]
pub(crate) struct RequestLines {
    place: Place,
    /// The number of requests that had been received when the current line began.
    requests: usize,
    /// Escaped bytes that have not been read yet.
    rest: Vec<u8>,
}

impl RequestLines {
    /// Copies escaped bytes that did not fit into an earlier buffer. Returns whether any were copied.
    pub(crate) fn read_rest(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        let length = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest[..length]);
        self.rest.drain(..length);
        length > 0
    }

    /// Escapes the request line in the bytes of `buffer` from offset `before`. `requests` is the number of requests received so far.
    pub(crate) fn escape(&mut self, buffer: &mut ReadBuf<'_>, before: usize, requests: usize) {
        if self.requests != requests {
            (self.requests, self.place) = (requests, Place::Start);
        }
        let read = &buffer.filled()[before..];
        // A request line starts with an uppercase method. Anything else is the remainder of a body.
        if self.place == Place::Start && read.first().is_some_and(u8::is_ascii_uppercase) {
            self.place = Place::Line;
        }
        if self.place != Place::Line {
            self.place = Place::Beyond;
            return;
        }
        let end = read.iter().position(|byte| *byte == b'\n');
        let line = &read[..end.unwrap_or(read.len())];
        if end.is_some() {
            self.place = Place::Beyond;
        }
        if !line.iter().any(must_be_escaped) {
            return;
        }
        let mut escaped = Vec::with_capacity(read.len() + 16);
        for byte in line {
            match must_be_escaped(byte) {
                true => escaped.extend(format!("%{byte:02X}").as_bytes()),
                false => escaped.push(*byte),
            }
        }
        escaped.extend(&read[line.len()..]);
        buffer.set_filled(before);
        self.rest = escaped;
        self.read_rest(buffer);
    }
}

const fn must_be_escaped(byte: &u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'#' | b'`' | b'^' | 0x80..)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Escapes chunks through a 24-byte buffer. Each chunk is paired with the number of requests received before it.
    fn read(pieces: &[(usize, &str)]) -> String {
        let (mut lines, mut all) = (RequestLines::default(), Vec::new());
        for (requests, piece) in pieces {
            let mut bytes = [0; 24];
            let mut buffer = ReadBuf::new(&mut bytes);
            buffer.put_slice(piece.as_bytes());
            lines.escape(&mut buffer, 0, *requests);
            all.extend(buffer.filled());
            buffer.clear();
            while lines.read_rest(&mut buffer) {
                all.extend(buffer.filled());
                buffer.clear();
            }
        }
        String::from_utf8(all).unwrap()
    }

    #[test]
    fn urls_are_escaped_and_nothing_else() {
        assert_eq!(read(&[(0, "GET /a<b>#ä HTTP/1.1\r\n")]), "GET /a%3Cb%3E%23%C3%A4 HTTP/1.1\r\n");
        assert_eq!(read(&[(0, "GET /?f=\"a\" HTTP/1.1\r\n")]), "GET /?f=%22a%22 HTTP/1.1\r\n");
        assert_eq!(
            read(&[(0, "GET /a<"), (0, "b> HTTP/1.1\r\nA: <"), (0, "b>\r\n")]),
            "GET /a%3Cb%3E HTTP/1.1\r\nA: <b>\r\n"
        );
        assert_eq!(
            read(&[(0, "PUT /a HTTP/1.1\r\n\r\n"), (1, "<PUT /<\n"), (2, "GET /<")]),
            "PUT /a HTTP/1.1\r\n\r\n<PUT /<\nGET /%3C"
        );
    }
}
