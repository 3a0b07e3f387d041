//! Range and merge helpers for the store's tables, which are ordered maps.

use std::ops::Bound;

use imbl::OrdMap;

use crate::api::kv::Key;

/// Returns the rows whose keys begin with `prefix`, in byte order. Finding both ends of the range takes O(log n). The
/// keys inside the range are not compared with the prefix.
pub(super) fn under<'a, V: Clone>(
    rows: &'a OrdMap<Key, V>,
    prefix: &[u8],
) -> impl Iterator<Item = (&'a Key, &'a V)> + use<'a, V> {
    rows.range::<_, [u8]>((Bound::Included(prefix), end_of(prefix).as_ref().map(Vec::as_slice)))
}

/// Returns the upper bound of the keys that begin with `prefix`. To compute the bound, this function strips trailing
/// `0xff` bytes from the prefix and increments the last remaining byte.
pub(super) fn end_of(prefix: &[u8]) -> Bound<Vec<u8>> {
    prefix.iter().rposition(|byte| *byte < u8::MAX).map_or(Bound::Unbounded, |last| {
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        Bound::Excluded(end)
    })
}

/// Returns the rows after `key` in order, or all rows if `key` is `None`. Seeking takes O(log n).
pub(super) fn after<'a, K: Ord + Clone, V: Clone>(
    rows: &'a OrdMap<K, V>,
    key: Option<&K>,
) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
    rows.range::<_, K>((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
}

/// Merges two sorted iterators that have no keys in common into one sorted iterator.
pub(super) fn merge<K: Ord, V>(
    one: impl Iterator<Item = (K, V)>,
    other: impl Iterator<Item = (K, V)>,
) -> impl Iterator<Item = (K, V)> {
    let (mut one, mut other) = (one.peekable(), other.peekable());
    std::iter::from_fn(move || match (one.peek(), other.peek()) {
        (Some((first, _)), Some((second, _))) if second < first => other.next(),
        (Some(_), _) => one.next(),
        (None, _) => other.next(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_matches_whole_strings() {
        let keys: [&[u8]; 7] = [b"", b"a", b"a/", b"a\xff", b"a\xff\xff", b"b", b"\xff\xff"];
        let rows: OrdMap<Key, ()> = keys.iter().map(|key| (Key::from_static(key), ())).collect();
        let found = |prefix: &'static [u8]| under(&rows, prefix).map(|(key, ())| &key[..]).collect::<Vec<_>>();
        assert_eq!(found(b""), keys);
        assert_eq!(found(b"a"), keys[1..5]);
        assert_eq!(found(b"a\xff"), keys[3..5]);
        assert_eq!(found(b"\xff"), keys[6..]);
        assert!(found(b"a/x").is_empty());
        assert!(found(b"\xff\xff\xff").is_empty());
    }
}
