//! A map keyed by token secret, bounded by both entry count and total size. `tokens.rs` uses it for its caches.

use std::collections::BTreeMap;
use std::sync::Arc;

/// A bounded map that evicts entries in insertion order, oldest first.
#[derive(Debug)]
pub(super) struct TokenCache<V, const MAX_ENTRIES: usize, const MAX_BYTES: usize> {
    entries: BTreeMap<Arc<str>, Entry<V>>,
    /// The keys of `entries`, ordered by sequence number.
    order: BTreeMap<u64, Arc<str>>,
    /// The sum of the sizes of `entries`.
    bytes: usize,
}

#[derive(Debug)]
struct Entry<V> {
    value: V,
    sequence: u64,
    bytes: usize,
}

impl<V, const MAX_ENTRIES: usize, const MAX_BYTES: usize> Default for TokenCache<V, MAX_ENTRIES, MAX_BYTES> {
    fn default() -> Self {
        Self { entries: BTreeMap::new(), order: BTreeMap::new(), bytes: 0 }
    }
}

impl<V, const MAX_ENTRIES: usize, const MAX_BYTES: usize> TokenCache<V, MAX_ENTRIES, MAX_BYTES> {
    pub(super) fn get(&self, id: &str) -> Option<&V> {
        self.entries.get(id).map(|entry| &entry.value)
    }

    pub(super) fn get_mut(&mut self, id: &str) -> Option<&mut V> {
        self.entries.get_mut(id).map(|entry| &mut entry.value)
    }

    /// Inserts a value of `bytes` bytes, after evicting as many older entries as the limits require.
    pub(super) fn insert(&mut self, id: &str, value: V, bytes: usize) {
        self.remove(id);
        let bytes = bytes + id.len();
        while (self.entries.len() >= MAX_ENTRIES || self.bytes + bytes > MAX_BYTES)
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.remove(&oldest);
        }
        let (id, sequence) = (Arc::<str>::from(id), self.order.last_key_value().map_or(0, |(last, _)| last + 1));
        self.order.insert(sequence, Arc::clone(&id));
        self.entries.insert(id, Entry { value, sequence, bytes });
        self.bytes += bytes;
    }

    pub(super) fn remove(&mut self, id: &str) {
        if let Some(entry) = self.entries.remove(id) {
            self.order.remove(&entry.sequence);
            self.bytes -= entry.bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_entries_are_evicted_at_either_limit() {
        let mut cache = TokenCache::<(), 3, 100>::default();
        let kept = |cache: &TokenCache<(), 3, 100>| cache.entries.keys().map(|id| &**id).collect::<String>();
        for id in ["a", "b", "c", "a", "d"] {
            cache.insert(id, (), 9);
        }
        assert_eq!((kept(&cache).as_str(), cache.bytes), ("acd", 30));
        cache.insert("e", (), 89);
        assert_eq!((kept(&cache).as_str(), cache.bytes), ("de", 100));
    }
}
