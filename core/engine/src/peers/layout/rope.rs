//! An encoding that refers to large values instead of copying them. All replies with the same value share its memory
//! with the store, whatever else they contain.

use std::ops::Range;

use bytes::Bytes;

/// The size from which a value is shared. For smaller values, the references would cost more time than they save.
pub(crate) const SHARED_BYTES: usize = 1 << 10;

/// A sequence of bytes that consists of several buffers.
#[derive(Clone, Debug)]
pub(crate) struct Rope {
    /// The buffers in order, each with its offset in the sequence. The first offset is 0.
    parts: Vec<(usize, Bytes)>,
    len: usize,
}

impl Rope {
    /// Inserts `values` into `own`, at their ascending offsets in `own`.
    pub(super) fn new(own: &Bytes, values: Vec<(usize, Bytes)>) -> Self {
        let mut rope = Self { parts: Vec::with_capacity(values.len() * 2 + 1), len: 0 };
        let mut start = 0;
        for (offset, value) in values {
            rope.push(own.slice(start..offset));
            rope.push(value);
            start = offset;
        }
        rope.push(own.slice(start..));
        rope
    }

    fn push(&mut self, part: Bytes) {
        let offset = self.len;
        self.len += part.len();
        self.parts.push((offset, part));
    }

    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    /// Returns a range of the bytes. Copies them only if the range spans several buffers.
    pub(crate) fn slice(&self, Range { start, end }: Range<usize>) -> Bytes {
        let parts = &self.parts[self.parts.partition_point(|(offset, _)| *offset <= start) - 1..];
        let (offset, first) = &parts[0];
        if end <= offset + first.len() {
            return first.slice(start - offset..end - offset);
        }

        let mut bytes = Vec::with_capacity(end - start);
        for (offset, part) in parts.iter().take_while(|(offset, _)| *offset < end) {
            bytes.extend_from_slice(&part[start.saturating_sub(*offset)..part.len().min(end - offset)]);
        }
        bytes.into()
    }
}
