//! Accepts URLs that contain unescaped characters such as `<` and `#`, as Go's HTTP server does. The `hyper` crate
//! rejects or truncates such URLs, so this module percent-encodes the characters before `hyper` reads the request line.

use tokio::io::ReadBuf;

/// The length of the longest URL that `hyper` accepts.
pub(crate) const MAX_URL_BYTES: usize = 65_534;

/// The position in a connection's input: before, inside or after the HTTP request line. The position is tracked only
/// between requests.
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
    /// The connection's request count at the start of the current request line. A change in the count means that a new
    /// request line begins.
    requests: usize,
    /// Escaped bytes that have not been read yet.
    rest: Vec<u8>,
    /// The number of bytes of the current request line that have been read, after escaping.
    length: usize,
}

impl RequestLines {
    /// Returns whether the last request line exceeds the limit for URLs, and has not become a request. `requests` is
    /// the number of requests received so far.
    pub(crate) const fn is_too_long(&self, requests: usize) -> bool {
        self.length > MAX_URL_BYTES && self.requests == requests
    }

    /// Copies leftover escaped bytes into `buffer`. These bytes did not fit into an earlier buffer. Returns whether any
    /// bytes were copied.
    pub(crate) fn read_rest(&mut self, buffer: &mut ReadBuf<'_>) -> bool {
        if self.rest.is_empty() {
            return false;
        }
        let length = self.rest.len().min(buffer.remaining());
        buffer.put_slice(&self.rest[..length]);
        self.rest.drain(..length);
        length > 0
    }

    /// Escapes the HTTP request line in the newly read part of `buffer`, which starts at offset `before`. `requests` is
    /// the number of requests received so far.
    pub(crate) fn escape(&mut self, buffer: &mut ReadBuf<'_>, before: usize, requests: usize) {
        if self.requests != requests {
            (self.requests, self.place) = (requests, Place::Start);
            self.length = 0;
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
        // One pass is enough for a line that needs no escapes.
        let stop = read.iter().position(|byte| ENDS_SCAN[usize::from(*byte)]);
        if let Some(stop) = stop.filter(|stop| read[*stop] == b'\n') {
            self.length += stop;
            self.place = Place::Beyond;
            return;
        }
        let end = read.iter().position(|byte| *byte == b'\n');
        let line = &read[..end.unwrap_or(read.len())];
        if end.is_some() {
            self.place = Place::Beyond;
        }
        let escapes = line.iter().filter(|byte| must_be_escaped(byte)).count();
        self.length += line.len() + 2 * escapes;
        if escapes == 0 {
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

/// A lookup table, indexed by byte. It is `true` for the line feed and for every byte that must be escaped.
static ENDS_SCAN: [bool; 256] = {
    let mut table = [false; 256];
    let mut byte = 0;
    while byte < table.len() {
        table[byte] = byte as u8 == b'\n' || must_be_escaped(&(byte as u8));
        byte += 1;
    }
    table
};

const fn must_be_escaped(byte: &u8) -> bool {
    matches!(byte, b'"' | b'<' | b'>' | b'#' | b'`' | b'^' | 0x80..)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Passes input through `RequestLines::escape` with a 24-byte buffer, and returns the output. Each element of
    /// `pieces` is a pair `(number of requests received so far, next chunk of input)`.
    fn read(pieces: &[(usize, &str)]) -> String {
        let (mut lines, mut all) = (RequestLines::default(), Vec::new());
        for (requests, chunk) in pieces {
            let mut bytes = [0; 24];
            let mut buffer = ReadBuf::new(&mut bytes);
            buffer.put_slice(chunk.as_bytes());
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
    fn only_the_request_line_is_escaped() {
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
