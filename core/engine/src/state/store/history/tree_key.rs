//! The key type of the persistent trees in `tracked.rs` and `log_tree.rs`.
//!
//! Each write copies a path of those trees, and so clones dozens of keys. Cloning a reference-counted key costs an
//! atomic operation and usually a cache miss, so short keys are stored in the tree's nodes instead.

use std::borrow::Borrow;
use std::cmp::Ordering;
use std::ops::Deref;
use std::sync::Arc;

/// The maximum length of a key that is stored inline. Such a key fills 48 bytes, including its length and the enum tag.
const INLINE_BYTES: usize = 46;

/// A key that is cheap to clone. Equality and ordering depend only on the key's bytes.
#[derive(Clone, Debug)]
pub(super) enum TreeKey {
    Inline(InlineKey),
    Shared(Arc<[u8]>),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct InlineKey {
    length: u8,
    bytes: [u8; INLINE_BYTES],
}

impl TreeKey {
    pub(super) fn new(key: &[u8]) -> Self {
        let mut bytes = [0; INLINE_BYTES];
        let Some(start) = bytes.get_mut(..key.len()) else { return Self::Shared(key.into()) };
        start.copy_from_slice(key);
        Self::Inline(InlineKey { length: key.len() as u8, bytes })
    }

    /// Returns the eight bytes at `offset` as a number, padded with zeros. The number serves as a fast sort key: if two
    /// keys share their first `offset` bytes, the key with the smaller number sorts first.
    pub(super) fn word_at(&self, offset: usize) -> u64 {
        let mut word = [0; 8];
        word.iter_mut().zip(self.iter().skip(offset)).for_each(|(to, from)| *to = *from);
        u64::from_be_bytes(word)
    }
}

impl Deref for TreeKey {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Inline(key) => &key.bytes[..usize::from(key.length)],
            Self::Shared(key) => key,
        }
    }
}

impl Borrow<[u8]> for TreeKey {
    fn borrow(&self) -> &[u8] {
        self
    }
}

impl Ord for TreeKey {
    fn cmp(&self, other: &Self) -> Ordering {
        (**self).cmp(&**other)
    }
}

impl PartialOrd for TreeKey {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for TreeKey {
    fn eq(&self, other: &Self) -> bool {
        **self == **other
    }
}

impl Eq for TreeKey {}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_compare_like_their_bytes(one in vec(0..2u8, 0..2 * INLINE_BYTES), other in vec(0..2u8, 0..2 * INLINE_BYTES)) {
            let key = TreeKey::new(&one);
            prop_assert_eq!(&*key, &one[..]);
            prop_assert_eq!(key.cmp(&TreeKey::new(&other)), one.cmp(&other));
        }
    }
}
