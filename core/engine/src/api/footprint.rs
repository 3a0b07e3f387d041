//! Estimates the memory that a parsed request or a result occupies. Memory limits count this estimate, because a value
//! with many small parts is far larger in memory than on the wire.

use std::io;

use lictor_base::codec::encode_into;
use serde::Serialize;

use super::{Call, Request, changes, kv};

/// The memory of one encoded item, in addition to its bytes. A string is encoded as two items, its length and its
/// text, which cover its header and the allocator's rounding.
const ITEM_BYTES: usize = 16;

/// Returns the estimated memory of a value. The estimate is derived from the value's encoding, so it includes fields
/// that are added later.
pub(crate) fn footprint(value: &impl Serialize) -> usize {
    let mut meter = Meter(0);
    encode_into(value, &mut meter);
    meter.0
}

struct Meter(usize);

impl io::Write for Meter {
    fn write(&mut self, item: &[u8]) -> io::Result<usize> {
        self.0 += ITEM_BYTES + item.len();
        Ok(item.len())
    }

    // The default implementation skips empty strings.
    fn write_all(&mut self, item: &[u8]) -> io::Result<()> {
        self.write(item).map(drop)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Call {
    /// Returns the estimated memory of the call in bytes, including the compiled form of its filter. The filter is not
    /// compiled for this.
    #[must_use]
    #[inline]
    pub fn memory_size(&self) -> usize {
        let request = match &self.request {
            // The most frequent requests skip the encoder.
            Request::Kv(kv::Request::Get { key, .. }) => key.len(),
            Request::Kv(kv::Request::Put { key, value, mode: kv::PutMode::Set, .. }) => key.len() + value.len(),
            request => request.memory_size(),
        };
        request + self.token.as_ref().map_or(0, String::len)
    }
}

impl Request {
    fn memory_size(&self) -> usize {
        footprint(self) + self.compiled_size()
    }

    /// Returns the estimated memory of the request's filter once it is compiled.
    pub(crate) fn compiled_size(&self) -> usize {
        match self {
            Self::Cached(cached) => cached.request.compiled_size(),
            Self::Refined(refined) => refined.filter.as_ref().map_or(0, |filter| filter.compiled_size()),
            _ => 0,
        }
    }
}

impl changes::Batch {
    /// Returns the estimated memory of the batch in bytes, as if it shared no rows with the store.
    #[must_use]
    pub fn memory_size(&self) -> usize {
        footprint(self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::filter::Criteria;
    use crate::api::{agent, cached, refined};

    #[test]
    fn small_parts_count_with_their_headers() {
        assert!(footprint(&vec![String::new(); 1000]) >= 1000 * size_of::<String>());
        assert!(footprint(&"x".repeat(1000)) < 1100);
    }

    #[test]
    fn filter_counts_with_its_compiled_size() {
        let size = |expression: &str| {
            let criteria = Criteria { expression: expression.to_owned(), ..Criteria::default() };
            let filtered = refined::Request::new(agent::Request::Services).with_filter(criteria);
            Call::new(cached::Request::new(filtered)).memory_size()
        };
        assert!(size("Service == web") < 1 << 10);
        assert!(size("Service matches `^web-[0-9]+$`") < 32 << 10);
        assert!(size(r"Service matches `\pL{20}`") > 1 << 20);
        assert!(size("Service matches `(a{100}){100}`") > 1 << 20);
    }
}
