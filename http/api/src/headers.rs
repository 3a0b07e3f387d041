//! Looks up request headers with custom names.

use http::{HeaderMap, HeaderName, HeaderValue};

/// Returns the first value of a header.
///
/// [`HeaderMap::get`] hashes a custom name byte by byte. A request has few headers, so comparing their names is faster.
#[inline]
pub(crate) fn find<'h>(headers: &'h HeaderMap, name: &HeaderName) -> Option<&'h HeaderValue> {
    headers.keys().find(|key| *key == name).and_then(|key| headers.get(key))
}
