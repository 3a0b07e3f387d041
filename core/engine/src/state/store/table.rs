//! Functions for tables that are ordered maps.

use std::ops::Bound;

use imbl::OrdMap;

use crate::api::kv::Key;

/// Returns the rows whose keys begin with `prefix`, in byte order. Finds the first and the last in O(log n), and looks at no key
/// between them.
pub(super) fn under<'a, V: Clone>(
    rows: &'a OrdMap<Key, V>,
    prefix: &[u8],
) -> impl Iterator<Item = (&'a Key, &'a V)> + use<'a, V> {
    // What follows all of them: the prefix without the highest bytes at its end, the last byte of which is one higher.
    let end = prefix.iter().rposition(|byte| *byte < u8::MAX).map(|last| {
        let mut end = prefix[..=last].to_vec();
        end[last] += 1;
        end
    });
    let end = end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
    rows.range::<_, [u8]>((Bound::Included(prefix), end))
}

/// Returns the rows after `key` in order; without one, all rows. Finds the first in O(log n).
pub(super) fn after<'a, K: Ord + Clone, V: Clone>(
    rows: &'a OrdMap<K, V>,
    key: Option<&K>,
) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, K, V> {
    rows.range::<_, K>((key.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded))
}

/// Returns the rows of two sources in order, each of which has its rows in order, and none of the other's.
pub(super) fn merge<'a, V>(
    one: impl Iterator<Item = (&'a Key, V)>,
    other: impl Iterator<Item = (&'a Key, V)>,
) -> impl Iterator<Item = (&'a Key, V)> {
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
