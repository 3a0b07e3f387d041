//! Ranges of keys in byte order. A read that visits only the readable ranges never touches a hidden key.

use std::ops::Bound;

/// The keys from `start` up to, but excluding, `end`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyRange {
    pub(crate) start: Vec<u8>,
    /// `None` if the range has no upper bound.
    pub(crate) end: Option<Vec<u8>>,
}

impl KeyRange {
    /// Returns the range that contains only `key`.
    pub(crate) fn of_key(key: &[u8]) -> Self {
        Self { start: key.to_vec(), end: Some(successor(key)) }
    }

    /// Returns the range of the keys that start with `prefix`.
    pub(crate) fn of_prefix(prefix: &[u8]) -> Self {
        let last = prefix.iter().rposition(|byte| *byte < u8::MAX);
        Self { start: prefix.to_vec(), end: last.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat()) }
    }

    /// Returns whether `key` sorts before the end of the range.
    pub(crate) fn ends_after(&self, key: &[u8]) -> bool {
        self.end.as_deref().is_none_or(|end| key < end)
    }

    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.ends_after(key)
    }

    pub(crate) fn end_bound(&self) -> Bound<&[u8]> {
        self.end.as_deref().map_or(Bound::Unbounded, Bound::Excluded)
    }

    /// Returns the part of the range that follows `key`, or `None` if that part is empty.
    pub(crate) fn after(&self, key: &[u8]) -> Option<Self> {
        let start = if *key < *self.start { self.start.clone() } else { successor(key) };
        self.ends_after(&start).then(|| Self { start, end: self.end.clone() })
    }

    /// Splits the range wherever one of `others` starts or ends.
    pub(super) fn split(self, others: impl Iterator<Item = Self>) -> Vec<Self> {
        let bounds = others.flat_map(|other| [Some(other.start), other.end]).flatten();
        let mut starts: Vec<_> = bounds.filter(|bound| self.contains(bound)).collect();
        starts.push(self.start);
        starts.sort_unstable();
        starts.dedup();
        let ends: Vec<_> = starts[1..].iter().cloned().map(Some).chain([self.end]).collect();
        starts.into_iter().zip(ends).map(|(start, end)| Self { start, end }).collect()
    }
}

/// Returns the first key that sorts after `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}

/// A range in which a caller may read keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Readable {
    /// Every key in the range is readable.
    All(KeyRange),
    /// The range holds the keys of named commands, each of which must be checked against the `command` rules.
    PerKey(KeyRange),
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::rules::acl::{Access, Authority, Policy};

    fn name() -> impl Strategy<Value = Vec<u8>> {
        vec(select(vec![&b"\0"[..], b"a/", b"\xff", b"_rexec/named/"]), 0..4).prop_map(|parts| parts.concat())
    }

    proptest! {
        #[test]
        fn readable_ranges_agree_with_the_rules(
            rules in vec((name(), 0..5u8, select(vec![Access::Deny, Access::Read])), 0..8),
            allow_by_default: bool,
            prefix in name(),
            keys in vec(name(), 20),
        ) {
            let policies = rules.into_iter().map(|(name, kind, access)| {
                let mut policy = Policy::default();
                match kind {
                    0 => policy.commands.insert("a", access),
                    1 => policy.keys.insert_name(name, access),
                    _ => policy.keys.insert(name, access),
                }
                Arc::new(policy)
            });
            let authority = Authority::combined(policies.collect(), allow_by_default);
            let ranges = authority.readable_keys(&prefix);
            for key in keys.into_iter().flat_map(|key| [[&prefix[..], &key].concat(), key]) {
                let found = ranges.iter().filter(|readable| match readable {
                    Readable::All(range) => range.contains(&key),
                    Readable::PerKey(range) => range.contains(&key) && authority.may_read_key(&key),
                });
                prop_assert_eq!(found.count(), usize::from(key.starts_with(&prefix) && authority.may_read_key(&key)));
            }
        }
    }
}
