//! The keys of the catalog's tables.
//!
//! A write copies the tree nodes on its path, with up to 16 keys each. Comparing or cloning a key on the heap costs a
//! cache miss in a large catalog, so short names are stored in the tree nodes themselves.

use std::cmp::Ordering;
use std::fmt;

use triomphe::ThinArc;

use crate::case::without_case;

/// The maximum length of a name that needs no allocation. A longer one would enlarge every tree node.
const INLINE_BYTES: usize = 14;

/// A case-insensitive name or ID of a node, service or check.
#[derive(Clone, PartialEq, Eq)]
pub struct Name(Text);

/// The lowercase text of a name. Its length determines the variant.
#[derive(Clone, PartialEq, Eq)]
enum Text {
    /// The bytes, padded with zeros and followed by their number. These arrays sort like their texts.
    Inline([u8; INLINE_BYTES + 1]),
    Shared(ThinArc<(), u8>),
}

impl Name {
    /// Returns the normalized form of `text`.
    #[must_use]
    pub fn of(text: &str) -> Self {
        let text = without_case(text);
        if text.len() > INLINE_BYTES {
            return Self(Text::Shared(ThinArc::from_header_and_slice((), text.as_bytes())));
        }

        let mut inline = [0; INLINE_BYTES + 1];
        inline[..text.len()].copy_from_slice(text.as_bytes());
        inline[INLINE_BYTES] = text.len() as u8;
        Self(Text::Inline(inline))
    }

    /// Returns the name in lowercase.
    #[must_use]
    pub fn as_str(&self) -> &str {
        str::from_utf8(self.as_bytes()).expect("a name is created from a string")
    }

    /// Returns whether the name is empty.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.as_bytes().is_empty()
    }

    #[inline]
    fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Text::Inline(inline) => &inline[..usize::from(inline[INLINE_BYTES])],
            Text::Shared(shared) => &shared.slice,
        }
    }
}

/// Returns two numbers that sort like the array. They overlap in one byte.
#[inline]
fn words(inline: &[u8; INLINE_BYTES + 1]) -> (u64, u64) {
    let first = inline.first_chunk().expect("the array is longer than a word");
    let last = inline.last_chunk().expect("the array is longer than a word");
    (u64::from_be_bytes(*first), u64::from_be_bytes(*last))
}

/// Names sort by their bytes. Snapshots and query results depend on this order.
impl Ord for Name {
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        match (&self.0, &other.0) {
            (Text::Inline(one), Text::Inline(another)) => words(one).cmp(&words(another)),
            _ => self.as_bytes().cmp(other.as_bytes()),
        }
    }
}

impl PartialOrd for Name {
    #[inline]
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.as_str().fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn names_behave_like_their_lowercase_texts(start in "[aB]{0,15}", ends in ["[\\x00aZÄ]{0,3}"; 2]) {
            let texts = ends.map(|end| format!("{start}{end}"));
            let [one, other] = texts.each_ref().map(|text| Name::of(text));
            let [one_text, other_text] = texts.map(|text| text.to_lowercase());

            prop_assert_eq!(one.as_str(), one_text.as_str());
            prop_assert_eq!(one.is_empty(), one_text.is_empty());
            prop_assert_eq!(one.cmp(&other), one_text.cmp(&other_text));
            prop_assert_eq!(one == other, one_text == other_text);
        }
    }

    #[test]
    fn name_has_the_size_that_the_quota_assumes() {
        assert_eq!(size_of::<Name>(), 16);
    }
}
