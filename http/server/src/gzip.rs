//! Compresses large responses for clients that accept gzip.
//!
//! A body is compressed while the client reads it, in blocks that do not refer to each other. A connection therefore keeps
//! no compressor, which would take several hundred kilobytes for each slow client.

use std::cell::RefCell;
use std::io;

use bytes::Bytes;
use flate2::{Compress, Compression, Crc, FlushCompress};
use futures_util::stream;
use http_body_util::BodyExt as _;
use hyper::body::Body as _;
use warp::Reply as _;
use warp::http::header::{ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_LENGTH, VARY};
use warp::http::{HeaderMap, HeaderValue};

use crate::response::HttpResponse;

/// The size from which a body is compressed.
const MIN_BYTES: u64 = 4 << 10;

/// The input of one block. Compressing it takes a fraction of a millisecond.
const BLOCK_BYTES: usize = 64 << 10;

/// A gzip header without a name or a time (RFC 1952).
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];

/// An empty deflate block that is marked as the last one.
const LAST_BLOCK: [u8; 2] = [3, 0];

thread_local! {
    static COMPRESSOR: RefCell<Option<Box<Compress>>> = const { RefCell::new(None) };
}

/// Compresses a large response of a known length if the request's headers allow it. Streams stay as they are, because
/// their events must arrive without delay.
pub(crate) fn compress_if_accepted(request: &HeaderMap, response: &mut HttpResponse) {
    let announced = || response.headers().get(CONTENT_LENGTH)?.to_str().ok()?.parse().ok();
    if response.body().size_hint().exact().or_else(announced).is_none_or(|length| length < MIN_BYTES) {
        return;
    }
    let headers = response.headers_mut();
    headers.append(VARY, HeaderValue::from_static("Accept-Encoding"));
    if !accepts_gzip(request) || headers.contains_key(CONTENT_ENCODING) {
        return;
    }
    headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    headers.remove(CONTENT_LENGTH);
    let plain = HttpResponse::new(std::mem::take(response.body_mut()));
    let encoder = Encoder { plain, unread: Bytes::new(), checksum: Crc::new(), output: HEADER.to_vec() };
    let blocks = stream::try_unfold(Some(encoder), async |encoder| match encoder {
        Some(encoder) => encoder.next().await.map(Some),
        None => Ok(None),
    });
    *response.body_mut() = warp::reply::stream(blocks).into_response().into_body();
}

/// Returns whether `Accept-Encoding` gives gzip a weight above zero, by name or else through `*`.
fn accepts_gzip(request: &HeaderMap) -> bool {
    let weight = |wanted: &str| {
        let lists = request.get_all(ACCEPT_ENCODING).iter().filter_map(|list| list.to_str().ok());
        lists.flat_map(|list| list.split(',')).find_map(|item| {
            let (name, parameter) = item.split_once(';').unwrap_or((item, "q=1"));
            let weight = parameter.split_once('=').and_then(|(_, weight)| weight.trim().parse::<f32>().ok());
            name.trim().eq_ignore_ascii_case(wanted).then(|| weight.unwrap_or_default())
        })
    };
    weight("gzip").or_else(|| weight("*")).is_some_and(|weight| weight > 0.0)
}

struct Encoder {
    plain: HttpResponse,
    /// The rest of the last chunk of `plain`.
    unread: Bytes,
    checksum: Crc,
    /// The bytes that precede the next block.
    output: Vec<u8>,
}

impl Encoder {
    /// Returns the next compressed bytes, and the encoder unless they are the last.
    async fn next(mut self) -> io::Result<(Bytes, Option<Self>)> {
        let mut output = std::mem::take(&mut self.output);
        while self.unread.is_empty() {
            let Some(frame) = self.plain.body_mut().frame().await else {
                output.extend(LAST_BLOCK);
                output.extend([self.checksum.sum(), self.checksum.amount()].map(u32::to_le_bytes).as_flattened());
                return Ok((output.into(), None));
            };
            self.unread = frame.map_err(io::Error::other)?.into_data().unwrap_or_default();
        }
        if output.is_empty() {
            // Other requests of this thread run between the blocks.
            tokio::task::yield_now().await;
        }
        let input = self.unread.split_to(self.unread.len().min(BLOCK_BYTES));
        self.checksum.update(&input);
        deflate(&input, &mut output)?;
        Ok((output.into_boxed_slice().into(), Some(self)))
    }
}

/// Appends `input` as deflate blocks that end on a byte boundary.
fn deflate(input: &[u8], output: &mut Vec<u8>) -> io::Result<()> {
    COMPRESSOR.with_borrow_mut(|compressor| {
        let compressor = compressor.get_or_insert_with(|| Box::new(Compress::new(Compression::fast(), false)));
        compressor.reset();
        loop {
            // Incompressible input grows slightly.
            output.reserve(input.len() + input.len() / 4 + 256);
            compressor.compress_vec(&input[compressor.total_in() as usize..], output, FlushCompress::Sync)?;
            if compressor.total_in() as usize == input.len() && output.len() < output.capacity() {
                return Ok(());
            }
        }
    })
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use lictor_core::rng::Rng;

    use super::*;

    fn accepting(list: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(ACCEPT_ENCODING, HeaderValue::from_static(list))])
    }

    #[test]
    fn weights_and_wildcards_decide() {
        for list in ["gzip", "br, GZIP ; q=0.5", "*", "*;q=0, gzip"] {
            assert!(accepts_gzip(&accepting(list)), "{list}");
        }
        for list in ["", "identity", "gzip;q=0", "gzip;q=0.000, *", "gzip;q=x", "gzipped"] {
            assert!(!accepts_gzip(&accepting(list)), "{list}");
        }
    }

    #[tokio::test]
    async fn bodies_of_any_length_and_content_round_trip() {
        let mut rng = Rng::seeded(1);
        for length in [4_095, 4_096, 31_745, BLOCK_BYTES, BLOCK_BYTES + 1, 300_000] {
            for symbols in [1, 16, 256] {
                let plain: Vec<u8> = (0..length).map(|_| rng.below(symbols) as u8).collect();
                let mut response = HttpResponse::new(plain.clone().into());
                compress_if_accepted(&accepting("gzip"), &mut response);
                let is_compressed = response.headers().contains_key(CONTENT_ENCODING);
                assert_eq!(is_compressed, length >= 4_096);
                let mut body = response.into_body().collect().await.unwrap().to_bytes().to_vec();
                if is_compressed {
                    flate2::read::GzDecoder::new(&std::mem::take(&mut body)[..]).read_to_end(&mut body).unwrap();
                }
                assert!(body == plain, "{length} bytes of {symbols} symbols");
            }
        }
    }
}
