//! The modify index of each catalog topic, and the tombstones of empty topics.
//!
//! If a topic has no results, its modify index serves as its tombstone. `store/tombstone.rs` explains why tombstones
//! are needed. Old tombstones are reaped. Only the index of the newest reaped tombstone is kept, and this index is
//! called the *floor*.

use imbl::{OrdMap, OrdSet};

use super::topic::CatalogTopic;
use crate::id::Index;
use crate::state::store::size::{Count, TOMBSTONE_BYTES, keyed};
use crate::state::store::table::after;

/// The index at which each catalog topic last changed. Invariants:
///
/// - `vacant` contains a topic and its index if and only if the topic's result is empty.
/// - All indexes in `vacant` are above `floor`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ModifyIndexes {
    by_subject: OrdMap<CatalogTopic, Index>,
    vacant: OrdSet<(Index, CatalogTopic)>,
    floor: Index,
    /// The estimated memory of the vacant topics. The other topics count with their records.
    vacant_bytes: u64,
}

fn tombstone_size(topic: &CatalogTopic) -> u64 {
    keyed(TOMBSTONE_BYTES, topic.parts().1.as_bytes())
}

impl ModifyIndexes {
    /// Creates an empty table in which all tombstones up to `floor` count as reaped.
    pub(super) fn above(floor: Index) -> Self {
        Self { floor, ..Self::default() }
    }

    /// Returns the last index at which the results of this topic may have changed.
    pub(super) fn of(&self, topic: &CatalogTopic) -> Index {
        self.by_subject.get(topic).copied().unwrap_or(self.floor)
    }

    /// Sets the modify index of a topic. `vacant` is true if a query for the topic now returns nothing.
    pub(super) fn set(&mut self, topic: CatalogTopic, index: Index, vacant: bool) {
        if let Some(previous) = self.by_subject.insert(topic.clone(), index) {
            // Most topics were not vacant. Checking first avoids copying a path of the tree.
            let previous = (previous, topic.clone());
            if self.vacant.contains(&previous) {
                self.vacant.remove(&previous);
                self.vacant_bytes -= tombstone_size(&topic);
            }
        }
        if vacant {
            self.vacant_bytes += tombstone_size(&topic);
            self.vacant.insert((index, topic));
        }
    }

    /// Reaps the tombstones up to and including `up_to`.
    pub(super) fn reap(&mut self, up_to: Index) {
        while self.vacant.get_min().is_some_and(|(index, _)| *index <= up_to) {
            let (index, topic) = self.vacant.remove_min().expect("a set with a minimum is not empty");
            self.by_subject.remove(&topic);
            self.vacant_bytes -= tombstone_size(&topic);
            self.floor = index;
        }
    }

    /// Returns the index of the newest reaped tombstone, or 0 if none was reaped.
    pub(super) fn floor(&self) -> Index {
        self.floor
    }

    /// Returns the index of the newest tombstone.
    pub(super) fn newest(&self) -> Option<Index> {
        self.vacant.get_max().map(|(index, _)| *index)
    }

    /// Returns the index of the oldest tombstone.
    pub(super) fn oldest(&self) -> Option<Index> {
        self.vacant.get_min().map(|(index, _)| *index)
    }

    pub(super) fn tombstones_size(&self, count: Count) -> u64 {
        count.choose(self.vacant_bytes, || self.vacant.iter().map(|(_, topic)| tombstone_size(topic)))
    }

    /// Returns the number of tombstones.
    pub(super) fn tombstones(&self) -> usize {
        self.vacant.len()
    }

    /// Returns the topic that sorts last in this table of modify indexes.
    pub(super) fn last(&self) -> Option<&CatalogTopic> {
        self.by_subject.get_max().map(|(topic, _)| topic)
    }

    /// Returns the modify indexes in topic order, starting after `topic` if given.
    pub(super) fn after(&self, topic: Option<&CatalogTopic>) -> impl Iterator<Item = (&CatalogTopic, &Index)> {
        after(&self.by_subject, topic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::store::catalog::Name;

    fn web(n: u8) -> CatalogTopic {
        CatalogTopic::Service(Name::of(&format!("web{n}")))
    }

    #[test]
    fn reaping_keeps_floor_and_live_indexes() {
        let mut modify_indexes = ModifyIndexes::default();
        modify_indexes.set(web(1), Index(3), false);
        modify_indexes.set(web(2), Index(4), true);
        modify_indexes.set(web(3), Index(6), true);
        assert_eq!(
            (modify_indexes.oldest(), modify_indexes.newest(), modify_indexes.tombstones()),
            (Some(Index(4)), Some(Index(6)), 2)
        );
        modify_indexes.reap(Index(5));
        assert_eq!([1, 2, 3, 9].map(|n| modify_indexes.of(&web(n)).0), [3, 4, 6, 4]);
        assert_eq!((modify_indexes.floor(), modify_indexes.tombstones()), (Index(4), 1));
        modify_indexes.set(web(3), Index(7), false);
        modify_indexes.reap(Index(u64::MAX));
        assert_eq!(modify_indexes.of(&web(3)), Index(7), "it has come back, and is no tombstone any more");
        assert_eq!(modify_indexes.floor(), Index(4));
    }
}
