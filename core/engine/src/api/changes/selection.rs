//! The keys, prefixes and services that one stream watches.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use serde::{Deserialize, Serialize};

use crate::api::kv::Key;
use crate::case::without_case;

/// A single key, or all keys with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct KeyRange {
    pub(crate) start: Key,
    pub(crate) is_prefix: bool,
}

impl KeyRange {
    /// Returns whether `key` is in the range.
    pub(crate) fn contains(&self, key: &[u8]) -> bool {
        if self.is_prefix { key.starts_with(&self.start) } else { *key == *self.start }
    }
}

/// The keys, prefixes and services that a stream watches.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    /// The watched keys and prefixes, sorted and without overlaps.
    pub(crate) ranges: Vec<KeyRange>,
    /// The watched service names, lowercased, sorted and deduplicated.
    pub(crate) services: Vec<String>,
    /// A hash of the other fields.
    pub(crate) digest: u64,
    /// The state whose checks a copy watches. Streams cannot select checks.
    pub(crate) state: Option<String>,
}

/// The reason why a selection was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidSelection {
    /// There is no selector.
    #[error("the change stream has no selector: specify at least one key, prefix or service to watch")]
    Empty,
    /// A key or a service name is empty.
    #[error("a key or service name is empty: specify a name. To watch all keys, use an empty prefix instead")]
    EmptyName,
    /// The number of selectors exceeds [`Selection::MAX_SELECTORS`].
    #[error(
        "the change stream selects {0} keys, prefixes and services, but the limit is {limit}: use broader prefixes \
         or several streams",
        limit = Selection::MAX_SELECTORS
    )]
    TooMany(usize),
    /// The total size of the names exceeds [`Selection::MAX_BYTES`].
    #[error(
        "the change stream's keys, prefixes and service names total {0} bytes, but the limit is {limit} bytes: use \
         broader prefixes or several streams",
        limit = Selection::MAX_BYTES
    )]
    TooLarge(usize),
}

impl Selection {
    /// The maximum total number of keys, prefixes and services.
    pub const MAX_SELECTORS: usize = 50_000;
    /// The maximum total size of all keys, prefixes and service names, in bytes.
    pub const MAX_BYTES: usize = 2 << 20;

    /// Creates the union of the selectors. Their order and any overlaps do not affect the result.
    ///
    /// # Errors
    /// Fails if there are no selectors or too many, or if a key or a service name is empty.
    pub fn new(keys: Vec<Key>, prefixes: Vec<Key>, services: &[String]) -> Result<Self, InvalidSelection> {
        let count = keys.len() + prefixes.len() + services.len();
        let bytes: usize = keys.iter().chain(&prefixes).map(Key::len).chain(services.iter().map(String::len)).sum();
        if count == 0 {
            return Err(InvalidSelection::Empty);
        }
        if count > Self::MAX_SELECTORS {
            return Err(InvalidSelection::TooMany(count));
        }
        if bytes > Self::MAX_BYTES {
            return Err(InvalidSelection::TooLarge(bytes));
        }
        if keys.iter().any(Key::is_empty) || services.iter().any(String::is_empty) {
            return Err(InvalidSelection::EmptyName);
        }

        let prefixes = prefixes.into_iter().map(|start| KeyRange { start, is_prefix: true });
        let mut ranges: Vec<_> =
            prefixes.chain(keys.into_iter().map(|start| KeyRange { start, is_prefix: false })).collect();
        // The sort is stable, so each prefix precedes all ranges that it contains, including a key that equals the
        // prefix.
        ranges.sort_by(|one, other| one.start.cmp(&other.start));
        ranges.dedup_by(|later, kept| kept.contains(&later.start));
        let mut services: Vec<_> = services.iter().map(|name| without_case(name).into_owned()).collect();
        services.sort_unstable();
        services.dedup();
        let mut hasher = DefaultHasher::new();
        (&ranges, &services).hash(&mut hasher);
        Ok(Self { ranges, services, digest: hasher.finish(), state: None })
    }

    /// Selects the checks in a state, which may be `any`.
    pub(super) fn from_state(state: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        state.hash(&mut hasher);
        Self { ranges: Vec::new(), services: Vec::new(), digest: hasher.finish(), state: Some(state.to_owned()) }
    }

    /// Returns the keys and prefixes in byte order. A key or prefix is omitted if another prefix covers it.
    pub fn key_names(&self) -> impl Iterator<Item = &Key> {
        self.ranges.iter().map(|range| &range.start)
    }

    /// Returns the names of the services in lowercase, sorted.
    #[must_use]
    pub fn services(&self) -> &[String] {
        &self.services
    }

    /// Returns whether a key is selected.
    pub(crate) fn has_key(&self, key: &[u8]) -> bool {
        self.ranges_from(key).first().is_some_and(|range| range.contains(key))
    }

    /// Returns whether any key with this prefix is selected.
    #[must_use]
    pub fn overlaps(&self, prefix: &[u8]) -> bool {
        self.ranges_from(prefix).first().is_some_and(|range| range.contains(prefix) || range.start.starts_with(prefix))
    }

    /// Returns whether the service with this lowercase name is selected.
    pub(crate) fn has_service(&self, name: &str) -> bool {
        self.services.binary_search_by(|own| own.as_str().cmp(name)).is_ok()
    }

    /// Returns the ranges that contain `key` or sort after it.
    pub(crate) fn ranges_from(&self, key: &[u8]) -> &[KeyRange] {
        &self.ranges[self.ranges.partition_point(|range| *range.start < *key && !range.contains(key))..]
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn key(shortest: usize) -> impl Strategy<Value = Key> {
        vec(prop::sample::select(&b"a/\xff"[..]), shortest..4).prop_map(Key::from)
    }

    proptest! {
        #[test]
        fn lookups_agree_with_a_linear_scan(keys in vec(key(1), 1..6), prefixes in vec(key(0), 0..4), probe in key(0)) {
            let selection = Selection::new(keys.clone(), prefixes.clone(), &[]).unwrap();
            let has_key = keys.contains(&probe) || prefixes.iter().any(|prefix| probe.starts_with(prefix));
            prop_assert_eq!(selection.has_key(&probe), has_key);
            let overlaps = has_key || keys.iter().chain(&prefixes).any(|name| name.starts_with(&probe));
            prop_assert_eq!(selection.overlaps(&probe), overlaps);
            let reversed = Selection::new(keys.into_iter().rev().collect(), prefixes.into_iter().rev().collect(), &[]);
            prop_assert_eq!(Ok(selection), reversed);
        }
    }

    #[test]
    fn selectors_beyond_the_limits_are_refused() {
        let of_keys = |keys| Selection::new(keys, Vec::new(), &[]);
        assert_eq!(of_keys(Vec::new()), Err(InvalidSelection::Empty));
        assert_eq!(of_keys(vec![Key::new()]), Err(InvalidSelection::EmptyName));
        assert!(of_keys(vec![Key::from("a"); Selection::MAX_SELECTORS]).is_ok());
        assert_eq!(of_keys(vec![Key::from("a"); 50_001]), Err(InvalidSelection::TooMany(50_001)));
        assert_eq!(of_keys(vec![Key::from(vec![0; 1 << 20]); 3]), Err(InvalidSelection::TooLarge(3 << 20)));
    }
}
